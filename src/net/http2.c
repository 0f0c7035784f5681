#include "net/http2.h"
#include "base/list.h"
#include "base/percent.h"
#include "net/drive.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/socket.h"
#include <assert.h>
#include <errno.h>
#include <nghttp2/nghttp2.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define BODY_MAX (64u << 20)      /* far larger than any expected reply */
#define LAST_STREAM_ID 0x7ffffff0 /* Reconnect before the IDs run out at 2^31. */
#define WINDOW (1 << 20)
#define OUT_SIZE 16384
/* grpc-go estimates the bandwidth with a ping after each request, unless one is outstanding. That
 * adds two packets per request. To avoid them, the acknowledgement is delayed by at least this time
 * and sent together with a later request. */
#define PING_ACK_DELAY_NS (250 * NS_PER_MS)

struct http2 {
    int fd;
    struct tls *tls;
    nghttp2_session *session;
    struct map calls_by_id;
    LIST_OF(http2_call) open_calls;
    LIST_OF(http2_call) closed_calls;
    char authority[160];
    char node[128];
    bool secure;
    int events; /* the poll events that the last blocked send or receive needs */

    struct http2_context context;
    char error_prefix[512];

    const char *failure; /* why the connection is broken, or NULL */
    int failure_errno;
    bool received_goaway;
    bool received_data;
    const char *wrong_protocol; /* the error text if the server does not use HTTP/2 */

    /* Output from nghttp2 that has not been copied to `out` yet. */
    const uint8_t *frame;
    size_t frame_remaining;

    /* Frames are collected here, so that a request is sent in one packet. */
    uint8_t out[OUT_SIZE];
    size_t out_sent;
    size_t out_used;
    int64_t sent_ns;

    int64_t pinged_ns; /* the arrival time of the unacknowledged ping, or 0 */
    uint8_t ping[8];
};

static struct http2_call *find_call(const struct http2 *http, int32_t id) {
    return (struct http2_call *)(void *)map_find(&http->calls_by_id, (uint64_t)id);
}

static void close_call(struct http2 *http, struct http2_call *call) {
    assert(!call->closed);
    call->closed = true;
    list_remove(&http->open_calls, call, link);
    list_append(&http->closed_calls, call, link);
}

struct http2_call *http2_first_closed(const struct http2 *http) {
    return list_first(&http->closed_calls);
}

static bool reserve(unsigned char **bytes, size_t used, size_t *size, size_t more) {
    if (*size - used >= more) return true;
    size_t new_size = (used + more) * 2;
    unsigned char *grown = realloc(*bytes, new_size);
    if (!grown) return false;
    *bytes = grown;
    *size = new_size;
    return true;
}

static void decode_grpc_message(const char *from, size_t n, char *to, size_t size) {
    size_t used = 0;
    for (size_t i = 0; i < n && used + 1 < size; i++) {
        char byte = from[i];
        int escaped = percent_decode_byte(from + i, n - i, PERCENT_ANY_CASE);
        if (escaped >= 0) {
            byte = (char)escaped;
            i += 2;
        }
        to[used++] = (unsigned char)byte < 32 ? ' ' : byte;
    }

    to[used] = 0;
}

static bool header_is(const uint8_t *name, size_t length, const char *expected) {
    return length == strlen(expected) && memcmp(name, expected, length) == 0;
}

static int parse_status(const uint8_t *value, size_t length) {
    int n = 0;
    if (length == 0 || length > 5) return -1;
    for (size_t i = 0; i < length; i++) {
        if (value[i] < '0' || value[i] > '9') return -1;
        n = n * 10 + (value[i] - '0');
    }
    return n;
}

/* Parses "Sat, 26 Dec 2026 13:21:24 GMT" in any locale. nghttp2 terminates the text. */
static int64_t parse_date(const uint8_t *text) {
    static const char months[] = "JanFebMarAprMayJunJulAugSepOctNovDec";
    struct tm date = {0};
    char month[4];
    if (sscanf((const char *)text, "%*3s, %2d %3s %4d %2d:%2d:%2d", &date.tm_mday, month,
               &date.tm_year, &date.tm_hour, &date.tm_min, &date.tm_sec) != 6 ||
        !strstr(months, month))
        return 0;

    date.tm_mon = (int)(strstr(months, month) - months) / 3;
    date.tm_year -= 1900;
    return timegm(&date);
}

