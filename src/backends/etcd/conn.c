/* Connections and requests: endpoint failover, authentication and error mapping. */
#include "backends/etcd/etcd.h"
#include "base/redact.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* A member without a leader can stall a request for seconds, so another one is tried early. */
#define ATTEMPT_MS 1000

static enum op_result open_http2(struct backend *backend, const struct url_host *host,
                                 struct deadline deadline, struct http2 **ret, pawl_error *error) {
    struct tls *tls = NULL;
    char node[128];
    int fd;

    snprintf(node, sizeof node, strchr(host->host, ':') ? "[%.110s]:%d" : "%.110s:%d", host->host,
             host->port);
    enum op_result result = resolve_connect(host->host, host->port, deadline, &fd, error);
    if (result != OP_OK) return result;
    if (backend->config.tls && (result = tls_connect(fd, &backend->config.tls_options, host->host,
                                                     node, deadline, &tls, error)) != OP_OK) {
        close(fd);
        return result;
    }

    *ret = http2_open(fd, tls, node, backend->config.tls, node);
    if (*ret) return OP_OK;

    error_set(error, PAWL_EINTERNAL, node, "out of memory");
    return OP_FAILED;
}

/* Converts a gRPC error status to a result and an error message. */
static enum op_result map_error(const struct etcd_config *config, struct http2 *http,
                                const struct grpc_reply *reply, pawl_error *error) {
    const char *node = http2_node(http);
    const char *text = reply->message;
    enum op_result result = OP_FAILED;
    int code = PAWL_EINTERNAL;
    const char *advice = "";
    const char *no_quorum_advice =
        "; the member may be partitioned, an election may be in progress, or disks may be slow";
    char permissions[PREFIX_MAX + 64];

    switch (reply->status) {
    case GRPC_DENIED:
        code = PAWL_EDENIED;
        snprintf(permissions, sizeof permissions, "; the role needs readwrite on the prefix %s",
                 config->prefix);
        advice = permissions;
        break;
    case GRPC_UNAUTHENTICATED:
        code = PAWL_EDENIED;
        break;
    case GRPC_INVALID:
        if (strstr(text, "user name is empty"))
            advice = "; add credentials to the URL: etcd://user:password@host";
        if (strstr(text, "authentication failed")) advice = "; check the user name and password";
        code = *advice ? PAWL_EDENIED : PAWL_EINTERNAL;
        break;
    case GRPC_EXHAUSTED:
        code = PAWL_EUNREACHABLE;
        if (strstr(text, "space"))
            advice = "; held locks can still be renewed and released; to allow new locks, compact, "
                     "defragment and run 'etcdctl alarm disarm'";
        break;
    case GRPC_UNAVAILABLE:
        code = PAWL_EUNREACHABLE;
        if (strstr(text, "no leader")) {
            advice = "; restart or reconnect a majority of the members";
        } else {
            /* A request that timed out may have been applied. */
            result = OP_INDETERMINATE;
            advice = no_quorum_advice;
        }
        break;
    case GRPC_UNIMPLEMENTED:
        code = PAWL_EUNSUPPORTED;
        advice = "; check that the server supports the etcd v3 API";
        break;
    case GRPC_NOT_FOUND:
        code = PAWL_ELOST; /* etcd returns this status for missing leases, never for keys. */
        break;
    case GRPC_PRECONDITION:
        break;
    default:
        if (strstr(text, "context canceled"))
            advice =
                "; a grpc-proxy cannot renew pawl's leases, so connect directly to the members";
        if (strstr(text, "deadline exceeded")) advice = no_quorum_advice;
        code = PAWL_EUNREACHABLE;
        result = OP_INDETERMINATE;
    }

    error_set(error, code, node, "%s: %.250s (gRPC status %d)%s", http2_error_prefix(http), text,
              reply->status, advice);
    return result;
}

