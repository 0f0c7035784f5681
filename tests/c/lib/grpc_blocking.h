/* Blocking gRPC, for benchmarks and tests that use the transport without the etcd backend. */
#ifndef PAWL_TESTS_GRPC_BLOCKING_H
#define PAWL_TESTS_GRPC_BLOCKING_H
#include "net/grpc.h"
#include "os/clock.h"

/* Makes a unary call and waits for its reply. The results are those of grpc_read_reply. */
static inline enum op_result grpc_call(struct http2 *http, const char *path, const char *token,
                                       const void *message, size_t size, struct deadline deadline,
                                       struct grpc_reply *ret, pawl_error *error) {
    struct http2_call call = {0};
    if (grpc_start(http, &call, path, token, message, size, error) != OP_OK) return OP_FAILED;

    enum op_result result = OP_INDETERMINATE;
    if (http2_wait(http, &call, SIZE_MAX, deadline, error))
        result = grpc_read_reply(http, &call, ret, error);
    http2_finish(http, &call);
    return result;
}
#endif
