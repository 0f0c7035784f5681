/* Replaces api.c with Leases in memory, and the clock with one that the test moves. */
#ifndef PAWL_TESTS_SYSTEM_KUBERNETES_FAKE_API_H
#define PAWL_TESTS_SYSTEM_KUBERNETES_FAKE_API_H
#include "backends/kubernetes/api.h"

extern struct fake_api {
    json_t *leases; /* by name */
    int64_t now_ms; /* Unix time */
    int64_t reply_delay_ms;
    int reads;
    int writes;
    int conflicts;              /* rejects this many further writes */
    enum op_result read_fault;  /* the result of each read, unless it is OP_OK */
    enum op_result write_fault; /* likewise; the write has no effect */
} api;
#endif
