#include "backends/etcd/errors.h"
#include <stdio.h>
#include <string.h>

enum op_result etcd_map_error(const struct etcd_config *config, struct http2 *http,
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
        if (strstr(text, "space")) {
            /* etcd can apply the write that exceeds the quota, and still report this error. */
            result = OP_INDETERMINATE;
            advice = "; held locks can still be renewed and released; to allow new locks, compact, "
                     "defragment and run 'etcdctl alarm disarm'";
        }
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
    case GRPC_OUT_OF_RANGE:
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

/* A login is needed if the token is missing or expired, or if users or roles have changed. Without
 * a token, etcd may use the identity in the client certificate and deny the request. */
bool etcd_needs_login(const struct grpc_reply *reply, bool sent_token) {
    return reply->status == GRPC_UNAUTHENTICATED || (reply->status == GRPC_DENIED && !sent_token) ||
           (reply->status == GRPC_INVALID &&
            (strstr(reply->message, "revision of auth store is old") ||
             strstr(reply->message, "user name is empty")));
}

enum op_result etcd_out_of_memory(pawl_error *error) {
    error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return OP_FAILED;
}

enum op_result etcd_protocol_error(struct http2 *http, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, http2_node(http), "%s: the server sent an unexpected reply",
              http2_error_prefix(http));
    return OP_INDETERMINATE;
}
