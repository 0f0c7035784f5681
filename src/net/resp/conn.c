#include "net/resp/conn.h"
#include "os/clock.h"
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#define MAX_REPLY_BYTES (64u << 20)
#define FRAMING_BYTES 32 /* An upper bound on the RESP overhead of one argument. */
#define TLS_ALERT_RECORD 21

/* A read blocks for this long before falling back to poll(). A prompt reply then costs one system
 * call instead of two. */
#define BLOCKING_READ_MS 10

static void enable_short_blocking(int fd) {
    struct timeval limit = {.tv_usec = BLOCKING_READ_MS * 1000};
    int flags = fcntl(fd, F_GETFL);
    if (flags >= 0 && setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit) == 0)
        fcntl(fd, F_SETFL, flags & ~O_NONBLOCK);
}

bool resp_open(struct resp_conn *conn, int fd, struct tls *tls, const char *node,
               const char *prefix) {
    memset(conn, 0, sizeof *conn);
    conn->fd = fd;
    conn->tls = tls;
    if (!tls) enable_short_blocking(fd);
    conn->reader = redisReaderCreate();
    conn->prefix = prefix;
    conn->action = "connect";
    conn->name = "";
    snprintf(conn->node, sizeof conn->node, "%s", node);
    if (conn->reader) return true;

    resp_close(conn, true);
    return false;
}

void resp_close(struct resp_conn *conn, bool quiet) {
    tls_close(conn->tls, quiet);
    if (conn->fd >= 0) close(conn->fd);
    if (conn->reader) redisReaderFree(conn->reader);
    free(conn->out);
    memset(conn, 0, sizeof *conn);
    conn->fd = -1;
}

