#include "backends/redis/conn.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

static enum op_result open_socket(const struct resp_config *p, struct resp_conn *w,
                                  pawl_error *error) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (strlen(p->socket_path) >= sizeof address.sun_path) {
        error_set(error, PAWL_EINVALID, p->socket_path,
                  "%s: too long for a socket path (107 bytes)", p->socket_path);
        return OP_FAILED;
    }
    memcpy(address.sun_path, p->socket_path, strlen(p->socket_path) + 1);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0 || connect(fd, (const struct sockaddr *)&address, sizeof address)) {
        error_errno(error, errno == EACCES ? PAWL_EDENIED : PAWL_EUNREACHABLE, p->socket_path,
                    "cannot connect to %s", p->socket_path);
        if (fd >= 0) close(fd);
        return OP_FAILED;
    }
    if (resp_open(w, fd, NULL, p->socket_path, p->prefix)) return OP_OK;
    error_set(error, PAWL_EINTERNAL, p->socket_path, "out of memory");
    return OP_FAILED;
}

struct deadline deadline_share(struct deadline deadline, size_t n) {
    int64_t now = clock_now_ns();
    if (deadline.at_ns != INT64_MAX) deadline.at_ns = now + (deadline.at_ns - now) / (int64_t)n;
    return deadline;
}

enum op_result connect_host(const struct resp_config *p, const struct url_host *h,
                            struct deadline deadline, struct resp_conn *w, pawl_error *error) {
    struct tls *tls = NULL;
    char node[128];
    int fd;
    snprintf(node, sizeof node, strchr(h->host, ':') ? "[%.110s]:%d" : "%.110s:%d", h->host,
             h->port);
    enum op_result result = resolve_connect(h->host, h->port, deadline, &fd, error);
    if (result != OP_OK) return result;
    if (p->tls) result = tls_connect(fd, &p->tls_options, h->host, node, deadline, &tls, error);
    if (result != OP_OK) {
        close(fd);
        return result;
    }
    if (resp_open(w, fd, tls, node, p->prefix)) return OP_OK;
    error_set(error, PAWL_EINTERNAL, node, "out of memory");
    return OP_FAILED;
}

enum op_result connect_endpoint(const struct resp_config *p, size_t i, struct deadline deadline,
                                struct resp_conn *ret, pawl_error *error) {
    return p->socket_path ? open_socket(p, ret, error)
                          : connect_host(p, &p->hosts[i], deadline, ret, error);
}

static enum op_result greeted(struct backend *backend, enum op_result result, const char *channel,
                              struct deadline deadline, struct resp_conn *w, char ret_run_id[41],
                              pawl_error *error) {
    if (result != OP_OK) return result;
    result = resp_handshake(&backend->place, w, channel, deadline, ret_run_id, error);
    if (result != OP_OK) resp_close(w, true);
    return result;
}

/* Whichever sentinels name, if it says itself that it is the primary. */
static enum op_result connect_master(struct backend *backend, const char *channel,
                                     struct deadline deadline, struct resp_conn *ret,
                                     char ret_run_id[41], struct watch *watch, pawl_error *error) {
    char address[256];
    struct url_host master = {.host = address};
    pawl_error own = PAWL_ERROR_INIT;
    enum op_result result = sentinel_find(&backend->place, deadline, watch, error);
    if (result != OP_OK) return result;
    strcpy(address, watch->address);
    master.port = watch->port;
    resp_config_map_address(&backend->place, address, &master.port);
    result = greeted(backend, connect_host(&backend->place, &master, deadline, ret, &own), channel,
                     deadline, ret, ret_run_id, &own);
    if (result == OP_OK) return OP_OK;
    error_set(error, own.code, own.node, "sentinel %s says that '%s' is at %s:%d: %.330s",
              watch->wire.node, backend->place.master, watch->address, watch->port, own.message);
    watch_end(watch, true);
    return result;
}

enum op_result redis_connect_primary(struct backend *backend, const char *channel,
                                     struct deadline deadline, struct resp_conn *ret,
                                     char ret_run_id[41], struct watch *watch, pawl_error *error) {
    size_t n = backend->place.socket_path ? 1 : backend->place.n_hosts;
    enum op_result result = OP_FAILED;
    if (backend->place.master)
        return connect_master(backend, channel, deadline, ret, ret_run_id, watch, error);
    for (size_t i = 0; i < n; i++) {
        pawl_error one = PAWL_ERROR_INIT;
        struct deadline each = deadline_share(deadline, n - i);
        result = greeted(backend, connect_endpoint(&backend->place, i, each, ret, &one), channel,
                         each, ret, ret_run_id, &one);
        if (result == OP_OK) return OP_OK;
        error_all_failed(error, &one, i + 1, "servers");
        if (one.code == PAWL_ECANCELLED) break;
    }
    return result;
}
