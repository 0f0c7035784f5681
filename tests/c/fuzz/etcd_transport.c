#include "tests/c/fuzz/etcd_transport.h"
#include "net/grpc.h"
#include "tests/c/fuzz/fuzz.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static LIST_OF(http2_call) started_calls;

int http2_fd(const struct http2 *http) {
    return http ? 0 : -1;
}

const char *http2_node(const struct http2 *http) {
    return http ? "a" : "server";
}

void http2_set_context(struct http2 *http, const char *action, const char *name) {
    (void)http;
    (void)action;
    (void)name;
}

const char *http2_error_prefix(struct http2 *http) {
    return http2_node(http);
}

bool http2_is_unusable(const struct http2 *http) {
    return http != NULL;
}

void http2_close(struct http2 *http, enum close_mode mode) {
    (void)http;
    (void)mode;
}

enum op_result http2_connect(int fd, const char *host, int port, const struct tls_options *options,
                             struct deadline deadline, struct http2 **ret, pawl_error *error) {
    (void)fd, (void)host, (void)port, (void)options, (void)deadline, (void)ret, (void)error;
    return OP_FAILED;
}

enum op_result http2_run_io(struct http2 *http, pawl_error *error) {
    (void)http;
    (void)error;
    return OP_REJECTED;
}

enum op_result http2_flush(struct http2 *http, pawl_error *error) {
    (void)http;
    (void)error;
    return OP_OK;
}

short http2_poll_events(const struct http2 *http) {
    (void)http;
    return POLLER_READ;
}

void http2_shut_down(struct http2 *http) {
    (void)http;
}

struct http2_call *http2_first_closed(const struct http2 *http) {
    (void)http;
    return list_first(&started_calls);
}

void http2_finish(struct http2 *http, struct http2_call *call) {
    (void)http;
    if (call->id) list_remove(&started_calls, call, link);
    call->id = 0;
}

enum op_result grpc_start(struct http2 *http, struct http2_call *call, const char *path,
                          const char *token, const void *message, size_t size, pawl_error *error) {
    (void)http;
    (void)path;
    (void)token;
    (void)error;

    MUST(message && size < 100000 && !call->id);
    call->id = 1;
    list_append(&started_calls, call, link);
    return OP_OK;
}

enum op_result grpc_read_reply(struct http2 *http, struct http2_call *call, struct grpc_reply *ret,
                               pawl_error *error) {
    (void)http;
    (void)call;

    struct grpc_reply reply = {0};
    if (!etcd_next_reply(&reply.status, &reply.body, &reply.size)) {
        error_set(error, PAWL_EUNREACHABLE, "server", "no reply");
        return OP_INDETERMINATE;
    }

    if (reply.status != GRPC_OK) {
        snprintf(reply.message, sizeof reply.message, "%.*s", (int)reply.size, (char *)reply.body);
        free(reply.body);
        reply.body = NULL;
    }

    *ret = reply;
    return OP_OK;
}

bool grpc_stream_open(struct http2 *http, struct grpc_stream *stream, const char *path,
                      const char *token) {
    (void)http;
    (void)path;
    (void)token;
    memset(stream, 0, sizeof *stream);
    return true;
}

bool grpc_stream_send(struct http2 *http, struct grpc_stream *stream, const void *message,
                      size_t size) {
    (void)http;
    (void)stream;
    (void)size;
    return message != NULL;
}

enum op_result grpc_stream_next(struct http2 *http, struct grpc_stream *stream, unsigned char **ret,
                                size_t *ret_size, pawl_error *error) {
    int status;
    (void)http;
    (void)stream;
    (void)error;
    return etcd_next_reply(&status, ret, ret_size) ? OP_OK : OP_REJECTED;
}

void grpc_stream_close(struct http2 *http, struct grpc_stream *stream) {
    (void)http;
    (void)stream;
}