static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name,
                     size_t name_length, const uint8_t *value, size_t length, uint8_t flags,
                     void *data) {
    (void)session;
    (void)flags;
    struct http2_call *call = find_call(data, frame->hd.stream_id);

    if (!call) return 0;
    if (header_is(name, name_length, ":status"))
        call->status = parse_status(value, length);
    else if (header_is(name, name_length, "date"))
        call->date_s = parse_date(value);
    else if (header_is(name, name_length, "retry-after"))
        call->retry_after_s = parse_status(value, length);
    else if (header_is(name, name_length, "grpc-status"))
        call->grpc_status = parse_status(value, length);
    else if (header_is(name, name_length, "grpc-message"))
        decode_grpc_message((const char *)value, length, call->grpc_message,
                            sizeof call->grpc_message);
    return 0;
}

static int on_data(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *bytes,
                   size_t length, void *data) {
    (void)session;
    (void)flags;
    struct http2_call *call = find_call(data, id);

    if (!call) return 0;
    if (call->in_used + length > BODY_MAX ||
        !reserve(&call->in, call->in_used, &call->in_size, length))
        return NGHTTP2_ERR_CALLBACK_FAILURE;

    memcpy(call->in + call->in_used, bytes, length);
    call->in_used += length;
    return 0;
}

static int on_close(nghttp2_session *session, int32_t id, uint32_t code, void *data) {
    (void)session;
    struct http2_call *call = find_call(data, id);
    if (!call || call->closed) return 0;
    close_call(data, call);
    call->refused = code == NGHTTP2_REFUSED_STREAM;
    return 0;
}

static void on_ping(struct http2 *http, const uint8_t ping[8]) {
    int64_t now = clock_now_ns();
    /* A second ping, or one on an idle connection, is a liveness check, and is therefore
     * acknowledged at once. */
    if (http->pinged_ns || now - http->sent_ns > PING_ACK_DELAY_NS) {
        nghttp2_submit_ping(http->session, NGHTTP2_FLAG_ACK, ping);
        return;
    }
    memcpy(http->ping, ping, sizeof http->ping);
    http->pinged_ns = now;
}

static int on_frame(nghttp2_session *session, const nghttp2_frame *frame, void *data) {
    struct http2 *http = data;
    (void)session;
    /* After a GOAWAY, nghttp2 closes the unprocessed streams with REFUSED_STREAM. */
    if (frame->hd.type == NGHTTP2_GOAWAY) http->received_goaway = true;
    if (frame->hd.type == NGHTTP2_PING && !(frame->hd.flags & NGHTTP2_FLAG_ACK))
        on_ping(http, frame->ping.opaque_data);
    return 0;
}

static ssize_t read_request_body(nghttp2_session *session, int32_t id, uint8_t *buffer, size_t size,
                                 uint32_t *flags, nghttp2_data_source *source, void *data) {
    /* Find the call by ID, because it may be freed before its RST_STREAM is sent. */
    struct http2_call *call = find_call(data, id);
    (void)session;
    (void)source;
    if (!call) return NGHTTP2_ERR_DEFERRED;

    size_t n = call->out_used < size ? call->out_used : size;
    if (n == 0 && !call->out_ended) return NGHTTP2_ERR_DEFERRED;
    if (n > 0) memcpy(buffer, call->out, n);
    call->out_used -= n;
    if (call->out_used > 0) memmove(call->out, call->out + n, call->out_used);
    if (call->out_used == 0 && call->out_ended) *flags |= NGHTTP2_DATA_FLAG_EOF;
    return (ssize_t)n;
}

static bool create_session(struct http2 *http) {
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *option;
    nghttp2_settings_entry settings[] = {{NGHTTP2_SETTINGS_ENABLE_PUSH, 0},
                                         {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, WINDOW}};

    if (nghttp2_option_new(&option)) return false;
    if (nghttp2_session_callbacks_new(&callbacks)) {
        nghttp2_option_del(option);
        return false;
    }

    nghttp2_option_set_no_auto_ping_ack(option, 1);
    nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_close);
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, on_frame);
    int failed = nghttp2_session_client_new2(&http->session, callbacks, http, option);
    nghttp2_session_callbacks_del(callbacks);
    nghttp2_option_del(option);
    return !failed && !nghttp2_submit_settings(http->session, NGHTTP2_FLAG_NONE, settings, 2) &&
           !nghttp2_session_set_local_window_size(http->session, NGHTTP2_FLAG_NONE, 0, 8 * WINDOW);
}

