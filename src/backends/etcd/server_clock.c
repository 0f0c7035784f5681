/* Reads the wall clock of an etcd member.
 *
 * The gRPC API reports no time. The client port also serves HTTP, though, and every HTTP reply has
 * a Date header. /version needs no permission. The request needs a connection of its own, because
 * etcd treats all cleartext HTTP/2 connections as gRPC. */
#include "backends/etcd/etcd.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

/* Returns 0 without a valid Date header. strptime() would depend on the application's locale. */
static int64_t parse_date_us(const char *headers) {
    static const char months[] = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec";
    struct tm date = {0};
    char month_name[4];

    const char *line = strcasestr(headers, "\r\nDate: ");
    if (!line) return 0;
    int fields = sscanf(line, " %*s %*s %2d %3s %4d %2d:%2d:%2d", &date.tm_mday, month_name,
                        &date.tm_year, &date.tm_hour, &date.tm_min, &date.tm_sec);
    const char *month = fields == 6 ? strstr(months, month_name) : NULL;
    if (!month) return 0;

    date.tm_mon = (int)(month - months) / 4;
    date.tm_year -= 1900;
    return max_i64(0, (int64_t)timegm(&date) * 1000000);
}

/* Returns 0 if the server closes the connection, sends no date, or does not reply in time. */
static int64_t request_date_us(int fd, struct tls *tls, const char *node,
                               struct deadline deadline) {
    char request[192];
    char reply[2048] = "";
    size_t length = (size_t)snprintf(request, sizeof request,
                                     "GET /version HTTP/1.0\r\nHost: %s\r\n\r\n", node);
    size_t used = 0;
    int events = POLLIN;

    /* The send buffer of a new connection can hold the whole request. */
    ssize_t n = tls ? tls_send(tls, request, length, &events)
                    : send(fd, request, length, MSG_NOSIGNAL | MSG_DONTWAIT);
    if (n != (ssize_t)length) return 0;

    while (!strstr(reply, "\r\n\r\n") && used < sizeof reply - 1) {
        size_t available = sizeof reply - 1 - used;
        n = tls ? tls_recv(tls, reply + used, available, &events)
                : recv(fd, reply + used, available, MSG_DONTWAIT);
        if (n > 0) {
            if (reply[0] != 'H') return 0; /* a port that only speaks HTTP/2 */
            used += (size_t)n;
            continue;
        }
        if (n == 0 || (errno != EAGAIN && errno != EINTR)) return 0;
        if (clock_wait_fd(fd, (short)events, deadline.at_ns, deadline.cancel_fd) != 1) return 0;
    }
    return parse_date_us(reply);
}

enum op_result server_clock_read(struct backend_conn *conn, struct deadline deadline,
                                 int64_t *ret_us, pawl_error *error) {
    const struct etcd_config *config = &conn->backend->config;
    const struct url_host *host = &config->hosts[conn->endpoint];
    const char *node = http2_node(conn->http);
    struct tls_options options = config->tls_options;
    struct tls *tls = NULL;
    int fd;

    *ret_us = 0;
    options.alpn = NULL;
    if (resolve_connect(host->host, host->port, deadline, &fd, error) != OP_OK)
        return OP_INDETERMINATE;
    if (!config->tls || tls_connect(fd, &options, host->host, node, deadline, &tls, NULL) == OP_OK)
        *ret_us = request_date_us(fd, tls, node, deadline);
    tls_close(tls, false);
    close(fd);
    if (*ret_us) return OP_OK;

    /* A slow member must not be mistaken for one that serves no HTTP. */
    if (clock_wait_fd(-1, 0, 0, deadline.cancel_fd) == -1) {
        error_set(error, PAWL_ECANCELLED, node, "%s: cancelled", http2_error_prefix(conn->http));
        return OP_FAILED;
    }
    if (clock_now_ns() < deadline.at_ns) return OP_REJECTED;
    error_set(error, PAWL_EUNREACHABLE, node,
              "%s: timed out reading the server's clock (GET /version)",
              http2_error_prefix(conn->http));
    return OP_INDETERMINATE;
}
