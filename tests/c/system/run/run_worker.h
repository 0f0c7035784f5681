/* The format of the log that run_worker writes and run_kill checks. */
#ifndef PAWL_TESTS_SYSTEM_RUN_RUN_WORKER_H
#define PAWL_TESTS_SYSTEM_RUN_RUN_WORKER_H
#include <stdint.h>

enum {
    WRITER_LEADER,      /* the command itself */
    WRITER_SESSION,     /* a child in its own session */
    WRITER_ORPHAN,      /* a double-forked daemon without descriptors */
    WRITER_FORKING,     /* a process that keeps changing its pid by forking and exiting */
    WRITER_NEXT_HOLDER, /* the next holder of the lock */
    N_WRITERS
};

struct log_record {
    int64_t token;
    int32_t pid;
    int32_t kind;
};
#endif
