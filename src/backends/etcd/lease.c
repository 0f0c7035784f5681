/* Leases. All keys of a client that have the same TTL share one lease. */
#include "backends/etcd/etcd.h"
#include "os/random.h"
#include <inttypes.h>
#include <stdlib.h>

#define TTL_MAX_S INT64_C(1000000000) /* Prevents overflow in deadline arithmetic. */

static int64_t ttl_to_ms(int64_t ttl_s) {
    return 1000 * (ttl_s < TTL_MAX_S ? ttl_s : TTL_MAX_S);
}

static enum op_result keep_alive(struct backend_conn *conn, int64_t id, struct deadline deadline,
                                 int64_t *ret_remaining_ms, pawl_error *error) {
    Pb__LeaseKeepAliveRequest request = PB__LEASE_KEEP_ALIVE_REQUEST__INIT;
    struct grpc_reply reply;

    request.id = id;
    enum op_result result = etcd_call(conn, "/etcdserverpb.Lease/LeaseKeepAlive", &request.base,
                                      deadline, &reply, NULL, error);
    if (result != OP_OK) return OP_INDETERMINATE;

    Pb__LeaseKeepAliveResponse *response =
        pb__lease_keep_alive_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!response) return etcd_protocol_error(conn, error);

    int64_t ttl = response->ttl;
    pb__lease_keep_alive_response__free_unpacked(response, NULL);
    if (ttl <= 0) return OP_REJECTED; /* etcd reports a missing lease this way. */

    *ret_remaining_ms = ttl_to_ms(ttl);
    return OP_OK;
}

enum op_result lease_read_ttl(struct backend_conn *conn, int64_t id, struct deadline deadline,
                              int64_t *ret_remaining_ms, pawl_error *error) {
    Pb__LeaseTimeToLiveRequest request = PB__LEASE_TIME_TO_LIVE_REQUEST__INIT;
    struct grpc_reply reply;

    request.id = id;
    enum op_result result = etcd_call(conn, "/etcdserverpb.Lease/LeaseTimeToLive", &request.base,
                                      deadline, &reply, NULL, error);
    if (result != OP_OK) return result;

    Pb__LeaseTimeToLiveResponse *response =
        pb__lease_time_to_live_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!response) return etcd_protocol_error(conn, error);

    *ret_remaining_ms = response->ttl < 0 ? -1 : ttl_to_ms(response->ttl);
    pb__lease_time_to_live_response__free_unpacked(response, NULL);
    return OP_OK;
}

/* A warning is stored in `error` with the code PAWL_OK. */
static void warn_about_ttl(const struct backend_conn *conn, int64_t requested_ms,
                           int64_t granted_ms, pawl_error *error) {
    const char *node = http2_node(conn->http);
    /* A smaller difference comes from rounding up to whole seconds. */
    if (granted_ms >= requested_ms + 1000)
        error_set(error, PAWL_OK, node,
                  "%s: the TTL was raised to the server's minimum of %" PRId64 " s", node,
                  granted_ms / 1000);
    else if (requested_ms < RECOMMENDED_TTL_MS)
        error_set(error, PAWL_OK, node,
                  "%s: a TTL of %" PRId64
                  " ms may expire during a leader election, which takes 2 to 3 s; use %d s or more",
                  node, requested_ms, RECOMMENDED_TTL_MS / 1000);
}

enum op_result lease_ensure_created(struct backend_conn *conn, struct backend_lease *lease,
                                    struct deadline deadline, int64_t *ret_remaining_ms,
                                    pawl_error *error) {
    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    struct grpc_reply reply;
    int status = GRPC_OK;
    int64_t *id = lease->priv;

    http2_set_context(conn->http, "create a lease", NULL);
    if (!id) {
        if (!(id = malloc(sizeof *id))) return etcd_out_of_memory(error);
        /* The client chooses the ID, so that a retry does not create a second lease. */
        do {
            random_bytes(id, sizeof *id);
            *id &= INT64_MAX;
        } while (*id == 0);
        lease->priv = id;
    }

    request.id = *id;
    request.ttl = (lease->ttl_ms + 999) / 1000;
    enum op_result result = etcd_call(conn, "/etcdserverpb.Lease/LeaseGrant", &request.base,
                                      deadline, &reply, &status, error);

    /* This status means that an earlier attempt already created the lease. */
    if (result != OP_OK && status == GRPC_PRECONDITION)
        return keep_alive(conn, *id, deadline, ret_remaining_ms, error);
    if (result != OP_OK) return result;

    Pb__LeaseGrantResponse *response =
        pb__lease_grant_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!response || response->id != *id || response->ttl <= 0) {
        pb__lease_grant_response__free_unpacked(response, NULL);
        return etcd_protocol_error(conn, error);
    }

    /* etcd raises the TTL to at least 1.5 election timeouts. */
    *ret_remaining_ms = ttl_to_ms(response->ttl);
    warn_about_ttl(conn, lease->ttl_ms, *ret_remaining_ms, error);
    pb__lease_grant_response__free_unpacked(response, NULL);
    return OP_OK;
}

enum op_result lease_revoke(struct backend_conn *conn, struct backend_lease *lease,
                            struct deadline deadline, pawl_error *error) {
    Pb__LeaseRevokeRequest request = PB__LEASE_REVOKE_REQUEST__INIT;
    struct grpc_reply reply;
    int status = GRPC_OK;

    if (!lease->priv) return OP_OK;
    http2_set_context(conn->http, "revoke the lease", NULL);
    request.id = *(int64_t *)lease->priv;
    enum op_result result = etcd_call(conn, "/etcdserverpb.Lease/LeaseRevoke", &request.base,
                                      deadline, &reply, &status, error);
    if (result == OP_OK) free(reply.body);
    return status == GRPC_NOT_FOUND ? OP_OK : result;
}

/* Bits 8 to 47 of a lease ID that etcd chooses hold the member's start time in milliseconds, plus
 * one for every 256 requests since. The lease has no keys and expires by itself. */
enum op_result lease_read_member_start(struct backend_conn *conn, int64_t near_us,
                                       struct deadline deadline, int64_t *ret_us,
                                       pawl_error *error) {
    const int64_t period_ms = INT64_C(1) << 40;
    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    struct grpc_reply reply;

    request.ttl = 1;
    enum op_result result = etcd_call(conn, "/etcdserverpb.Lease/LeaseGrant", &request.base,
                                      deadline, &reply, NULL, error);
    if (result != OP_OK) return result;
    Pb__LeaseGrantResponse *lease = pb__lease_grant_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!lease) return etcd_protocol_error(conn, error);

    int64_t earliest_ms = near_us / 1000 - period_ms / 2;
    *ret_us = (earliest_ms + (((lease->id >> 8) - earliest_ms) & (period_ms - 1))) * 1000;
    pb__lease_grant_response__free_unpacked(lease, NULL);
    return OP_OK;
}

void lease_free(struct backend_lease *lease) {
    free(lease->priv);
    lease->priv = NULL;
}

enum op_result lease_renew(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                           struct deadline deadline, enum op_result ret[],
                           int64_t ret_remaining_ms[], pawl_error *error) {
    http2_set_context(conn->http, "renew the lease", NULL);
    for (int i = 0; i < n; i++) {
        ret[i] =
            keep_alive(conn, *(int64_t *)leases[i]->priv, deadline, &ret_remaining_ms[i], error);
        if (ret[i] == OP_INDETERMINATE) return OP_INDETERMINATE;
    }
    return OP_OK;
}