struct http2 *http2_open(int fd, struct tls *tls, const char *authority, bool secure,
                         const char *node) {
    struct http2 *http = calloc(1, sizeof *http);
    if (!http) {
        tls_close(tls, true);
        socket_close(fd);
        return NULL;
    }

    *http = (struct http2){.fd = fd, .tls = tls, .secure = secure, .context.action = "connect"};
    snprintf(http->authority, sizeof http->authority, "%s", authority);
    snprintf(http->node, sizeof http->node, "%s", node);
    if (create_session(http)) return http;

    http2_close(http, CLOSE_ABORT);
    return NULL;
}

enum op_result http2_connect(int fd, const char *host, int port, const struct tls_options *options,
                             struct deadline deadline, struct http2 **ret, pawl_error *error) {
    struct tls *tls = NULL;
    char node[128];
    snprintf(node, sizeof node, strchr(host, ':') ? "[%.110s]:%d" : "%.110s:%d", host, port);

    if (options && tls_connect(fd, options, host, node, deadline, &tls, error) != OP_OK) {
        socket_close(fd);
        return OP_FAILED;
    }
    *ret = http2_open(fd, tls, node, options != NULL, node);
    if (*ret) return OP_OK;

    error_set(error, PAWL_EINTERNAL, node, "out of memory");
    return OP_FAILED;
}

void http2_close(struct http2 *http, enum close_mode mode) {
    if (!http) return;
    if (mode == CLOSE_FORKED) { /* a thread of the parent may have been inside either library */
        socket_close(http->fd);
        return;
    }

    if (mode == CLOSE_ABORT) socket_abort_on_close(http->fd);
    if (http->session) nghttp2_session_del(http->session);
    tls_close(http->tls, mode != CLOSE_NORMAL);
    socket_close(http->fd);
    map_free(&http->calls_by_id);
    free(http);
}

int http2_fd(const struct http2 *http) {
    return http->fd;
}

const char *http2_node(const struct http2 *http) {
    return http->node;
}

void http2_set_context(struct http2 *http, const char *action, const char *name) {
    http->context = (struct http2_context){action, name};
}

const char *http2_error_prefix(struct http2 *http) {
    snprintf(http->error_prefix, sizeof http->error_prefix,
             http->context.name ? "%s: cannot %s '%s'" : "%s: cannot %s", http->node,
             http->context.action, http->context.name);
    return http->error_prefix;
}

bool http2_is_unusable(const struct http2 *http) {
    return http->failure || http->received_goaway ||
           nghttp2_session_get_next_stream_id(http->session) > LAST_STREAM_ID;
}

short http2_poll_events(const struct http2 *http) {
    return (short)(POLLER_READ | (http->out_used > 0 ? http->events : 0));
}

void http2_shut_down(struct http2 *http) {
    if (!http->failure) http->failure = "the connection is closed";
    list_for_each_safe (call, &http->open_calls, link) {
        call->interrupted = true;
        close_call(http, call);
    }
}

void http2_explain_failure(struct http2 *http, pawl_error *error) {
    const char *reason = http->failure ? http->failure : "the connection is closed";
    const char *alert = http->tls ? tls_alert(http->tls) : "";

    errno = http->failure_errno;
    if (*alert)
        error_set(
            error, tls_certificate_rejected(http->tls) ? PAWL_EDENIED : PAWL_EUNREACHABLE,
            http->node,
            "%s: the server refused the TLS connection: %s; check the cert and key parameters",
            http2_error_prefix(http), alert);
    else if (http->wrong_protocol)
        error_set(error, PAWL_EUNREACHABLE, http->node, "%s: %s", http2_error_prefix(http),
                  http->wrong_protocol);
    else if (!http->received_data && !http->tls)
        error_set(error, PAWL_EUNREACHABLE, http->node,
                  "%s: the server closed the connection without replying; check that it is etcd, "
                  "and use etcds:// if it requires TLS",
                  http2_error_prefix(http));
    else if (errno)
        error_errno(error, PAWL_EUNREACHABLE, http->node, "%s: %s", http2_error_prefix(http),
                    reason);
    else
        error_set(error, PAWL_EUNREACHABLE, http->node, "%s: %s", http2_error_prefix(http), reason);
}

static enum op_result fail_connection(struct http2 *http, const char *reason, pawl_error *error) {
    if (!http->failure) {
        http->failure = reason;
        http->failure_errno = errno;
    }
    http2_shut_down(http);
    http2_explain_failure(http, error);
    return OP_FAILED;
}

