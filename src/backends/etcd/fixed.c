#include "backends/etcd/fixed.h"
#include "backends/etcd/notify.h"
#include "backends/etcd/txn.h"
#include "os/clock.h"

#include <assert.h>

const struct etcd_method etcd_lease_grant = {
    "/etcdserverpb.Lease/LeaseGrant", &pb__lease_grant_response__descriptor, GRPC_PRECONDITION};
static const struct etcd_method lease_revoke = {"/etcdserverpb.Lease/LeaseRevoke",
                                                &pb__empty__descriptor, GRPC_NOT_FOUND};

static void on_revoked(struct etcd_task *task, const void *reply) {
    (void)reply;
    etcd_task_finish(task, OP_OK);
}

void etcd_revoke(struct etcd_task *task, int64_t lease, etcd_reply_fn *on_reply) {
    Pb__LeaseRevokeRequest request = PB__LEASE_REVOKE_REQUEST__INIT;
    request.id = lease;

    if (lease == NO_LEASE)
        on_reply(task, NULL);
    else
        etcd_task_send(task, &lease_revoke, &request.base, on_reply);
}

void etcd_revoke_and_finish(struct etcd_task *task, int64_t lease) {
    etcd_revoke(task, lease, on_revoked);
}

static void on_moved(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    struct etcd_fixed_task *state = task->call->state;
    struct lease_renewal *renewal = task->call->renewals;
    struct queue_entry *entry = renewal->lease->grant->priv;
    const Pb__KeyValue *found = range_first(txn_range_at(response, 0));
    const Pb__KeyValue *blocker = response->succeeded ? found : NULL;
    const Pb__KeyValue *own = response->succeeded ? NULL : found;

    if (response->succeeded && !blocker) {
        task->had_effect = true;
        renewal->result = OP_OK;
        entry->moved_revision = response->header->revision;
        entry->own_lease = state->new_lease;
        etcd_revoke_and_finish(task, state->old_lease);
    } else if (own && own->create_revision == entry->revision &&
               own->mod_revision > state->expected_revision) {
        /* Another request has moved the key. Store the key's new revision and fail, so that the
         * core decides whether to repeat this request. */
        entry->moved_revision = own->mod_revision;
        etcd_task_fail(task, OP_FAILED, PAWL_EUNREACHABLE, "an earlier extension arrived late");
    } else {
        task->lock_unchanged = true;
        renewal->result = OP_REJECTED;
        etcd_revoke_and_finish(task, state->new_lease);
    }
}

static void move_key(struct etcd_task *task) {
    const struct etcd_fixed_task *state = task->call->state;
    const struct lock_request *request = task->call->renewals->lease->grant->request;
    const struct queue_entry *entry = task->call->renewals->lease->grant->priv;
    struct lock_keys keys;
    lock_keys_for_request(task->conn->backend, request, &keys);

    struct txn txn;
    txn_init(&txn);
    txn_if_modified_at(&txn, text_bytes(keys.own), state->expected_revision);
    /* A restore can bring back an older key, which then holds the lock. So read any blocker. */
    txn_get_blocker(&txn, TXN_THEN, &keys, entry->revision);
    assert(state->new_lease != NO_LEASE); /* the key would never expire */
    txn_put_holder(&txn, keys.own, request->holder_info, state->new_lease);
    txn_get(&txn, TXN_ELSE, keys.own);
    task->lock_unchanged = false;
    txn_send(task, &txn, on_moved);
}

static void on_created(struct etcd_task *task, const void *reply) {
    const Pb__LeaseGrantResponse *response = reply;
    struct etcd_fixed_task *state = task->call->state;
    struct lease_renewal *renewal = task->call->renewals;
    if (!response || response->id == NO_LEASE ||
        response->ttl < (renewal->lease->ttl_ms + 999) / 1000) {
        etcd_task_protocol_error(task);
        return;
    }

    state->new_lease = response->id;
    renewal->remaining_ms = renewal->lease->ttl_ms;
    move_key(task);
}

void etcd_fixed_replace_lease(struct backend_conn *conn, struct call *call) {
    const struct backend_lease *lease = call->renewals->lease;
    struct queue_entry *entry = lease->grant->priv;
    struct etcd_fixed_task *state = call->state;

    etcd_task_for_call(conn, call, "set the lease of", lease->grant->request->name);
    state->expected_revision = max_i64(entry->revision, entry->moved_revision);

    /* An extension that follows a delayed release could know the revision that the release has
     * written. It would then replace the lease of that release, so it is refused. */
    if (call->renewals->may_shorten) {
        entry->releasing = true;
        etcd_notify_cancel_watch(conn->backend, entry);
    } else if (entry->releasing) {
        etcd_task_fail(&state->task, OP_FAILED, PAWL_ELOST, "the lock has been released");
        return;
    }

    /* Read the lease to revoke now. When the reply arrives, own_lease may already be the lease of a
     * later request. */
    state->old_lease = entry->own_lease;

    /* Creating a lease does not change the lock, so an error in this step must be OP_FAILED. After
     * OP_INDETERMINATE, the core would attribute a missing key to its delayed release, and would
     * not report the loss. */
    state->task.lock_unchanged = true;

    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    request.ttl = (lease->ttl_ms + 999) / 1000;
    etcd_task_send(&state->task, &etcd_lease_grant, &request.base, on_created);
}
