/* Fuzzes the HTTP/2 and gRPC client with arbitrary bytes from the server. The first byte selects
 * one call, two calls or a stream. */
#include "os/clock.h"
#include "tests/c/fuzz/fuzz.h"
#include "tests/c/lib/grpc_blocking.h"
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

static void fuzz_calls(struct http2 *http, int n) {
    struct deadline deadline = {.at_ns = clock_after_ms(clock_now_ns(), 1000), .cancel_fd = -1};
    for (int i = 0; i < n; i++) {
        struct grpc_reply reply = {.status = -2};
        pawl_error error = PAWL_ERROR_INIT;
        enum op_result result = grpc_call(http, "/etcdserverpb.KV/Txn", i ? "token" : NULL,
                                          "request", 7, deadline, &reply, &error);
        MUST(result != OP_REJECTED);
        MUST(result == OP_OK ? reply.status >= 0 : error.code != 0 && error.message[0]);
        if (result == OP_OK) MUST((reply.status == GRPC_OK) == (reply.body != NULL));
        if (result == OP_OK) free(reply.body);
    }
}

static void fuzz_stream(struct http2 *http) {
    struct grpc_stream stream;
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = OP_OK;
    enum op_result io_result = OP_OK;

    if (!grpc_stream_open(http, &stream, "/etcdserverpb.Watch/Watch", NULL)) return;
    grpc_stream_send(http, &stream, "watch", 5);
    while (io_result == OP_OK && result != OP_FAILED) {
        unsigned char *body;
        size_t size;
        io_result = http2_run_io(http, &error);
        while ((result = grpc_stream_next(http, &stream, &body, &size, &error)) == OP_OK)
            free(body);
        if (result != OP_FAILED) grpc_stream_send(http, &stream, "more", 4);
    }

    MUST(error.code && error.message[0]); /* The end of the input always causes an error. */
    grpc_stream_close(http, &stream);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    int sockets[2];
    if (size < 1 || size > 60000) return 0;

    MUST(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, sockets) == 0);
    MUST(write(sockets[1], data + 1, size - 1) == (ssize_t)size - 1 &&
         shutdown(sockets[1], SHUT_WR) == 0);
    struct http2 *http = http2_open(sockets[0], NULL, "server:2379", false, "server:2379");
    MUST(http);
    if (data[0] % 3 == 2)
        fuzz_stream(http);
    else
        fuzz_calls(http, 1 + data[0] % 3);
    http2_close(http, CLOSE_NORMAL);
    close(sockets[1]);
    return 0;
}
