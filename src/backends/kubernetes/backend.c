/* Locks on Kubernetes Leases. Each operation reads the Lease and replaces it if it is unchanged.
 *
 * The API server expires nothing. As in client-go, a contender takes over once it has seen a Lease
 * unchanged for that Lease's duration, on its own monotonic clock. The times in the Lease only tell
 * whether watching is worthwhile: if it looks expired, the result stays undecided until the holder
 * renews it or the duration has passed.
 *
 * Watching cannot work for a lease of hours, and a delayed release must end on time. pawl therefore
 * writes the API server's time, never the client's, and lets that clock end these two kinds.
 *
 * A token is at least the server's time, so tokens still rise after a Lease has been deleted or
 * restored. That time has whole seconds. A Lease without a token is therefore watched for a second,
 * which moves the clock past all tokens of an earlier Lease with that name. */
#include "backends/kubernetes/api.h"
#include "base/token.h"
#include "os/clock.h"
#include <string.h>

#define MAX_WATCH_S 61 /* the duration for a ttl of a minute */
#define MAX_POLL_MS 500
#define MAX_CONFLICTS 8 /* in one operation */

/* Below the core's timeout, so that the caller sees the server's reason. */
#define PATIENCE_MS 3000

/* --- reading and writing --- */

/* Returns OP_REJECTED if the Lease does not exist. */
static enum op_result read_lease(struct kube_op *op, const char *lock_name,
                                 struct kube_lease *ret) {
    kube_lease_name(lock_name, op->name);
    enum op_result result = kube_get(op);
    if (result == OP_OK) kube_lease_decode(op->object, ret);
    return result;
}

/* Keeps the holder if `holder` is NULL. Returns OP_REJECTED if the Lease has changed since it was
 * read. */
static enum op_result write_lease(struct kube_op *op, const struct lease_record *holder,
                                  int64_t duration_s, bool is_ending) {
    if ((holder && !kube_lease_set_holder(op->object, holder, op->date_s)) ||
        !kube_lease_set_duration(op->object, max_i64(duration_s, 1), is_ending, op->date_s))
        return blocking_out_of_memory(op->error);
    return kube_put(op);
}

static enum op_result write_free_lease(struct kube_op *op, const char *lock_name) {
    return write_lease(op, &(struct lease_record){.name = lock_name, .holder_info = ""}, 1, false);
}

/* The extra second covers the rounding of the server's time. client-go also needs it, because it
 * does not notice a second renewal within the same second. */
static int64_t duration_for(int64_t ttl_ms) {
    return (ttl_ms + 999) / 1000 + 1;
}

/* An estimate from the times in the Lease. It is not positive if the Lease looks expired. */
static int64_t remaining_s(const struct kube_lease *lease, int64_t now_s) {
    return min_i64(lease->renewed_s - now_s, 0) + lease->duration_s;
}

static bool is_held_by(const struct kube_lease *lease, const struct lease_record *record) {
    return strcmp(lease->owner, record->owner) == 0 &&
           (!record->token || record->token == lease->last_token);
}

static enum op_result extend(struct kube_op *op, const struct kube_lease *lease, int64_t ttl_ms,
                             bool may_shorten) {
    int64_t least_s = may_shorten ? 0 : remaining_s(lease, op->date_s);
    return write_lease(op, NULL, max_i64(duration_for(ttl_ms), least_s), may_shorten);
}

/* --- acquiring --- */

static enum op_result read_or_create(struct kube_op *op, const char *lock_name,
                                     struct kube_lease *ret) {
    enum op_result result = read_lease(op, lock_name, ret);
    if (result != OP_REJECTED) return result;

    json_decref(op->object);
    op->object = kube_lease_new(op->name);
    result = write_free_lease(op, lock_name);

    /* A free Lease grants nothing, so it does not matter whether a failed write has arrived. */
    return result == OP_OK || result == OP_REJECTED ? read_lease(op, lock_name, ret) : OP_FAILED;
}

/* Returns whether the Lease that was just read may be taken. Otherwise fills `busy`. */
static bool is_available(struct kube_op *op, const struct kube_lease *lease,
                         struct lock_busy_info *busy) {
    int64_t now_s = op->date_s;
    bool is_long = lease->duration_s > MAX_WATCH_S;
    bool looks_expired = remaining_s(lease, now_s) <= 0;
    bool ends_by_clock = lease->has_server_time && (is_long || lease->is_ending);
    bool is_held = *lease->owner && !(ends_by_clock && looks_expired);
    if (!is_held && lease->last_token) return true;

    int64_t watch_ns = (is_held ? max_i64(lease->duration_s, 1) : 1) * NS_PER_S;
    struct kube_observation seen =
        kube_observe(&op->session->config->observer, op->name, op->object, op->sent_ns);
    int64_t missing_ns = seen.unchanged_since_ns + watch_ns - op->sent_ns;
    if (missing_ns <= 0) return true;

    /* The API server is shared, so poll less often the longer the holder has had the lock. */
    int64_t poll_ms = max_i64(busy->retry_after_ms, (now_s - lease->acquired_s) * 100);
    busy->retry_after_ms = min_i64(min_i64(poll_ms, MAX_POLL_MS), missing_ns / NS_PER_MS + 1);

    /* Times in the future say nothing about the holder. */
    bool is_doubtful = looks_expired || (!is_long && lease->renewed_s > now_s + 1);
    bool was_renewed = seen.changed_after_ns + watch_ns > op->sent_ns;
    busy->undecided = !is_held || (is_doubtful && !was_renewed);
    strcpy(busy->holder, is_held ? lease->holder_info : "");
    return false;
}

