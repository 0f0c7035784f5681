/* probe.h: one holder that drives the Redis backend directly, so that a test sees each answer as
 * the core would.
 */
#ifndef PAWL_TESTS_SYSTEM_REDIS_PROBE_H
#define PAWL_TESTS_SYSTEM_REDIS_PROBE_H
#include "backend.h"
#include "lab/harness/server.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

struct probe {
    struct backend *backend;
    struct backend_conn *conn;
    char name[64], holder_info[64];
    struct lock_request request;
    struct lock_grant grant;
    struct backend_lease lease;
    struct lock_busy_info busy;
    pawl_error error; /* of the last question */
};

extern const struct backend_ops *probe_backend;
struct deadline probe_soon(int ms);

/* Opens the URL (printf form); connects nothing. */
void probe_open(struct probe *p, const char *format, ...) __attribute__((format(printf, 2, 3)));
enum op_result probe_connect(struct probe *p);
/* Both, and must succeed. */
void probe_ready(struct probe *p, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* The next attempt is for this name, with a fresh owner value. */
void probe_name(struct probe *p, const char *name);
enum op_result probe_acquire(struct probe *p, bool queue);
enum op_result probe_renew(struct probe *p);
enum op_result probe_release(struct probe *p);
enum op_result probe_cancel(struct probe *p);
void probe_drop(struct probe *p); /* the session only */
void probe_close(struct probe *p);
#endif
