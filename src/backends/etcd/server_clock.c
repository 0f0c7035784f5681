#include "backends/etcd/server_clock.h"
#include "net/tcp_race.h"
#include "os/clock.h"
#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

struct etcd_clock_probe {
    const char *host;
    const char *node;
    bool secure;
    struct tls_options tls_options;

    struct tcp_race *race; /* NULL once the socket is connected */
    int fd;
    int events;
    struct tls *tls;
    bool request_sent;
    char reply[2048];
    size_t reply_length;
};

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

static bool format_peer_address(int fd, char ret[NI_MAXHOST]) {
    struct sockaddr_storage peer;
    socklen_t size = sizeof peer;
    return getpeername(fd, (struct sockaddr *)&peer, &size) == 0 &&
           getnameinfo((struct sockaddr *)&peer, size, ret, NI_MAXHOST, NULL, 0, NI_NUMERICHOST) ==
               0;
}

struct etcd_clock_probe *etcd_clock_probe_start(const struct etcd_config *config, size_t endpoint,
                                                const struct http2 *http, pawl_error *error) {
    const char *node = http2_node(http);
    char address[NI_MAXHOST];
    if (!format_peer_address(http2_fd(http), address)) {
        error_set(error, PAWL_EUNREACHABLE, node, "%s: the connection was lost", node);
        return NULL;
    }

    struct etcd_clock_probe *probe = calloc(1, sizeof *probe);
    if (!probe) {
        error_set(error, PAWL_EINTERNAL, node, "out of memory");
        return NULL;
    }

    probe->host = config->hosts[endpoint].host;
    probe->node = node;
    probe->secure = config->tls;
    probe->tls_options = config->tls_options;
    probe->tls_options.alpn = NULL;
    probe->fd = -1;
    if (tcp_race_start(address, config->hosts[endpoint].port, 0, &probe->race, error) == OP_OK)
        return probe;

    free(probe);
    return NULL;
}

struct pollfd etcd_clock_probe_pollfd(const struct etcd_clock_probe *probe) {
    struct wait_set set = WAIT_SET_INIT;
    if (probe->race) tcp_race_wait_set(probe->race, &set); /* there is only one address */
    if (set.n_fds) return set.fds[0];
    return (struct pollfd){.fd = probe->fd, .events = (short)probe->events};
}

static enum op_result finish_connecting(struct etcd_clock_probe *probe, pawl_error *error) {
    enum op_result result = tcp_race_continue(probe->race, &probe->fd, error);
    if (result != OP_OK) return result;

    tcp_race_free(probe->race);
    probe->race = NULL;
    if (!probe->secure) return OP_OK;
    return tls_open(probe->fd, &probe->tls_options, probe->host, probe->node, &probe->tls, error);
}

static enum op_result send_request(struct etcd_clock_probe *probe) {
    enum op_result result = probe->tls ? tls_handshake(probe->tls, &probe->events, NULL) : OP_OK;
    if (result != OP_OK) return result;

    char request[192];
    size_t length = (size_t)snprintf(request, sizeof request,
                                     "GET /version HTTP/1.0\r\nHost: %s\r\n\r\n", probe->node);

    /* The send buffer of a new connection can hold the whole request. */
    ssize_t n = probe->tls ? tls_send(probe->tls, request, length, &probe->events)
                           : send(probe->fd, request, length, MSG_NOSIGNAL | MSG_DONTWAIT);
    probe->request_sent = true;
    return n == (ssize_t)length ? OP_OK : OP_FAILED;
}

static enum op_result read_headers(struct etcd_clock_probe *probe) {
    while (!strstr(probe->reply, "\r\n\r\n") && probe->reply_length < sizeof probe->reply - 1) {
        char *end = probe->reply + probe->reply_length;
        size_t available = sizeof probe->reply - 1 - probe->reply_length;

        probe->events = POLLIN;
        ssize_t n = probe->tls ? tls_recv(probe->tls, end, available, &probe->events)
                               : recv(probe->fd, end, available, MSG_DONTWAIT);
        if (n < 0 && (errno == EAGAIN || errno == EINTR)) return OP_REJECTED;
        if (n <= 0 || probe->reply[0] != 'H') return OP_FAILED; /* The port serves only HTTP/2. */
        probe->reply_length += (size_t)n;
    }
    return OP_OK;
}

enum op_result etcd_clock_probe_continue(struct etcd_clock_probe *probe, int64_t *ret_us,
                                         pawl_error *error) {
    enum op_result result = probe->race ? finish_connecting(probe, error) : OP_OK;
    if (result != OP_OK) return result;

    if (!probe->request_sent) result = send_request(probe);
    if (result == OP_OK) result = read_headers(probe);
    if (result == OP_REJECTED) return result;

    *ret_us = result == OP_OK ? parse_date_us(probe->reply) : 0;
    return OP_OK;
}

void etcd_clock_probe_free(struct etcd_clock_probe *probe) {
    if (!probe) return;
    if (probe->race) tcp_race_free(probe->race);
    tls_close(probe->tls, true);
    if (probe->fd >= 0) close(probe->fd);
    free(probe);
}