static enum op_result authenticate(const struct etcd_config *config, struct http2 *http,
                                   struct deadline deadline, char ret[AUTH_TOKEN_SIZE],
                                   pawl_error *error) {
    Pb__AuthenticateRequest request = PB__AUTHENTICATE_REQUEST__INIT;
    unsigned char packed[2048];
    struct grpc_reply reply;

    *ret = 0;
    if (!config->user) return OP_OK;

    request.name = config->user;
    request.password = config->password;
    if (pb__authenticate_request__get_packed_size(&request) > sizeof packed) {
        error_set(error, PAWL_EINVALID, NULL,
                  "cannot log in: the user name or password is too long");
        return OP_FAILED;
    }

    size_t size = pb__authenticate_request__pack(&request, packed);
    enum op_result result = grpc_call(http, "/etcdserverpb.Auth/Authenticate", NULL, packed, size,
                                      deadline, &reply, error);
    explicit_bzero(packed, sizeof packed);
    if (result != OP_OK) return OP_INDETERMINATE;
    if (reply.status == GRPC_PRECONDITION) return OP_OK; /* Authentication is disabled. */
    if (reply.status != GRPC_OK) {
        redact_echo(reply.message, config->password);
        return map_error(config, http, &reply, error);
    }

    Pb__AuthenticateResponse *response =
        pb__authenticate_response__unpack(NULL, reply.size, reply.body);
    bool fits = response && strlen(response->token) < AUTH_TOKEN_SIZE;
    if (fits) strcpy(ret, response->token);
    pb__authenticate_response__free_unpacked(response, NULL);
    free(reply.body);
    if (fits) return OP_OK;

    error_set(error, PAWL_EUNSUPPORTED, http2_node(http),
              "%s: the authentication token is longer than %d bytes", http2_error_prefix(http),
              AUTH_TOKEN_SIZE - 1);
    return OP_FAILED;
}

enum op_result etcd_connect_member(struct backend *backend, size_t i, bool log_in,
                                   struct deadline deadline, struct backend_conn *ret,
                                   pawl_error *error) {
    struct http2 *http = NULL;
    enum op_result result = open_http2(backend, &backend->config.hosts[i], deadline, &http, error);

    if (result == OP_OK && log_in) {
        http2_set_context(http, "log in as", backend->config.user);
        result = authenticate(&backend->config, http, deadline, ret->auth_token, error);
    }

    if (result != OP_OK) {
        http2_close(http, true);
        return result;
    }

    ret->backend = backend;
    ret->http = http;
    ret->endpoint = i;
    ret->ready_to_grant = false;
    return OP_OK;
}

enum op_result etcd_connect_any(struct backend *backend, bool log_in, struct deadline deadline,
                                struct backend_conn *ret, pawl_error *error) {
    size_t n = backend->config.n_hosts;
    unsigned first = atomic_load(&backend->preferred_endpoint);

    for (size_t i = 0; i < n; i++) {
        int64_t now = clock_now_ns();
        /* Divide the remaining time among the endpoints that have not been tried. */
        int64_t share_ns =
            deadline.at_ns == INT64_MAX ? INT64_MAX : (deadline.at_ns - now) / (int64_t)(n - i);
        struct deadline share = {.at_ns = deadline.at_ns, .cancel_fd = deadline.cancel_fd};
        if (i + 1 < n) share.at_ns = now + min_i64(share_ns, ATTEMPT_MS * NS_PER_MS);
        pawl_error member_error = PAWL_ERROR_INIT;
        if (etcd_connect_member(backend, (first + i) % n, log_in, share, ret, &member_error) ==
            OP_OK) {
            atomic_store(&backend->preferred_endpoint, (first + (unsigned)i) % (unsigned)n);
            return OP_OK;
        }
        error_all_failed(error, &member_error, i + 1, "members");
        if (member_error.code == PAWL_ECANCELLED) break;
        atomic_store(&backend->preferred_endpoint, (first + (unsigned)i + 1) % (unsigned)n);
    }

    return OP_FAILED;
}

