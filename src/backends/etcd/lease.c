/* lease.c: the client's lease, on which all its keys of one ttl hang. Its id is chosen here, so
 * that a repeated request meets what an earlier one made. */
#include "backends/etcd/etcd.h"
#include "os/random.h"
#include <inttypes.h>
#include <stdlib.h>

#define TTL_ADVISED_MS 5000
#define TTL_MOST_S INT64_C(1000000000) /* more would overflow somewhere */

static int64_t in_ms(int64_t ttl_s) {
    return 1000 * (ttl_s < TTL_MOST_S ? ttl_s : TTL_MOST_S);
}

static enum op_result keep_alive(struct backend_conn *s, int64_t id, struct deadline deadline,
                                 int64_t *ret_remaining_ms, pawl_error *error) {
    Pb__LeaseKeepAliveRequest request = PB__LEASE_KEEP_ALIVE_REQUEST__INIT;
    struct grpc_reply reply;
    request.id = id;
    enum op_result result =
        call(s, "/etcdserverpb.Lease/LeaseKeepAlive", &request.base, deadline, &reply, NULL, error);
    if (result != OP_OK) return OP_INDETERMINATE;
    Pb__LeaseKeepAliveResponse *answer =
        pb__lease_keep_alive_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!answer) return protocol_error(s, error);
    int64_t ttl = answer->ttl;
    pb__lease_keep_alive_response__free_unpacked(answer, NULL);
    if (ttl <= 0) return OP_REJECTED; /* an unknown lease is not an error there */
    *ret_remaining_ms = in_ms(ttl);
    return OP_OK;
}

enum op_result lease_left(struct backend_conn *s, int64_t id, struct deadline deadline,
                          int64_t *ret_remaining_ms, pawl_error *error) {
    Pb__LeaseTimeToLiveRequest request = PB__LEASE_TIME_TO_LIVE_REQUEST__INIT;
    struct grpc_reply reply;
    request.id = id;
    enum op_result result = call(s, "/etcdserverpb.Lease/LeaseTimeToLive", &request.base, deadline,
                                 &reply, NULL, error);
    if (result != OP_OK) return result;
    Pb__LeaseTimeToLiveResponse *answer =
        pb__lease_time_to_live_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!answer) return protocol_error(s, error);
    *ret_remaining_ms = answer->ttl < 0 ? -1 : in_ms(answer->ttl);
    pb__lease_time_to_live_response__free_unpacked(answer, NULL);
    return OP_OK;
}

/* What its user should know: error's text without a code. */
static void warning(const struct backend_conn *s, int64_t asked_ms, int64_t granted_ms,
                    pawl_error *error) {
    const char *node = http2_node(s->h);
    if (granted_ms >= asked_ms + 1000) /* less is rounding: etcd counts seconds */
        error_set(error, PAWL_OK, node,
                  "%s: keeps leases for %" PRId64 " s at the least, so the ttl is that", node,
                  granted_ms / 1000);
    else if (asked_ms < TTL_ADVISED_MS)
        error_set(error, PAWL_OK, node,
                  "%s: a ttl of %" PRId64
                  " ms may not outlast a change of the cluster's leader, which takes 2 to 3 s; "
                  "%d s or more is advised",
                  node, asked_ms, TTL_ADVISED_MS / 1000);
}

enum op_result lease_ensure_created(struct backend_conn *s, struct backend_lease *lease,
                                    struct deadline deadline, int64_t *ret_remaining_ms,
                                    pawl_error *error) {
    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    struct grpc_reply reply;
    int status = GRPC_OK;
    int64_t *id = lease->priv;
    http2_set_context(s->h, "asking for a lease", NULL);
    if (!id) {
        if (!(id = malloc(sizeof *id))) {
            error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
            return OP_FAILED;
        }
        /* chosen here, so that a repeat meets what it made before */
        do
            random_bytes(id, sizeof *id), *id &= INT64_MAX;
        while (*id == 0);
        lease->priv = id;
    }
    request.id = *id;
    request.ttl = (lease->ttl_ms + 999) / 1000;
    enum op_result result =
        call(s, "/etcdserverpb.Lease/LeaseGrant", &request.base, deadline, &reply, &status, error);
    if (result != OP_OK && status == GRPC_PRECONDITION)
        return keep_alive(s, *id, deadline, ret_remaining_ms, error); /* it exists */
    if (result != OP_OK) return result;
    Pb__LeaseGrantResponse *answer = pb__lease_grant_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!answer || answer->id != *id || answer->ttl <= 0) {
        pb__lease_grant_response__free_unpacked(answer, NULL);
        return protocol_error(s, error);
    }
    /* may be more than was asked for: the least is 1.5 election timeouts */
    *ret_remaining_ms = in_ms(answer->ttl);
    warning(s, lease->ttl_ms, *ret_remaining_ms, error);
    pb__lease_grant_response__free_unpacked(answer, NULL);
    return OP_OK;
}

enum op_result lease_end(struct backend_conn *s, struct backend_lease *lease,
                         struct deadline deadline, pawl_error *error) {
    Pb__LeaseRevokeRequest request = PB__LEASE_REVOKE_REQUEST__INIT;
    struct grpc_reply reply;
    int status = GRPC_OK;
    if (!lease->priv) return OP_OK;
    http2_set_context(s->h, "ending the lease", NULL);
    request.id = *(int64_t *)lease->priv;
    enum op_result result =
        call(s, "/etcdserverpb.Lease/LeaseRevoke", &request.base, deadline, &reply, &status, error);
    if (result == OP_OK) free(reply.body);
    return status == GRPC_NOT_FOUND ? OP_OK : result;
}

/* Bits 8 to 47 of a lease ID that etcd chooses hold the member's start time in milliseconds, plus
 * one for every 256 requests since. The lease has no keys and expires by itself. */
enum op_result lease_member_start(struct backend_conn *s, int64_t near_us, struct deadline deadline,
                                  int64_t *ret_us, pawl_error *error) {
    const int64_t period_ms = INT64_C(1) << 40;
    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    struct grpc_reply reply;

    request.ttl = 1;
    enum op_result result =
        call(s, "/etcdserverpb.Lease/LeaseGrant", &request.base, deadline, &reply, NULL, error);
    if (result != OP_OK) return result;
    Pb__LeaseGrantResponse *lease = pb__lease_grant_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!lease) return protocol_error(s, error);

    int64_t earliest_ms = near_us / 1000 - period_ms / 2;
    *ret_us = (earliest_ms + (((lease->id >> 8) - earliest_ms) & (period_ms - 1))) * 1000;
    pb__lease_grant_response__free_unpacked(lease, NULL);
    return OP_OK;
}

void lease_free(struct backend_lease *lease) {
    free(lease->priv);
    lease->priv = NULL;
}

enum op_result lease_renew(struct backend_conn *s, struct backend_lease *const leases[], int n,
                           struct deadline deadline, enum op_result ret[],
                           int64_t ret_remaining_ms[], pawl_error *error) {
    http2_set_context(s->h, "renewing the lease", NULL);
    for (int i = 0; i < n; i++) {
        ret[i] = keep_alive(s, *(int64_t *)leases[i]->priv, deadline, &ret_remaining_ms[i], error);
        if (ret[i] == OP_INDETERMINATE) return OP_INDETERMINATE;
    }
    return OP_OK;
}
