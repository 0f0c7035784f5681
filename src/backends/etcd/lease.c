#include "backends/etcd/lease.h"
#include "backends/etcd/fixed.h"
#include "backends/etcd/txn.h"
#include "os/clock.h"
#include "os/random.h"
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define TTL_MAX_S INT64_C(1000000000) /* Prevents overflow in deadline arithmetic. */

const struct etcd_method etcd_lease_keep_alive = {
    "/etcdserverpb.Lease/LeaseKeepAlive", &pb__lease_keep_alive_response__descriptor, GRPC_OK};

static int64_t ttl_to_ms(int64_t ttl_s) {
    return 1000 * (ttl_s < TTL_MAX_S ? ttl_s : TTL_MAX_S);
}

static int64_t lease_id(const struct backend_lease *lease) {
    return *(const int64_t *)lease->priv;
}

static void send_keep_alive(struct etcd_task *task, const struct backend_lease *lease,
                            etcd_reply_fn *on_reply) {
    Pb__LeaseKeepAliveRequest request = PB__LEASE_KEEP_ALIVE_REQUEST__INIT;
    request.id = lease_id(lease);
    etcd_task_send(task, &etcd_lease_keep_alive, &request.base, on_reply);
}

/* --- the keys of a lease --- */

struct listed_key {
    const char *name;
    bool claimed;
};

struct lease_keys {
    size_t n;
    size_t next_to_sweep;
    struct listed_key keys[]; /* sorted, and followed by their names */
};

static int compare_keys(const void *a, const void *b) {
    return strcmp(((const struct listed_key *)a)->name, ((const struct listed_key *)b)->name);
}

/* Other programs can attach keys to the lease, and a sweep must not delete those. A key counts as
 * pawl's only if its name contains the lease's ID. */
static bool is_lock_key(ProtobufCBinaryData key, const char *id) {
    return key.len > 0 && memmem(key.data, key.len, id, strlen(id)) &&
           !memchr(key.data, 0, key.len);
}

/* Returns NULL if memory is exhausted. */
static struct lease_keys *copy_lock_keys(const Pb__LeaseTimeToLiveResponse *response,
                                         int64_t lease) {
    size_t size = sizeof(struct lease_keys) + response->n_keys * sizeof(struct listed_key);
    for (size_t i = 0; i < response->n_keys; i++)
        size += response->keys[i].len + 1;

    struct lease_keys *listing = calloc(1, size);
    if (!listing) return NULL;

    char id[sizeof "7fffffffffffffff-"];
    snprintf(id, sizeof id, "%" PRIx64 "-", (uint64_t)lease);
    char *name = (char *)&listing->keys[response->n_keys];
    for (size_t i = 0; i < response->n_keys; i++) {
        ProtobufCBinaryData key = response->keys[i];
        if (!is_lock_key(key, id)) continue;

        listing->keys[listing->n++].name = memcpy(name, key.data, key.len);
        name += key.len + 1;
    }

    qsort(listing->keys, listing->n, sizeof *listing->keys, compare_keys);
    return listing;
}

/* A lease that has ended since the keepalive needs no special case. Its list is empty, so the core
 * makes its holders verify their locks. */
static void on_keys_listed(struct etcd_task *task, const void *reply) {
    struct lease_renewal *renewal = task->call->renewals;
    renewal->keys = copy_lock_keys(reply, lease_id(renewal->lease));
    if (!renewal->keys) {
        etcd_task_finish(task, etcd_out_of_memory(task->error));
        return;
    }

    renewal->n_keys = renewal->keys->n;
    etcd_task_finish(task, OP_OK);
}

static void list_keys(struct etcd_task *task) {
    static const struct etcd_method method = {"/etcdserverpb.Lease/LeaseTimeToLive",
                                              &pb__lease_time_to_live_response__descriptor,
                                              GRPC_OK};
    Pb__LeaseTimeToLiveRequest request = PB__LEASE_TIME_TO_LIVE_REQUEST__INIT;
    request.id = lease_id(task->call->renewals->lease);
    request.keys = true;
    etcd_task_send(task, &method, &request.base, on_keys_listed);
}