static bool collect_frames(struct http2 *http) {
    while (http->out_used < sizeof http->out) {
        if (http->frame_remaining == 0) {
            ssize_t n = nghttp2_session_mem_send(http->session, &http->frame);
            if (n < 0) return false;
            if (n == 0) return true;
            http->frame_remaining = (size_t)n;
        }
        size_t available = sizeof http->out - http->out_used;
        size_t n = http->frame_remaining < available ? http->frame_remaining : available;
        memcpy(http->out + http->out_used, http->frame, n);
        http->out_used += n;
        http->frame += n;
        http->frame_remaining -= n;
    }

    return true;
}

/* Returns 1 if everything was sent, 0 if the socket would block, and -1 on an error. */
static int send_all(struct http2 *http, bool *progressed) {
    if (http->pinged_ns && nghttp2_session_want_write(http->session) &&
        clock_now_ns() - http->pinged_ns > PING_ACK_DELAY_NS) {
        nghttp2_submit_ping(http->session, NGHTTP2_FLAG_ACK, http->ping);
        http->pinged_ns = 0;
    }

    for (;;) {
        if (!collect_frames(http)) {
            errno = EPROTO;
            return -1;
        }
        if (http->out_used == 0) return 1;
        const uint8_t *from = http->out + http->out_sent;
        size_t remaining = http->out_used - http->out_sent;
        http->events = POLLER_WRITE;
        ssize_t n = http->tls ? tls_send(http->tls, from, remaining, &http->events)
                              : socket_send(http->fd, from, remaining);
        if (n > 0) {
            http->out_sent += (size_t)n;
            if (http->out_sent == http->out_used) http->out_sent = http->out_used = 0;
            http->sent_ns = clock_now_ns();
            *progressed = true;
        } else if (errno == EAGAIN) {
            return 0;
        } else if (errno != EINTR) {
            return -1;
        }
    }
}

/* Returns an error text unless the server's first bytes can start a SETTINGS frame. */
static const char *detect_wrong_protocol(const uint8_t *first, size_t n) {
    enum { FRAME_TYPE_OFFSET = 3, TLS_ALERT = 21, TLS_MAJOR_VERSION = 3 };

    if (n <= FRAME_TYPE_OFFSET || first[FRAME_TYPE_OFFSET] == NGHTTP2_SETTINGS) return NULL;
    if (first[0] == '-' || first[0] == '+') return "the server appears to be Redis; use redis://";
    if (first[0] == TLS_ALERT && first[1] == TLS_MAJOR_VERSION)
        return "the server requires TLS; use etcds://";
    return "the server does not use HTTP/2; check the port, and any proxy in between";
}

/* Returns 0 once all available data is read, or -1 on an error. At end of file, it returns -1 with
 * errno 0. */
static int receive_all(struct http2 *http, bool *progressed) {
    uint8_t buffer[16384];
    for (;;) {
        http->events = POLLER_READ;
        ssize_t n = http->tls ? tls_recv(http->tls, buffer, sizeof buffer, &http->events)
                              : socket_recv(http->fd, buffer, sizeof buffer);
        if (n < 0 && errno == EINTR) continue;
        if (n < 0 && errno == EAGAIN) return 0;
        if (n == 0) errno = 0;
        if (n <= 0) return -1;
        if (!http->received_data) http->wrong_protocol = detect_wrong_protocol(buffer, (size_t)n);
        *progressed = http->received_data = true;
        if (http->wrong_protocol) {
            errno = EPROTO;
            return -1;
        }
        if (nghttp2_session_mem_recv(http->session, buffer, (size_t)n) != n) {
            errno = EPROTO;
            return -1;
        }
        if (!http->tls && (size_t)n < sizeof buffer) return 0; /* The socket is drained. */
    }
}

enum op_result http2_run_io(struct http2 *http, pawl_error *error) {
    bool progressed = false;
    errno = 0;
    if (http->failure) return fail_connection(http, "the connection is closed", error);

    int sent = send_all(http, &progressed);
    int send_errno = errno;

    /* Read even after a failed send, because the server may have sent its reason for closing. */
    if (receive_all(http, &progressed) < 0)
        return fail_connection(
            http, errno ? "the connection was lost" : "the server closed the connection", error);
    if (sent < 0) {
        errno = send_errno;
        return fail_connection(http, "the connection was lost", error);
    }

    return progressed ? OP_OK : OP_REJECTED;
}