void resp_enable_keepalive(struct resp_conn *conn) {
    int idle_s = 5, interval_s = 2, probes = 3;
    setsockopt(conn->fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    setsockopt(conn->fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    setsockopt(conn->fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof probes);
}

void resp_arg_string(struct resp_args *args, const char *value) {
    resp_arg(args, value, strlen(value));
}

static bool reserve_output(struct resp_conn *conn, size_t extra) {
    if (conn->out_size - conn->out_used >= extra) return true;

    size_t size = (conn->out_used + extra) * 2;
    char *out = realloc(conn->out, size);
    if (!out) {
        conn->out_of_memory = true;
        return false;
    }

    conn->out = out;
    conn->out_size = size;
    return true;
}

static void append_header(struct resp_conn *conn, char type, size_t count) {
    char digits[24], *start = digits + sizeof digits;
    *--start = '\n';
    *--start = '\r';
    do
        *--start = (char)('0' + count % 10);

    while (count /= 10);
    *--start = type;
    size_t length = (size_t)(digits + sizeof digits - start);
    memcpy(conn->out + conn->out_used, start, length);
    conn->out_used += length;
}

void resp_append(struct resp_conn *conn, const struct resp_args *args) {
    size_t needed = FRAMING_BYTES;
    for (int i = 0; i < args->n; i++)
        needed += args->length[i] + FRAMING_BYTES;
    if (!reserve_output(conn, needed)) return;

    append_header(conn, '*', (size_t)args->n);
    for (int i = 0; i < args->n; i++) {
        append_header(conn, '$', args->length[i]);
        memcpy(conn->out + conn->out_used, args->value[i], args->length[i]);
        conn->out_used += args->length[i];
        conn->out[conn->out_used++] = '\r';
        conn->out[conn->out_used++] = '\n';
    }
}

void resp_append_argv(struct resp_conn *conn, const char *const argv[]) {
    struct resp_args args;
    args.n = 0;

    for (; *argv; argv++)
        resp_arg_string(&args, *argv);
    resp_append(conn, &args);
}

void resp_set_error(const struct resp_conn *conn, int code, const char *reason, pawl_error *error) {
    if (*conn->name)
        error_set(error, code, conn->node, "%s: cannot %s '%s': %s", conn->node, conn->action,
                  conn->name, reason);
    else
        error_set(error, code, conn->node, "%s: cannot %s: %s", conn->node, conn->action, reason);
}

static void report_errno(const struct resp_conn *conn, int code, const char *reason,
                         pawl_error *error) {
    pawl_error context = PAWL_ERROR_INIT;
    resp_set_error(conn, code, reason, &context);
    if (errno)
        error_errno(error, code, conn->node, "%s", context.message);
    else
        error_copy(error, &context);
}

/* `result` is the return value of clock_wait_fd(). */
static void report_wait_failure(const struct resp_conn *conn, int result, int64_t start_ns,
                                pawl_error *error) {
    if (result == 0) {
        char reason[80];
        snprintf(reason, sizeof reason, "the server did not reply in time (%.1f s)",
                 (double)(clock_now_ns() - start_ns) / NS_PER_S);
        resp_set_error(conn, PAWL_EUNREACHABLE, reason, error);
    } else if (result == -1) {
        resp_set_error(conn, PAWL_ECANCELLED, "cancelled", error);
    } else {
        report_errno(conn, PAWL_EINTERNAL, "poll failed", error);
    }
}

/* Returns false, and reports nothing, unless the server rejected the client certificate. */
static bool report_rejected_certificate(const struct resp_conn *conn, pawl_error *error) {
    if (!conn->tls || !tls_certificate_rejected(conn->tls)) return false;

    char reason[160];
    snprintf(reason, sizeof reason,
             "the server refused the TLS connection: %s; check the cert and key parameters",
             tls_alert(conn->tls));
    resp_set_error(conn, PAWL_EDENIED, reason, error);
    return true;
}

static ssize_t send_some(struct resp_conn *conn, const char *data, size_t size) {
    conn->events = POLLOUT;
    return conn->tls ? tls_send(conn->tls, data, size, &conn->events)
                     : send(conn->fd, data, size, MSG_NOSIGNAL | MSG_DONTWAIT);
}

enum op_result resp_flush(struct resp_conn *conn, struct deadline deadline, pawl_error *error) {
    size_t sent = 0, total = conn->out_used;
    int64_t start_ns = 0;
    conn->out_used = 0;
    if (conn->out_of_memory) {
        resp_set_error(conn, PAWL_EINTERNAL, "out of memory", error);
        return OP_FAILED;
    }

    while (sent < total) {
        ssize_t n = send_some(conn, conn->out + sent, total - sent);
        if (n >= 0) {
            sent += (size_t)n;
            continue;
        }
        if (errno == EINTR) continue;
        if (errno != EAGAIN) {
            if (!report_rejected_certificate(conn, error))
                report_errno(conn, PAWL_EUNREACHABLE, "the connection broke", error);
            return sent || conn->tls ? OP_INDETERMINATE : OP_FAILED;
        }
        if (!start_ns) start_ns = clock_now_ns();
        int ready =
            clock_wait_fd(conn->fd, (short)conn->events, deadline.at_ns, deadline.cancel_fd);
        if (ready == 1) continue;

        report_wait_failure(conn, ready, start_ns, error);
        return sent || conn->tls ? OP_INDETERMINATE : OP_FAILED;
    }
    return OP_OK;
}

/* Returns OP_REJECTED if the buffered input has no complete reply. */
static enum op_result parse_reply(struct resp_conn *conn, redisReply **ret, pawl_error *error) {
    void *reply = NULL;
    if (redisReaderGetReply(conn->reader, &reply) != REDIS_OK ||
        conn->reader->len > MAX_REPLY_BYTES) {
        const char *reason = conn->foreign_protocol;
        if (!reason) reason = "the server does not speak the Redis protocol";
        resp_set_error(conn, PAWL_EUNREACHABLE, reason, error);
        return OP_FAILED;
    }

    if (!reply) return OP_REJECTED;

    *ret = reply;
    return OP_OK;
}

static const char *detect_foreign_protocol(const char *data, size_t length) {
    if (length >= strlen("HTTP/") && memcmp(data, "HTTP/", strlen("HTTP/")) == 0)
        return "the server speaks HTTP, not the Redis protocol; for etcd, use etcd:// or etcds://";
    if (data[0] == TLS_ALERT_RECORD) return "the server requires TLS; use rediss:// or redlocks://";
    return NULL;
}

/* errno is 0 if the server closed the connection normally. */
static void report_disconnect(const struct resp_conn *conn, pawl_error *error) {
    const char *cause = errno ? "the connection broke" : "the server closed the connection";
    if (conn->received_data) {
        report_errno(conn, PAWL_EUNREACHABLE, cause, error);
        return;
    }

    char reason[160];
    snprintf(reason, sizeof reason, "%s before the first reply (check that the server is Redis%s)",
             cause, conn->tls ? "" : " and does not require TLS");
    report_errno(conn, PAWL_EUNREACHABLE, reason, error);
}

/* Feeds the parser from the socket. Returns OP_REJECTED if no data is available. */
static enum op_result receive(struct resp_conn *conn, int flags, pawl_error *error) {
    char buffer[16384];
    conn->events = POLLIN;
    ssize_t n;
    do
        n = conn->tls ? tls_recv(conn->tls, buffer, sizeof buffer, &conn->events)
                      : recv(conn->fd, buffer, sizeof buffer, flags);

    while (n < 0 && errno == EINTR);
    if (n < 0 && errno == EAGAIN) return OP_REJECTED;
    if (n <= 0) {
        if (n == 0) errno = 0;
        if (!report_rejected_certificate(conn, error)) report_disconnect(conn, error);
        return OP_FAILED;
    }

    if (!conn->received_data) conn->foreign_protocol = detect_foreign_protocol(buffer, (size_t)n);
    conn->received_data = true;
    if (redisReaderFeed(conn->reader, buffer, (size_t)n) == REDIS_OK) return OP_OK;

    resp_set_error(conn, PAWL_EINTERNAL, "out of memory", error);
    return OP_FAILED;
}

static enum op_result try_read_reply(struct resp_conn *conn, int flags, redisReply **ret,
                                     pawl_error *error) {
    for (;;) {
        enum op_result result = parse_reply(conn, ret, error);
        if (result != OP_REJECTED) return result;

        result = receive(conn, flags, error);
        if (result != OP_OK) return result;
    }
}

enum op_result resp_poll_reply(struct resp_conn *conn, redisReply **ret, pawl_error *error) {
    return try_read_reply(conn, MSG_DONTWAIT, ret, error);
}

bool resp_has_buffered(const struct resp_conn *conn) {
    return conn->tls || conn->reader->pos < conn->reader->len;
}

enum op_result resp_read_reply(struct resp_conn *conn, struct deadline deadline, redisReply **ret,
                               pawl_error *error) {
    bool may_block = deadline.at_ns == INT64_MAX ||
                     deadline.at_ns - clock_now_ns() > BLOCKING_READ_MS * NS_PER_MS;
    int64_t start_ns = 0;

    for (int flags = may_block ? 0 : MSG_DONTWAIT;; flags = MSG_DONTWAIT) {
        enum op_result result = try_read_reply(conn, flags, ret, error);
        if (result == OP_OK) return OP_OK;
        if (result == OP_FAILED) return OP_INDETERMINATE;
        if (!start_ns) start_ns = clock_now_ns();
        int ready =
            clock_wait_fd(conn->fd, (short)conn->events, deadline.at_ns, deadline.cancel_fd);
        if (ready == 1) continue;

        report_wait_failure(conn, ready, start_ns, error);
        return OP_INDETERMINATE;
    }
}
