/* An HTTP/2 client connection, built on nghttp2 and a non-blocking socket with optional TLS. Only
 * one thread may use a connection at a time.
 *
 * nghttp2 does no I/O. This module moves bytes between it and the socket, and collects each
 * response in its call. No code of the caller runs inside an nghttp2 callback, where it could not
 * safely send or close the connection. A call whose stream ends moves to a list instead, which the
 * caller drains afterwards:
 *
 *     http2_start, http2_write   the call is open, and its request is queued
 *     the stream ends            the call is closed, and http2_first_closed returns it
 *     http2_finish               the call is forgotten; if it was still open, its stream is reset
 *
 * A failure of the connection closes every open call in the same way, so the caller has one path
 * for all results. `refused` and `interrupted` tell a request that certainly did not run from one
 * that may have run. */
#ifndef PAWL_NET_HTTP2_H
#define PAWL_NET_HTTP2_H
#include "backend.h"
#include "base/list.h"
#include "base/map.h"
#include "net/tls.h"
#include <stdint.h>

struct http2;

struct http2_header {
    const char *name;
    const char *value;
};

/* One request and its response. Zero it before http2_start, and free it with http2_finish. */
struct http2_call {
    struct map_node node; /* Must be first. */
    int32_t id;           /* 0 unless the call is started */
    LIST_LINK(http2_call) link;
    unsigned char *in; /* received body bytes that have not been consumed */
    size_t in_used;
    size_t in_size;
    unsigned char *out; /* body bytes that have not been passed to nghttp2 */
    size_t out_used;
    size_t out_size;
    bool out_ended;         /* The request body is complete. */
    bool closed;            /* The stream has ended. */
    bool interrupted;       /* The connection failed before the stream ended. */
    bool refused;           /* The server did not process the request (REFUSED_STREAM or GOAWAY). */
    int status;             /* the HTTP status, or 0 until it is received */
    int64_t date_s;         /* the Date header as Unix time, or 0 */
    int retry_after_s;      /* the Retry-After header; not positive if it is absent or a date */
    int grpc_status;        /* -1 until it is received */
    char grpc_message[256]; /* percent-decoded */
};

/* Takes ownership of `fd` and `tls`. If out of memory, it closes both and returns NULL. */
struct http2 *http2_open(int fd, struct tls *tls, const char *authority, bool secure,
                         const char *node);

/* Opens HTTP/2 on a socket that is connected to `host`, after a TLS handshake unless the options
 * are NULL. Takes ownership of `fd`, also on failure. */
enum op_result http2_connect(int fd, const char *host, int port, const struct tls_options *,
                             struct deadline, struct http2 **ret, pawl_error *);

void http2_close(struct http2 *http, enum close_mode);
int http2_fd(const struct http2 *http);
const char *http2_node(const struct http2 *http);

/* The current operation, for error messages. `action` is a verb such as "acquire", and `name` is
 * its optional object. The strings are not copied. */
struct http2_context {
    const char *action;
    const char *name;
};

void http2_set_context(struct http2 *http, const char *action, const char *name);

/* Returns "NODE: cannot ACTION 'NAME'". The next call overwrites the text. */
const char *http2_error_prefix(struct http2 *http);

/* Returns true after a connection failure or a GOAWAY, or when the stream IDs are used up. */
bool http2_is_unusable(const struct http2 *http);

/* Queues a request for http2_run_io. Returns false if the connection accepts no more requests. */
bool http2_start(struct http2 *http, struct http2_call *call, const char *method, const char *path,
                 const struct http2_header *headers, int n);

/* Appends to the request body, which `end` completes. Returns false if out of memory. */
bool http2_write(struct http2 *http, struct http2_call *call, const void *data, size_t size,
                 bool end);

/* Sends queued data and reads available data. Returns OP_OK after progress, and otherwise
 * OP_REJECTED. If the connection fails, it closes all calls and returns OP_FAILED. */
enum op_result http2_run_io(struct http2 *http, pawl_error *error);

/* Only sends queued data. Fails like http2_run_io. */
enum op_result http2_flush(struct http2 *http, pawl_error *error);

/* Returns the poll events to wait for after http2_flush. */
short http2_poll_events(const struct http2 *http);

/* Blocks until the call is closed or has buffered `enough` bytes. Returns false and sets the error
 * if the deadline passes or is cancelled. */
bool http2_wait(struct http2 *http, const struct http2_call *call, size_t enough, struct deadline,
                pawl_error *error);

/* Returns whether an HTTP status shows that the request was not executed. A proxy can report a
 * timeout or a server error after the server has executed it. */
static inline bool http2_is_rejection(int status) {
    return status / 100 == 4 && status != 408 && status != 499; /* nginx's 499 is a timeout */
}

/* Returns the oldest call that is closed but not finished, or NULL. */
struct http2_call *http2_first_closed(const struct http2 *http);

/* Describes why the connection failed, in the current context. */
void http2_explain_failure(struct http2 *http, pawl_error *error);

/* Closes all calls and stops all further output. */
void http2_shut_down(struct http2 *http);

/* Frees the call's buffers, and resets its stream if that is still open. */
void http2_finish(struct http2 *http, struct http2_call *call);
#endif
