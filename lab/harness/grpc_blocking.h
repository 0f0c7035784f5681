/* Blocking gRPC, for benchmarks and tests that use the transport without the etcd backend. */
#ifndef PAWL_LAB_HARNESS_GRPC_BLOCKING_H
#define PAWL_LAB_HARNESS_GRPC_BLOCKING_H
#include "net/drive.h"
#include "net/grpc.h"
#include "os/clock.h"

struct grpc_wait {
    struct http2 *http;
    const struct http2_call *call;
    size_t enough; /* the number of buffered bytes that also ends the wait */
};

static inline bool grpc_step(void *data, const struct wait_set *ready, struct wait_set *next) {
    const struct grpc_wait *wait = data;
    if (ready) http2_run_io(wait->http, NULL);
    http2_flush(wait->http, NULL);

    wait_set_add(next, http2_fd(wait->http), http2_poll_events(wait->http));
    return wait->call->closed || wait->call->in_used >= wait->enough;
}

/* Waits until the call is closed or has buffered `enough` bytes. Returns false after a timeout. */
static inline bool grpc_wait(struct http2 *http, const struct http2_call *call, size_t enough,
                             struct deadline deadline, pawl_error *error) {
    int64_t start_ns = clock_now_ns();
    if (drive(grpc_step, &(struct grpc_wait){http, call, enough}, deadline) == PAWL_OK) return true;

    error_set(error, PAWL_EUNREACHABLE, http2_node(http),
              "%s: the server did not reply in time (%.1f s)", http2_error_prefix(http),
              (double)(clock_now_ns() - start_ns) / NS_PER_S);
    return false;
}

/* Makes a unary call and waits for its reply. The results are those of grpc_read_reply. */
static inline enum op_result grpc_call(struct http2 *http, const char *path, const char *token,
                                       const void *message, size_t size, struct deadline deadline,
                                       struct grpc_reply *ret, pawl_error *error) {
    struct http2_call call = {0};
    if (grpc_start(http, &call, path, token, message, size, error) != OP_OK) return OP_FAILED;

    enum op_result result = OP_INDETERMINATE;
    if (grpc_wait(http, &call, SIZE_MAX, deadline, error))
        result = grpc_read_reply(http, &call, ret, error);
    http2_finish(http, &call);
    return result;
}
#endif