enum op_result http2_flush(struct http2 *http, pawl_error *error) {
    bool progressed;
    if (!http->failure && send_all(http, &progressed) >= 0) return OP_OK;

    /* The send has failed. Read once more, because the server may already have sent replies or its
     * reason for closing. */
    int send_errno = errno;
    if (!http->failure) receive_all(http, &progressed);
    errno = send_errno;
    return fail_connection(http, "the connection was lost", error);
}

bool http2_start(struct http2 *http, struct http2_call *call, const char *method, const char *path,
                 const struct http2_header *headers, int n) {
    nghttp2_nv fields[16];
    const struct http2_header fixed[] = {{":method", method},
                                         {":scheme", http->secure ? "https" : "http"},
                                         {":path", path},
                                         {":authority", http->authority},
                                         {"user-agent", "pawl/" PAWL_VERSION_TEXT}};
    const int n_fixed = sizeof fixed / sizeof *fixed;

    assert(call->id == 0);
    assert((size_t)(n_fixed + n) <= sizeof fields / sizeof *fields);
    for (int i = 0; i < n_fixed + n; i++) {
        const struct http2_header *from = i < n_fixed ? &fixed[i] : &headers[i - n_fixed];
        bool is_secret =
            strcmp(from->name, "token") == 0 || strcmp(from->name, "authorization") == 0;
        fields[i] =
            (nghttp2_nv){.name = (uint8_t *)(uintptr_t)from->name,
                         .value = (uint8_t *)(uintptr_t)from->value,
                         .namelen = strlen(from->name),
                         .valuelen = strlen(from->value),
                         .flags = is_secret ? NGHTTP2_NV_FLAG_NO_INDEX : NGHTTP2_NV_FLAG_NONE};
    }

    nghttp2_data_provider provider = {.read_callback = read_request_body};
    call->grpc_status = -1;
    if (http2_is_unusable(http) || !map_reserve(&http->calls_by_id)) return false;

    int32_t id =
        nghttp2_submit_request(http->session, NULL, fields, (size_t)(n_fixed + n), &provider, NULL);
    if (id < 0) return false;

    call->id = id;
    map_add(&http->calls_by_id, &call->node, (uint64_t)id);
    list_append(&http->open_calls, call, link);
    return true;
}

bool http2_write(struct http2 *http, struct http2_call *call, const void *data, size_t size,
                 bool end) {
    if (!reserve(&call->out, call->out_used, &call->out_size, size)) return false;
    if (size > 0) memcpy(call->out + call->out_used, data, size);
    call->out_used += size;
    call->out_ended = end;
    /* This fails harmlessly if the stream was not deferred. */
    nghttp2_session_resume_data(http->session, call->id);
    return true;
}

void http2_finish(struct http2 *http, struct http2_call *call) {
    if (call->id) {
        bool needs_reset = !call->closed;
        if (needs_reset) close_call(http, call);
        list_remove(&http->closed_calls, call, link);
        map_remove(&http->calls_by_id, &call->node);

        if (needs_reset) {
            nghttp2_submit_rst_stream(http->session, NGHTTP2_FLAG_NONE, call->id, NGHTTP2_CANCEL);
            http2_flush(http, NULL);
        }
    }

    free(call->in);
    free(call->out);
    memset(call, 0, sizeof *call);
}

struct call_wait {
    struct http2 *http;
    const struct http2_call *call;
    size_t enough;
};

static bool step_call(void *data, const struct wait_set *ready, struct wait_set *next) {
    const struct call_wait *wait = data;
    if (ready) http2_run_io(wait->http, NULL);
    http2_flush(wait->http, NULL);

    wait_set_add(next, wait->http->fd, http2_poll_events(wait->http));
    return wait->call->closed || wait->call->in_used >= wait->enough;
}

bool http2_wait(struct http2 *http, const struct http2_call *call, size_t enough,
                struct deadline deadline, pawl_error *error) {
    int64_t start_ns = clock_now_ns();
    int code = drive(step_call, &(struct call_wait){http, call, enough}, deadline);
    if (code == PAWL_ECANCELLED)
        error_set(error, code, http->node, "%s: cancelled", http2_error_prefix(http));
    if (code == PAWL_ETIMEOUT)
        error_set(error, PAWL_EUNREACHABLE, http->node,
                  "%s: the server did not reply in time (%.1f s)", http2_error_prefix(http),
                  (double)(clock_now_ns() - start_ns) / NS_PER_S);
    return code == PAWL_OK;
}