static bool claim_key(struct backend *backend, struct lease_keys *listing,
                      const struct lock_request *request) {
    struct lock_keys keys;
    lock_keys_for_request(backend, request, &keys);

    struct listed_key *key = bsearch(&(struct listed_key){.name = keys.own}, listing->keys,
                                     listing->n, sizeof *listing->keys, compare_keys);
    if (key) key->claimed = true;
    return key != NULL;
}

static void on_swept(struct etcd_task *task, const void *reply) {
    if (txn_check_reply(task, reply)) etcd_task_finish(task, OP_OK);
}

static void sweep(struct backend_conn *conn, struct call *call) {
    struct lease_keys *listing = call->renewals->keys;
    const struct listed_key *key;
    do {
        assert(listing->next_to_sweep < listing->n);
        key = &listing->keys[listing->next_to_sweep++];
    } while (key->claimed);

    /* A held key may have moved to a fixed lease since it was listed. The key is therefore deleted
     * only if it is still attached to this lease. */
    struct txn txn;
    txn_init(&txn);
    txn_if_attached_to(&txn, text_bytes(key->name), lease_id(call->renewals->lease));
    txn_delete(&txn, text_bytes(key->name));
    txn_send(etcd_task_for_call(conn, call, "delete an abandoned key", NULL), &txn, on_swept);
}

/* --- renewal --- */

static void on_renewed(struct etcd_task *task, const void *reply) {
    const Pb__LeaseKeepAliveResponse *response = reply;
    struct lease_renewal *renewal = task->call->renewals;
    renewal->result = response->ttl > 0 ? OP_OK : OP_REJECTED;
    if (response->ttl > 0) renewal->remaining_ms = ttl_to_ms(response->ttl);

    if (renewal->result == OP_OK && renewal->list_keys)
        list_keys(task);
    else
        etcd_task_finish(task, OP_OK);
}

static void on_renewal_finished(struct etcd_task *task) {
    atomic_store(&task->conn->backend->endpoints[task->conn->endpoint].renewal_sent_ns, 0);
}

static void renew_lease(struct backend_conn *conn, struct call *call) {
    assert(call->n_renewals == 1);
    if (call->renewals->lease->grant) {
        etcd_fixed_replace_lease(conn, call);
        return;
    }

    struct etcd_task *task = etcd_task_for_call(conn, call, "renew the lease", NULL);

    /* The core repeats a slow renewal on another connection, and uses the first reply. Giving this
     * request up could only lose that reply. */
    task->no_failover = true;
    task->on_finish = on_renewal_finished;
    atomic_store(&conn->backend->endpoints[conn->endpoint].renewal_address, conn->address.id);
    atomic_store(&conn->backend->endpoints[conn->endpoint].renewal_sent_ns, clock_now_ns());
    send_keep_alive(task, call->renewals->lease, on_renewed);
}

/* --- creation and revocation --- */

static void finish_creation(struct etcd_task *task, int64_t ttl_s) {
    struct call *call = task->call;
    const char *node = http2_node(task->conn->http);
    int64_t requested_ms = call->lease->ttl_ms;
    call->remaining_ms = ttl_to_ms(ttl_s);

    /* etcd raises the TTL to at least 1.5 election timeouts. A difference below one second comes
     * from rounding. */
    if (call->remaining_ms >= requested_ms + 1000)
        snprintf(call->warning, sizeof call->warning,
                 "%s: the TTL was raised to the server's minimum of %" PRId64 " s", node, ttl_s);
    else if (requested_ms < RECOMMENDED_TTL_MS)
        snprintf(call->warning, sizeof call->warning,
                 "%s: a TTL of %" PRId64
                 " ms may expire during a leader election, which takes 2 to 3 s; use %d s or more",
                 node, requested_ms, RECOMMENDED_TTL_MS / 1000);
    etcd_task_finish(task, OP_OK);
}

