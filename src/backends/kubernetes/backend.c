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
#include "backends/kubernetes/lease.h"
#include "backends/kubernetes/observer.h"
#include "base/token.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_WATCH_S 61 /* the duration for a ttl of a minute */
#define MAX_POLL_MS 500
#define MAX_CONFLICTS 8 /* in one operation */

struct blocking_config {
    struct kube_settings settings;
    struct kube_observer observer;
};

struct blocking_session {
    struct kube_api api;
    struct kube_observer *observer;
    /* The current operation. */
    char name[KUBE_NAME_SIZE];
    struct kube_lease lease; /* as last read; owns its object */
    int64_t read_sent_ns;
};

/* --- lifetime --- */

static enum op_result open_config(const struct url *url, struct blocking_config **ret,
                                  pawl_error *error) {
    struct blocking_config *config = calloc(1, sizeof *config);
    if (!config) return kube_out_of_memory(error);

    if (kube_parse_url(url, &config->settings, error) != OP_OK) {
        free(config);
        return OP_FAILED;
    }
    config->observer.mutex = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    *ret = config;
    return OP_OK;
}

static void close_config(struct blocking_config *config) {
    free(config);
}

static enum op_result open_session(struct blocking_config *config, struct deadline deadline,
                                   struct blocking_session **ret, pawl_error *error) {
    struct blocking_session *session = calloc(1, sizeof *session);
    if (!session) return kube_out_of_memory(error);

    if (kube_connect(&config->settings, deadline, &session->api, error) != OP_OK) {
        free(session);
        return OP_FAILED;
    }
    session->observer = &config->observer;
    *ret = session;
    return OP_OK;
}

static void close_session(struct blocking_session *session, enum close_mode mode) {
    kube_disconnect(&session->api, mode);
    /* The fork may have interrupted another thread while it changed the object. */
    if (mode != CLOSE_FORKED) json_decref(session->lease.object);
    free(session);
}

/* --- reading and writing --- */

/* Returns OP_REJECTED if the Lease does not exist. */
static enum op_result read_lease(struct blocking_session *session, const char *lock_name,
                                 struct deadline deadline, pawl_error *error) {
    json_t *object = NULL;
    kube_lease_name(lock_name, session->name);
    session->read_sent_ns = clock_now_ns();

    enum op_result result = kube_get(&session->api, session->name, deadline, &object, error);
    json_decref(session->lease.object);
    kube_lease_decode(object, &session->lease);
    return result;
}

/* Returns OP_REJECTED if the Lease has changed since it was read. */
static enum op_result write_lease(struct blocking_session *session, int64_t duration_s,
                                  bool is_ending, struct deadline deadline, pawl_error *error) {
    if (!kube_lease_set_duration(&session->lease, duration_s, is_ending, session->api.date_s))
        return kube_out_of_memory(error);
    return kube_put(&session->api, session->name, session->lease.object, deadline, error);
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

static enum op_result extend(struct blocking_session *session, int64_t ttl_ms, bool may_shorten,
                             struct deadline deadline, pawl_error *error) {
    int64_t least_s = may_shorten ? 0 : remaining_s(&session->lease, session->api.date_s);
    return write_lease(session, max_i64(duration_for(ttl_ms), least_s), may_shorten, deadline,
                       error);
}

/* --- acquiring --- */

static enum op_result read_or_create(struct blocking_session *session, const char *lock_name,
                                     struct deadline deadline, pawl_error *error) {
    enum op_result result = read_lease(session, lock_name, deadline, error);
    if (result != OP_REJECTED) return result;

    json_t *object = kube_lease_new(session->name);
    if (!object) return kube_out_of_memory(error);
    result = kube_put(&session->api, session->name, object, deadline, error);
    json_decref(object);

    /* A free Lease grants nothing, so it does not matter whether a failed write has arrived. */
    if (result != OP_OK && result != OP_REJECTED) return OP_FAILED;
    return read_lease(session, lock_name, deadline, error);
}

/* Returns whether the Lease that was just read may be taken. Otherwise fills `busy`. */
static bool is_available(struct blocking_session *session, struct lock_busy_info *busy) {
    const struct kube_lease *lease = &session->lease;
    int64_t now_s = session->api.date_s;
    bool is_held = *lease->owner;
    bool is_long = lease->duration_s > MAX_WATCH_S;
    bool looks_expired = remaining_s(lease, now_s) <= 0;

    if (is_held && !lease->is_foreign && (is_long || lease->is_ending) && looks_expired)
        is_held = false;
    if (!is_held && lease->last_token) return true;

    /* Times in the future say nothing about the holder. */
    bool is_doubtful = !is_held || (!is_long && (looks_expired || lease->renewed_s > now_s + 1));
    int64_t watch_ns = (is_held ? max_i64(lease->duration_s, 1) : 1) * NS_PER_S;
    struct kube_observation seen = kube_observe(session->observer, session->name, lease->object,
                                                session->read_sent_ns, is_doubtful);
    int64_t missing_ns = seen.unchanged_since_ns + watch_ns - session->read_sent_ns;
    if (missing_ns <= 0) return true;

    /* The API server is shared, so poll less often the longer the holder has had the lock. */
    int64_t poll_ms = max_i64(busy->retry_after_ms, (now_s - lease->acquired_s) * 100);
    busy->retry_after_ms = min_i64(min_i64(poll_ms, MAX_POLL_MS), missing_ns / NS_PER_MS + 1);

    bool was_renewed = is_held && seen.changed_after_ns + watch_ns > session->read_sent_ns;
    busy->undecided = is_doubtful && !was_renewed;
    strcpy(busy->holder, is_held ? lease->holder_info : "");
    return false;
}

static enum op_result take(struct blocking_session *session, struct lease_record *record,
                           struct deadline deadline, pawl_error *error) {
    struct token_state counter = {.last = session->lease.last_token};
    record->token = token_grant(&counter, session->api.date_s * 1000000);
    if (!record->token) {
        error_set(error, PAWL_EUNSAFE, NULL,
                  "the Lease '%s' has no tokens left; check its annotation pawl/token and the API "
                  "server's clock",
                  session->name);
        return OP_FAILED;
    }

    if (!kube_lease_set_holder(&session->lease, record, session->api.date_s))
        return kube_out_of_memory(error);
    kube_forget(session->observer, session->name);
    return write_lease(session, duration_for(record->ttl_ms), false, deadline, error);
}

static enum op_result acquire(struct blocking_session *session, struct lease_record *record,
                              struct lock_busy_info *busy, struct deadline deadline,
                              pawl_error *error) {
    for (int conflicts = 0; conflicts < MAX_CONFLICTS; conflicts++) {
        enum op_result result = read_or_create(session, record->name, deadline, error);
        if (result == OP_REJECTED) continue;
        if (result != OP_OK) return result;

        if (strcmp(session->lease.owner, record->owner) == 0 && session->lease.last_token) {
            record->token = session->lease.last_token;
            result = extend(session, record->ttl_ms, false, deadline, error);
        } else if (is_available(session, busy)) {
            result = take(session, record, deadline, error);
        } else {
            return OP_REJECTED;
        }
        if (result != OP_REJECTED) return result;
    }

    /* Rivals have taken and released the lock between each read and write. */
    return OP_REJECTED;
}

/* --- the other operations --- */

static enum op_result fail_conflicts(struct blocking_session *session, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, NULL,
              "cannot write the Lease '%s': another program keeps changing it", session->name);
    return OP_FAILED;
}

