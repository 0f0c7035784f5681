/* A test client that calls the backend's operations directly, without the core's retries. */
#ifndef PAWL_TESTS_SYSTEM_REDIS_PROBE_H
#define PAWL_TESTS_SYSTEM_REDIS_PROBE_H
#include "lab/harness/server.h"
#include "tests/c/lib/blocking.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

struct probe {
    struct url *url;
    struct backend *backend;
    struct backend_conn *conn;
    struct backend_conn *subscription; /* NULL if there is none, or if it has broken. */
    struct waker waker;
    int64_t wake_at_ns;
    char name[64];
    char holder_info[64];
    struct lock_request request;
    struct lock_grant grant;
    struct backend_lease lease;
    struct lock_busy_info busy;
    pawl_error error; /* Set by the last operation. */
};

extern const struct backend_ops *probe_backend;
struct deadline probe_soon(int ms);

/* Opens the backend with a printf-style URL, without connecting. */
void probe_open(struct probe *probe, const char *format, ...) __attribute__((format(printf, 2, 3)));
enum op_result probe_connect(struct probe *probe);
/* Opens and connects. Fails the test on error. */
void probe_ready(struct probe *probe, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
enum op_result probe_subscribe(struct probe *probe);
/* Reads notifications, and returns whether one has become due since the last call. */
bool probe_is_woken(void *probe);
/* Starts a new request for `name`, with a new owner ID. */
void probe_name(struct probe *probe, const char *name);
enum op_result probe_acquire(struct probe *probe, bool queue);
enum op_result probe_renew(struct probe *probe);
enum op_result probe_verify(struct probe *probe);
enum op_result probe_release(struct probe *probe);
enum op_result probe_cancel(struct probe *probe);
void probe_drop(struct probe *probe); /* Closes only the connection. */
void probe_close(struct probe *probe);
#endif