static void on_existing_lease_renewed(struct etcd_task *task, const void *reply) {
    const Pb__LeaseKeepAliveResponse *response = reply;
    atomic_store(&task->conn->backend->can_renew, true);
    if (response->ttl > 0)
        finish_creation(task, response->ttl);
    else
        etcd_task_fail(task, OP_INDETERMINATE, PAWL_EUNREACHABLE,
                       "it expired before the server confirmed it");
}

/* A grpc-proxy can create a lease, but not renew it. The client's first lease is therefore renewed
 * before a lock depends on it. */
static void on_created(struct etcd_task *task, const void *reply) {
    const Pb__LeaseGrantResponse *response = reply;
    const struct backend_lease *lease = task->call->lease;
    if (!response) /* An earlier attempt has created the lease. */
        send_keep_alive(task, lease, on_existing_lease_renewed);
    else if (response->id != lease_id(lease) || response->ttl <= 0)
        etcd_task_protocol_error(task);
    else if (!atomic_load(&task->conn->backend->can_renew))
        send_keep_alive(task, lease, on_existing_lease_renewed);
    else
        finish_creation(task, response->ttl);
}

/* The client chooses the ID, so that a retry does not create a second lease. */
static int64_t *new_lease_id(void) {
    int64_t *id = calloc(1, sizeof *id);
    while (id && *id == 0) {
        random_bytes(id, sizeof *id);
        *id &= INT64_MAX;
    }
    return id;
}

static void create_lease(struct backend_conn *conn, struct call *call) {
    struct etcd_task *task = etcd_task_for_call(conn, call, "create a lease", NULL);
    if (!call->lease->priv) call->lease->priv = new_lease_id();
    if (!call->lease->priv) {
        etcd_task_finish(task, etcd_out_of_memory(task->error));
        return;
    }

    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    request.id = lease_id(call->lease);
    request.ttl = (call->lease->ttl_ms + 999) / 1000;
    etcd_task_send(task, &etcd_lease_grant, &request.base, on_created);
}

static void revoke_lease(struct backend_conn *conn, struct call *call) {
    struct etcd_task *task = etcd_task_for_call(conn, call, "revoke the lease", NULL);
    etcd_revoke_and_finish(task, call->lease->priv ? lease_id(call->lease) : NO_LEASE);
}

static void free_lease(struct backend_lease *lease) {
    free(lease->priv);
    lease->priv = NULL;
}

const struct lease_ops etcd_lease_ops = {
    .renew = renew_lease,
    .create = create_lease,
    .revoke = revoke_lease,
    .claim_key = claim_key,
    .sweep = sweep,
    .free = free_lease,
};

static void on_ttl_read(struct etcd_task *task, const void *reply) {
    const Pb__LeaseTimeToLiveResponse *response = reply;
    struct etcd_lease_ttl *lease = task->item;

    /* A lease that no longer exists has the TTL -1 too, but no granted TTL. */
    if (response && response->ttl >= 0)
        lease->remaining_ms = ttl_to_ms(response->ttl);
    else if (response && response->granted_ttl > 0)
        lease->overdue_ms = ttl_to_ms(-max_i64(response->ttl, -TTL_MAX_S));
    etcd_task_finish(task, OP_OK);
}

void etcd_lease_read_ttl(struct etcd_task *task) {
    static const struct etcd_method method = {"/etcdserverpb.Lease/LeaseTimeToLive",
                                              &pb__lease_time_to_live_response__descriptor,
                                              GRPC_DENIED};
    const struct etcd_lease_ttl *lease = task->item;
    Pb__LeaseTimeToLiveRequest request = PB__LEASE_TIME_TO_LIVE_REQUEST__INIT;
    request.id = lease->id;
    etcd_task_send(task, &method, &request.base, on_ttl_read);
}
