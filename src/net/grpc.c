#include "net/grpc.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MESSAGE_HEADER_SIZE 5 /* a compression flag and a 32-bit big-endian length */
#define MESSAGE_MAX (32u << 20)

static bool send_message(struct http2 *http, struct http2_call *call, const void *message,
                         size_t size, bool end) {
    unsigned char header[MESSAGE_HEADER_SIZE] = {0, (unsigned char)(size >> 24),
                                                 (unsigned char)(size >> 16),
                                                 (unsigned char)(size >> 8), (unsigned char)size};
    return http2_write(http, call, header, MESSAGE_HEADER_SIZE, false) &&
           http2_write(http, call, message, size, end);
}

/* Returns 1 after removing a message from the buffer, 0 if it is incomplete, and -1 on an error. */
static int pop_message(struct http2_call *call, unsigned char **ret, size_t *ret_size) {
    if (call->in_used < MESSAGE_HEADER_SIZE) return 0;
    const unsigned char *header = call->in;
    size_t size =
        (size_t)header[1] << 24 | (size_t)header[2] << 16 | (size_t)header[3] << 8 | header[4];
    if (header[0] != 0 || size > MESSAGE_MAX) return -1;
    if (call->in_used < MESSAGE_HEADER_SIZE + size) return 0;

    unsigned char *body = malloc(size + 1);
    if (!body) return -1;

    memcpy(body, call->in + MESSAGE_HEADER_SIZE, size);
    call->in_used -= MESSAGE_HEADER_SIZE + size;
    memmove(call->in, call->in + MESSAGE_HEADER_SIZE + size, call->in_used);
    *ret = body;
    *ret_size = size;
    return 1;
}

static bool start_call(struct http2 *http, struct http2_call *call, const char *path,
                       const char *token, bool require_leader) {
    struct http2_header headers[4] = {{"te", "trailers"}, {"content-type", "application/grpc"}};
    int n = 2;
    if (token) headers[n++] = (struct http2_header){"token", token};
    /* Without this header, a stream hangs when the cluster loses its quorum. */
    if (require_leader) headers[n++] = (struct http2_header){"hasleader", "true"};
    return http2_start(http, call, "POST", path, headers, n);
}

enum op_result grpc_read_reply(struct http2 *http, struct http2_call *call, struct grpc_reply *ret,
                               pawl_error *error) {
    struct grpc_reply reply = {.status = call->grpc_status};
    if (call->refused) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(http),
                  "%s: the server refused the request and may be shutting down",
                  http2_error_prefix(http));
        return OP_FAILED;
    }

    if (call->grpc_status < 0 && call->interrupted) {
        http2_explain_failure(http, error);
        return call->out_used > 0 ? OP_FAILED : OP_INDETERMINATE;
    }

    if (call->grpc_status < 0) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(http),
                  "%s: the reply is not gRPC (HTTP status %d)", http2_error_prefix(http),
                  call->status);
        return http2_is_rejection(call->status) ? OP_FAILED : OP_INDETERMINATE;
    }

    snprintf(reply.message, sizeof reply.message, "%s", call->grpc_message);
    if (call->grpc_status == GRPC_OK && pop_message(call, &reply.body, &reply.size) != 1) {
        error_set(error, PAWL_EUNREACHABLE, http2_node(http),
                  "%s: the reply is not a complete gRPC message", http2_error_prefix(http));
        return OP_INDETERMINATE;
    }

    *ret = reply;
    return OP_OK;
}

enum op_result grpc_start(struct http2 *http, struct http2_call *call, const char *path,
                          const char *token, const void *message, size_t size, pawl_error *error) {
    if (start_call(http, call, path, token, strstr(path, "KeepAlive") != NULL) &&
        send_message(http, call, message, size, true))
        return OP_OK;

    http2_finish(http, call);
    http2_explain_failure(http, error);
    return OP_FAILED;
}

bool grpc_stream_open(struct http2 *http, struct grpc_stream *stream, const char *path,
                      const char *token) {
    memset(stream, 0, sizeof *stream);
    return start_call(http, &stream->call, path, token, true);
}

bool grpc_stream_send(struct http2 *http, struct grpc_stream *stream, const void *message,
                      size_t size) {
    return !stream->call.closed && send_message(http, &stream->call, message, size, false);
}

enum op_result grpc_stream_next(struct http2 *http, struct grpc_stream *stream, unsigned char **ret,
                                size_t *ret_size, pawl_error *error) {
    int popped = pop_message(&stream->call, ret, ret_size);
    if (popped > 0) return OP_OK;
    if (popped == 0 && !stream->call.closed) return OP_REJECTED;
    error_set(error, PAWL_EUNREACHABLE, http2_node(http), "%s: the server ended the stream: %s",
              http2_error_prefix(http),
              *stream->call.grpc_message ? stream->call.grpc_message : "no reason given");
    return OP_FAILED;
}

void grpc_stream_close(struct http2 *http, struct grpc_stream *stream) {
    http2_finish(http, &stream->call);
}