/* If several threads report the same failure, only the first one advances the index. Otherwise it
 * could wrap around to the failed endpoint. */
void etcd_skip_endpoint(struct backend *backend, size_t endpoint) {
    unsigned expected = (unsigned)endpoint;
    atomic_compare_exchange_strong(&backend->preferred_endpoint, &expected,
                                   (expected + 1) % (unsigned)backend->config.n_hosts);
}

static struct deadline attempt_deadline(struct deadline deadline) {
    deadline.at_ns = min_i64(deadline.at_ns, clock_after_ms(clock_now_ns(), ATTEMPT_MS));
    return deadline;
}

static enum op_result call_once(struct backend_conn *conn, const char *path,
                                const unsigned char *packed, size_t size, struct deadline deadline,
                                struct grpc_reply *ret, pawl_error *error) {
    enum op_result result = grpc_call(conn->http, path, *conn->auth_token ? conn->auth_token : NULL,
                                      packed, size, attempt_deadline(deadline), ret, error);
    if (result != OP_OK) etcd_skip_endpoint(conn->backend, conn->endpoint);
    return result;
}

/* A login is needed if the token is missing or expired, or if users or roles have changed. Without
 * a token, etcd may use the identity in the client certificate and deny the request. */
static bool needs_login(const struct backend_conn *conn, const struct grpc_reply *reply) {
    return reply->status == GRPC_UNAUTHENTICATED ||
           (reply->status == GRPC_DENIED && !*conn->auth_token) ||
           (reply->status == GRPC_INVALID &&
            (strstr(reply->message, "revision of auth store is old") ||
             strstr(reply->message, "user name is empty")));
}

enum op_result etcd_call(struct backend_conn *conn, const char *path,
                         const ProtobufCMessage *message, struct deadline deadline,
                         struct grpc_reply *ret, int *ret_status, pawl_error *error) {
    size_t size = protobuf_c_message_get_packed_size(message);
    unsigned char *packed = malloc(size + 1);
    struct grpc_reply reply = {0};

    if (!packed) return etcd_out_of_memory(error);
    protobuf_c_message_pack(message, packed);
    enum op_result result = call_once(conn, path, packed, size, deadline, &reply, error);
    if (result == OP_OK && conn->backend->config.user && needs_login(conn, &reply)) {
        /* The server did not execute the request, so it is safe to send it again. */
        free(reply.body);
        reply = (struct grpc_reply){0};
        struct http2_context context =
            http2_set_context(conn->http, "log in as", conn->backend->config.user);
        result =
            authenticate(&conn->backend->config, conn->http, deadline, conn->auth_token, error);
        http2_set_context(conn->http, context.action, context.name);
        if (result == OP_OK) result = call_once(conn, path, packed, size, deadline, &reply, error);
    }

    free(packed);
    if (result != OP_OK) return result;
    if (ret_status) *ret_status = reply.status;
    if (reply.status == GRPC_OK) {
        *ret = reply;
        return OP_OK;
    }

    free(reply.body);
    result = map_error(&conn->backend->config, conn->http, &reply, error);

    /* The member may be partitioned from the cluster. */
    if (result == OP_INDETERMINATE || reply.status == GRPC_UNAVAILABLE)
        etcd_skip_endpoint(conn->backend, conn->endpoint);
    return result;
}

void etcd_record_revision(struct backend *backend, int64_t revision) {
    long long known = atomic_load(&backend->revision);
    while (known < revision && !atomic_compare_exchange_weak(&backend->revision, &known, revision))
        continue;
}

enum op_result etcd_out_of_memory(pawl_error *error) {
    error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return OP_FAILED;
}

enum op_result etcd_protocol_error(const struct backend_conn *conn, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, http2_node(conn->http),
              "%s: the server sent an unexpected reply", http2_error_prefix(conn->http));
    return OP_INDETERMINATE;
}