static enum op_result take(struct kube_op *op, uint64_t last_token, struct lease_record *record) {
    record->token = token_grant(&(struct token_state){.last = last_token}, op->date_s * 1000000);
    if (record->token) return write_lease(op, record, duration_for(record->ttl_ms), false);

    error_set(op->error, PAWL_EUNSAFE, NULL,
              "the Lease '%s' has no tokens left; check its annotation pawl/token and the API "
              "server's clock",
              op->name);
    return OP_FAILED;
}

static enum op_result acquire(struct blocking_session *session, struct lease_record *record,
                              struct lock_busy_info *busy, struct deadline deadline,
                              pawl_error *error) {
    AUTO_KUBE_OP op = {session, deadline, error, .patience_ms = PATIENCE_MS};
    struct kube_lease lease;

    for (int conflicts = 0; conflicts < MAX_CONFLICTS; conflicts++) {
        enum op_result result = read_or_create(&op, record->name, &lease);
        if (result == OP_REJECTED) continue;
        if (result != OP_OK) return result;

        if (strcmp(lease.owner, record->owner) == 0 && lease.last_token) {
            record->token = lease.last_token;
            result = extend(&op, &lease, record->ttl_ms, false);
        } else if (is_available(&op, &lease, busy)) {
            result = take(&op, lease.last_token, record);
        } else {
            return OP_REJECTED;
        }
        if (result != OP_REJECTED) return result;
    }

    /* Rivals have taken and released the lock between each read and write. */
    return OP_REJECTED;
}

/* --- the other operations --- */

static enum op_result fail_conflicts(struct kube_op *op) {
    error_set(op->error, PAWL_EUNREACHABLE, NULL,
              "cannot write the Lease '%s': another program keeps changing it", op->name);
    return OP_FAILED;
}

/* A renewal never pauses, because only the core knows how much time the lock has left. */
static enum op_result renew(struct blocking_session *session, struct lease_record *record,
                            bool may_shorten, struct deadline deadline, pawl_error *error) {
    AUTO_KUBE_OP op = {session, deadline, error, .patience_ms = 0};
    struct kube_lease lease;

    for (int conflicts = 0; conflicts < MAX_CONFLICTS; conflicts++) {
        enum op_result result = read_lease(&op, record->name, &lease);
        if (result != OP_OK) return result;
        if (!is_held_by(&lease, record)) return OP_REJECTED;

        result = extend(&op, &lease, record->ttl_ms, may_shorten);
        if (result != OP_REJECTED) return result;
    }
    return fail_conflicts(&op);
}

static enum op_result release(struct blocking_session *session, const struct lease_record *record,
                              const struct lease_record *successor, struct deadline deadline,
                              pawl_error *error) {
    AUTO_KUBE_OP op = {session, deadline, error, .patience_ms = PATIENCE_MS};
    struct kube_lease lease;

    for (int conflicts = 0; conflicts < MAX_CONFLICTS; conflicts++) {
        enum op_result result = read_lease(&op, record->name, &lease);
        if (result != OP_OK) return result;

        /* A cancellation also rewrites a free Lease, so that a delayed acquire conflicts. */
        bool is_held = is_held_by(&lease, record);
        if (!is_held && (*lease.owner || record->token || successor)) return OP_REJECTED;

        int64_t left_s = lease.is_foreign ? lease.duration_s + 1 : remaining_s(&lease, op.date_s);
        result = successor ? write_lease(&op, successor, left_s, false)
                           : write_free_lease(&op, record->name);
        if (result != OP_REJECTED) return result == OP_OK && !is_held ? OP_REJECTED : result;
    }
    return fail_conflicts(&op);
}

static void report_if_held(const struct kube_lease *lease, const char *name, int64_t now_s,
                           lease_record_fn *callback, void *data) {
    int64_t left_s = remaining_s(lease, now_s);
    if (!*lease->owner || left_s <= 0) return;

    struct lease_record record = {
        .name = name,
        .holder_info = lease->holder_info,
        .token = lease->is_foreign ? 0 : lease->last_token,
        .ttl_ms = max_i64((left_s - 1) * 1000, 1),
    };
    strcpy(record.owner, lease->owner);
    callback(&record, data);
}

static enum op_result list(struct blocking_session *session, const char *name, bool is_prefix,
                           lease_record_fn *callback, void *data, struct deadline deadline,
                           pawl_error *error) {
    AUTO_KUBE_OP op = {session, deadline, error, .patience_ms = PATIENCE_MS};
    struct kube_lease lease;

    if (!is_prefix) {
        enum op_result result = read_lease(&op, name, &lease);
        if (result == OP_OK) report_if_held(&lease, name, op.date_s, callback, data);
        return result == OP_REJECTED ? OP_OK : result;
    }

    /* The waiters of a semaphore list often, so they must not fetch the whole namespace. */
    char group[KUBE_GROUP_SIZE];
    kube_lease_group(name, group);
    enum op_result result = kube_list(&op, *name ? group : "");

    const json_t *items = json_object_get(op.object, "items");
    for (size_t i = 0; i < json_array_size(items); i++) {
        kube_lease_decode(json_array_get(items, i), &lease);
        if (strncmp(lease.name, name, strlen(name)) == 0)
            report_if_held(&lease, lease.name, op.date_s, callback, data);
    }
    return result;
}

static const struct blocking_ops ops = {
    .open = kube_open,
    .close = kube_close,
    .connect = kube_connect,
    .disconnect = kube_disconnect,
    .acquire = acquire,
    .renew = renew,
    .release = release,
    .list = list,
};

BLOCKING_BACKEND_DEFINE(kubernetes_backend, "kubernetes", ops, 1000, .doctor = NULL);
