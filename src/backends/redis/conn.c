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

static enum op_result connect_unix(const struct resp_config *config, struct resp_conn *ret,
                                   pawl_error *error) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (strlen(config->socket_path) >= sizeof address.sun_path) {
        error_set(error, PAWL_EINVALID, config->socket_path,
                  "cannot connect to %s: the socket path is too long (the limit is 107 bytes)",
                  config->socket_path);
        return OP_FAILED;
    }

    memcpy(address.sun_path, config->socket_path, strlen(config->socket_path) + 1);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0 || connect(fd, (const struct sockaddr *)&address, sizeof address)) {
        error_errno(error, errno == EACCES ? PAWL_EDENIED : PAWL_EUNREACHABLE, config->socket_path,
                    "cannot connect to %s", config->socket_path);
        if (fd >= 0) close(fd);
        return OP_FAILED;
    }

    if (resp_open(ret, fd, NULL, config->socket_path, config->prefix)) return OP_OK;

    error_set(error, PAWL_EINTERNAL, config->socket_path, "out of memory");
    return OP_FAILED;
}

struct deadline redis_split_deadline(struct deadline deadline, size_t n) {
    int64_t now = clock_now_ns();
    if (deadline.at_ns != INT64_MAX) deadline.at_ns = now + (deadline.at_ns - now) / (int64_t)n;
    return deadline;
}

enum op_result redis_connect_host(const struct resp_config *config, const struct url_host *host,
                                  struct deadline deadline, struct resp_conn *ret,
                                  pawl_error *error) {
    struct tls *tls = NULL;
    char node[128];
    int fd;
    snprintf(node, sizeof node, strchr(host->host, ':') ? "[%.110s]:%d" : "%.110s:%d", host->host,
             host->port);
    enum op_result result = resolve_connect(host->host, host->port, deadline, &fd, error);
    if (result != OP_OK) return result;
    if (config->tls)
        result = tls_connect(fd, &config->tls_options, host->host, node, deadline, &tls, error);
    if (result != OP_OK) {
        close(fd);
        return result;
    }

    if (resp_open(ret, fd, tls, node, config->prefix)) return OP_OK;

    error_set(error, PAWL_EINTERNAL, node, "out of memory");
    return OP_FAILED;
}

static enum op_result connect_endpoint(const struct resp_config *config, size_t i,
                                       struct deadline deadline, struct resp_conn *ret,
                                       pawl_error *error) {
    return config->socket_path
               ? connect_unix(config, ret, error)
               : redis_connect_host(config, &config->hosts[i], deadline, ret, error);
}

static enum op_result handshake_or_close(const struct resp_config *config, struct resp_conn *conn,
                                         const char *channel, struct deadline deadline,
                                         char ret_run_id[RESP_SERVER_ID_SIZE], pawl_error *error) {
    enum op_result result = resp_handshake(config, conn, channel, deadline, ret_run_id, error);
    if (result != OP_OK) resp_close(conn, true);
    return result;
}

/* The sentinels may be out of date, so the handshake confirms that the server is a primary. */
static enum op_result connect_via_sentinel(struct backend *backend, const char *channel,
                                           struct deadline deadline, struct resp_conn *ret,
                                           char ret_run_id[RESP_SERVER_ID_SIZE],
                                           struct sentinel_watch *watch, pawl_error *error) {
    char address[RESP_HOST_SIZE];
    struct url_host master = {.host = address};
    pawl_error cause = PAWL_ERROR_INIT;
    enum op_result result = sentinel_find_primary(&backend->config, deadline, watch, error);
    if (result != OP_OK) return result;

    strcpy(address, watch->primary_host);
    master.port = watch->primary_port;
    resp_config_map_address(&backend->config, address, &master.port);
    result = redis_connect_host(&backend->config, &master, deadline, ret, &cause);
    if (result == OP_OK)
        result = handshake_or_close(&backend->config, ret, channel, deadline, ret_run_id, &cause);
    if (result == OP_OK) return OP_OK;

    error_set(error, cause.code, cause.node, "sentinel %s reports that '%s' is at %s:%d: %.330s",
              watch->resp.node, backend->config.master, watch->primary_host, watch->primary_port,
              cause.message);
    sentinel_close(watch, true);
    return result;
}

enum op_result redis_connect_primary(struct backend *backend, const char *channel,
                                     struct deadline deadline, struct resp_conn *ret,
                                     char ret_run_id[RESP_SERVER_ID_SIZE],
                                     struct sentinel_watch *watch, pawl_error *error) {
    size_t n = backend->config.socket_path ? 1 : backend->config.n_hosts;
    enum op_result result = OP_FAILED;
    if (backend->config.master)
        return connect_via_sentinel(backend, channel, deadline, ret, ret_run_id, watch, error);

    for (size_t i = 0; i < n; i++) {
        pawl_error cause = PAWL_ERROR_INIT;
        struct deadline attempt_deadline = redis_split_deadline(deadline, n - i);
        result = connect_endpoint(&backend->config, i, attempt_deadline, ret, &cause);
        if (result == OP_OK)
            result = handshake_or_close(&backend->config, ret, channel, attempt_deadline,
                                        ret_run_id, &cause);
        if (result == OP_OK) return OP_OK;

        error_all_failed(error, &cause, i + 1, "servers");
        if (cause.code == PAWL_ECANCELLED) break;
    }
    return result;
}