static enum op_result renew(struct blocking_session *session, struct lease_record *record,
                            bool may_shorten, struct deadline deadline, pawl_error *error) {
    for (int conflicts = 0; conflicts < MAX_CONFLICTS; conflicts++) {
        enum op_result result = read_lease(session, record->name, deadline, error);
        if (result != OP_OK) return result;
        if (!is_held_by(&session->lease, record)) return OP_REJECTED;

        result = extend(session, record->ttl_ms, may_shorten, deadline, error);
        if (result != OP_REJECTED) return result;
    }
    return fail_conflicts(session, error);
}

static enum op_result release(struct blocking_session *session, const struct lease_record *record,
                              const struct lease_record *successor, struct deadline deadline,
                              pawl_error *error) {
    struct kube_lease *lease = &session->lease;

    for (int conflicts = 0; conflicts < MAX_CONFLICTS; conflicts++) {
        enum op_result result = read_lease(session, record->name, deadline, error);
        if (result != OP_OK) return result;

        /* A cancellation also rewrites a free Lease, so that a delayed acquire conflicts. */
        bool is_held = is_held_by(lease, record);
        if (!is_held && (*lease->owner || record->token || successor)) return OP_REJECTED;

        int64_t now_s = session->api.date_s;
        int64_t duration_s = 1;
        if (successor)
            duration_s = lease->is_foreign ? lease->duration_s + 1 : remaining_s(lease, now_s);
        if (!(successor ? kube_lease_set_holder(lease, successor, now_s)
                        : kube_lease_clear_holder(lease)))
            return kube_out_of_memory(error);

        result = write_lease(session, max_i64(duration_s, 1), false, deadline, error);
        if (result != OP_REJECTED) return result == OP_OK && !is_held ? OP_REJECTED : result;
    }
    return fail_conflicts(session, error);
}

static void report_if_held(const struct kube_lease *lease, const char *name, int64_t now_s,
                           lease_record_fn *callback, void *data) {
    int64_t left_s = remaining_s(lease, now_s);
    bool blocks_tries = lease->is_foreign && lease->duration_s > MAX_WATCH_S;
    if (!*lease->owner || (left_s <= 0 && !blocks_tries)) return;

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
    json_t *reply = NULL;
    enum op_result result = is_prefix ? kube_get(&session->api, "", deadline, &reply, error)
                                      : read_lease(session, name, deadline, error);
    if (result != OP_OK) return result == OP_REJECTED ? OP_OK : result;
    if (!is_prefix) report_if_held(&session->lease, name, session->api.date_s, callback, data);

    json_t *items = json_object_get(reply, "items");
    for (size_t i = 0; i < json_array_size(items); i++) {
        struct kube_lease lease;
        kube_lease_decode(json_array_get(items, i), &lease);
        if (strncmp(lease.name, name, strlen(name)) == 0)
            report_if_held(&lease, lease.name, session->api.date_s, callback, data);
    }
    json_decref(reply);
    return OP_OK;
}

static const struct blocking_ops ops = {
    .open = open_config,
    .close = close_config,
    .connect = open_session,
    .disconnect = close_session,
    .acquire = acquire,
    .renew = renew,
    .release = release,
    .list = list,
};

BLOCKING_BACKEND_DEFINE(kubernetes_backend, "kubernetes", ops, 1000, .doctor = NULL);
