/* A gRPC client with unary calls and bidirectional streams. It handles framing, metadata
 * and status codes. The caller serializes the messages. */
#ifndef PAWL_NET_GRPC_H
#define PAWL_NET_GRPC_H
#include "net/http2.h"

/* The gRPC status codes that pawl handles. */
enum {
    GRPC_OK,
    GRPC_INVALID = 3,
    GRPC_NOT_FOUND = 5,
    GRPC_DENIED = 7,
    GRPC_EXHAUSTED = 8,
    GRPC_PRECONDITION = 9,
    GRPC_OUT_OF_RANGE = 11,
    GRPC_UNIMPLEMENTED = 12,
    GRPC_UNAVAILABLE = 14,
    GRPC_UNAUTHENTICATED = 16
};

struct grpc_reply {
    int status;        /* a GRPC_* code */
    char message[256]; /* the server's error message */
    /* The reply message, which the caller frees. It is NULL unless the status is GRPC_OK. */
    unsigned char *body;
    size_t size;
};

/* Queues a unary call. `token` may be NULL. After OP_OK, the caller waits until the call is closed,
 * reads the reply and calls http2_finish. */
enum op_result grpc_start(struct http2 *http, struct http2_call *call, const char *path,
                          const char *token, const void *message, size_t size, pawl_error *error);

/* Returns OP_OK if the server replied with any gRPC status, OP_FAILED if it did not execute the
 * request, and OP_INDETERMINATE otherwise. */
enum op_result grpc_read_reply(struct http2 *http, struct http2_call *call, struct grpc_reply *ret,
                               pawl_error *error);

struct grpc_stream {
    struct http2_call call;
};
bool grpc_stream_open(struct http2 *http, struct grpc_stream *stream, const char *path,
                      const char *token);
bool grpc_stream_send(struct http2 *http, struct grpc_stream *stream, const void *message,
                      size_t size);

/* Gets the next buffered message, which the caller frees. Returns OP_REJECTED if no complete
 * message has arrived, and OP_FAILED if the stream has ended. This does no I/O. */
enum op_result grpc_stream_next(struct http2 *http, struct grpc_stream *stream, unsigned char **ret,
                                size_t *ret_size, pawl_error *error);
void grpc_stream_close(struct http2 *http, struct grpc_stream *stream);
#endif
