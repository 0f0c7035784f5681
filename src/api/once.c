/* Once per period. base/period.h has the model. A guard record on the lock's own service stores a
 * struct period_record as "START END NOW HOST\n". An empty record means that there is none.
 *
 * Periods follow the caller's clock. Cron starts a job just after a boundary by that clock, which
 * can be just before the boundary by the service's clock. */
#include "api/client.h"
#include "api/registry.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/password_pipe.h"
#include "base/period.h"
#include "base/sha256.h"
#include "core/group.h"
#include "core/report.h"
#include "guard/store.h"
#include "os/clock.h"
#include "os/random.h"
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define RETRY_INTERVAL_MS 100
#define RECORD_TEXT_SIZE 160

/* One check or commit. */
struct once {
    pawl_lock *lock;
    pawl_period period;
    struct period_record own; /* what a commit stores */
    bool commit;
    struct record_location location; /* the directory is "" if a server stores the record */
    char resource[GUARD_NAME_MAX + 1];
    bool done;
};

static int check_service(const struct service *service, pawl_error *error) {
    const struct guard_store_ops *ops;
    if (service->caps.no_tokens)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "running once per period needs tokens; remove token=off from the URL");
    if (service->ops->lock->locate_record) return PAWL_OK;
    if (registry_find_guard(service->url->scheme, &ops, NULL) == PAWL_OK) return PAWL_OK;

    return error_set(error, PAWL_EUNSUPPORTED, NULL,
                     "the %s backend cannot record completed periods; use file:, redis:, "
                     "postgresql:, mysql: or etcd:",
                     service->caps.scheme);
}

static int check_arguments(const struct once *once, pawl_error *error) {
    const pawl_period *period = &once->period;
    if (period->start_ms < 0 || period->now_ms < period->start_ms ||
        period->now_ms >= period->end_ms || period->length_ms <= 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "the period is invalid; get it from pawl_once_period");
    if (once->lock->request.shared || pawl_slot(once->lock))
        return error_set(error, PAWL_EINVALID, NULL,
                         "running once per period needs a single holder; acquire an exclusive lock "
                         "without slots");
    return check_service(&once->lock->client->service, error);
}

/* --- finding the record --- */

static void name_resource(struct once *once) {
    const char *name = once->location.name;
    size_t used = (size_t)sprintf(once->resource, GUARD_PERIOD_PREFIX "%" PRId64 ":",
                                  once->period.length_ms / 1000);
    size_t size = sizeof once->resource - used;
    if ((size_t)snprintf(once->resource + used, size, "%s", name) < size) return;

    unsigned char digest[32];
    sha256(name, strlen(name), digest);
    hex_encode(digest, sizeof digest, once->resource + used);
}

/* Fails unless the lock is held. */
static int locate_record(struct once *once, pawl_error *error) {
    pawl_lock *lock = once->lock;
    const struct service *service = &lock->client->service;
    const struct lock_ops *ops = service->ops->lock;
    int code = client_enter(lock->client, error);
    if (code) return code;

    snprintf(once->location.name, sizeof once->location.name, "%s", pawl_name(lock));
    lock_check_loss(lock);
    if (lock->state != LOCK_HELD) {
        code = report_not_held(lock, error);
    } else if (ops->locate_record) {
        pawl_lock *first = group_part(lock, group_of(lock) ? group_of(lock)->names[0].part : 0);
        code = ops->locate_record(&first->grant, &once->location, error);
    }
    client_leave(lock->client);

    name_resource(once);
    return code;
}

/* Returns NULL if memory is exhausted. The result may contain a password. */
static char *guard_url(const struct url *url, const char *directory) {
    if (password_needs_embedding(url)) return password_embed(url, url->password);

    size_t size = sizeof "dir:" + 3 * strlen(directory) + strlen(url->scheme) + strlen(url->rest);
    char *text = malloc(size);
    if (!text) return NULL;

    if (*directory) {
        /* Two leading slashes would introduce a host. */
        directory += strspn(directory, "/");
        snprintf(text, size, "dir:/");
        url_escape(text, size, directory, strlen(directory), "/._-");
    } else {
        snprintf(text, size, "%s:%s", url->scheme, url->rest);
    }
    return text;
}

static int open_guard(const struct once *once, int64_t deadline_ns, pawl_guard **ret,
                      pawl_error *error) {
    const struct url *url = once->lock->client->service.url;
    char *text = guard_url(url, once->location.directory);
    if (!text) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = max_i64((deadline_ns - clock_now_ns()) / NS_PER_MS, 1);
    options.password = url->password_source.callback;
    options.password_data = url->password_source.data;
    int code = pawl_guard_open(text, &options, ret, error);

    explicit_bzero(text, strlen(text));
    free(text);
    return code;
}

/* --- reading and writing it --- */

static struct period_record describe_start(const pawl_period *period) {
    struct period_record record = {period->start_ms, period->end_ms, period->now_ms, ""};
    gethostname(record.host, sizeof record.host - 1);

    /* The record needs a name that is one line and not empty. */
    record.host[strcspn(record.host, " \t\n")] = 0;
    if (!*record.host) strcpy(record.host, "-");
    return record;
}

static bool parse_record(const pawl_guard_record *record, struct period_record *ret) {
    char text[RECORD_TEXT_SIZE] = "";
    int used = 0;
    if (record->length >= sizeof text) return false;

    memcpy(text, record->data, record->length);
    int fields = sscanf(text, "%18" SCNd64 " %18" SCNd64 " %18" SCNd64 " %64s %n", &ret->start_ms,
                        &ret->end_ms, &ret->now_ms, ret->host, &used);
    return fields == 4 && (size_t)used == record->length && ret->start_ms < ret->end_ms;
}

static int refuse_record(const struct once *once, const char *problem, pawl_error *error) {
    const char *directory = once->location.directory;
    return error_set(error, PAWL_EUNSAFE, NULL,
                     "%s; to clear the record, run this under the lock: pawl guard put --lock '%s' "
                     "--token $PAWL_TOKEN %s%s '%s' </dev/null",
                     problem, once->location.name, *directory ? "dir:" : "URL", directory,
                     once->resource);
}

/* Sets once->done, or fails if the job must not run. */
static int evaluate_record(struct once *once, const struct period_record *last, pawl_error *error) {
    const pawl_period *period = &once->period;
    int64_t clock_ms = clock_wall_us() / 1000;
    enum period_verdict verdict = period_judge(period, once->own.host, last, clock_ms);
    if (verdict == PERIOD_FUTURE) {
        char problem[256];
        snprintf(problem, sizeof problem,
                 "%s recorded a period that starts %" PRId64
                 " s in the future; correct that clock or this one",
                 last->host, (last->start_ms - clock_ms) / 1000);
        return refuse_record(once, problem, error);
    }

    once->done = verdict != PERIOD_DUE && verdict != PERIOD_EXPIRED;
    if (once->commit) return PAWL_OK;

    switch (verdict) {
    case PERIOD_EXPIRED:
        return error_set(error, PAWL_ESKIPPED, NULL,
                         "the start was %" PRId64 " s ago, which is longer than a period",
                         (clock_ms - period->now_ms) / 1000);
    case PERIOD_REPEATED:
        return error_set(error, PAWL_ESKIPPED, NULL,
                         "%s has already run the job in this period, for a start %" PRId64
                         " s apart; if both should run, shorten the period, or give it an offset "
                         "so that no start is near a boundary",
                         last->host, (int64_t)imaxabs(period->now_ms - last->now_ms) / 1000);
    case PERIOD_OVERTAKEN:
        return error_set(error, PAWL_ESKIPPED, NULL,
                         "%s has already run the job for a later period; this start was delayed, "
                         "or the clocks differ",
                         last->host);
    default:
        return PAWL_OK;
    }
}

static int read_record(struct once *once, pawl_guard *guard, pawl_error *error) {
    pawl_guard_record *record = NULL;
    struct period_record last = {0};
    int code = pawl_guard_get(guard, once->resource, &record, error);
    if (code && code != PAWL_GNORECORD) return code;

    bool damaged = record && record->length > 0 && !parse_record(record, &last);
    pawl_guard_free(record);
    if (damaged) return refuse_record(once, "the record is damaged", error);
    return evaluate_record(once, &last, error);
}

/* Every step is idempotent, so a failed attempt can be repeated. */
static int update_record(struct once *once, pawl_guard *guard, pawl_error *error) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = once->resource;
    write.lock = once->location.name;
    write.token = pawl_token(once->lock);
    write.rule = PAWL_RULE_GE;

    /* The record only advances, so "done" is final and needs no seal. The record then keeps the
     * name of the writer that completed the period. */
    int code = read_record(once, guard, error);
    if (code || once->done) return code;

    /* An earlier holder can still commit until the seal. */
    code = pawl_guard_seal(guard, &write, error);
    if (!code) code = read_record(once, guard, error);
    if (code || once->done || !once->commit) return code;

    char text[RECORD_TEXT_SIZE];
    int length = snprintf(text, sizeof text, "%" PRId64 " %" PRId64 " %" PRId64 " %s\n",
                          once->own.start_ms, once->own.end_ms, once->own.now_ms, once->own.host);
    return pawl_guard_put(guard, &write, text, (size_t)length, error);
}

static int update_with_retries(struct once *once, int64_t deadline_ns, pawl_error *error) {
    for (uint8_t logins = 0;;) {
        pawl_guard *guard = NULL;
        int code = locate_record(once, error);
        if (!code) code = open_guard(once, deadline_ns, &guard, error);
        if (!code) code = update_record(once, guard, error);
        pawl_guard_close(guard);
        if (client_await_password(once->lock->client, code, &logins, deadline_ns)) continue;

        bool has_time = clock_after_ms(clock_now_ns(), 2 * RETRY_INTERVAL_MS) < deadline_ns;
        if (code != PAWL_EUNREACHABLE || !has_time || once->lock->client->service.caps.local)
            return code;
        poll(NULL, 0, RETRY_INTERVAL_MS);
    }
}

/* A newer token in the record counts as a loss, unless the service confirms the lock. */
static bool verify_or_mark_lost(pawl_lock *lock, int64_t wait_ms) {
    if (pawl_verify(lock, wait_ms, NULL) == PAWL_OK) return true;

    scheduler_lock(&lock->client->scheduler);
    lock_mark_lost(lock, PAWL_LOST_REVOKED, "a later holder has sealed the record of the period");
    client_leave(lock->client);
    return false;
}

/* Translates the guard's results into those of a lock. */
static int translate_code(pawl_lock *lock, int code, int64_t wait_ms) {
    if (code == PAWL_ETIMEOUT) return PAWL_EUNREACHABLE;
    if (code == PAWL_GSTALE && !verify_or_mark_lost(lock, wait_ms)) return PAWL_ELOST;
    return code >= PAWL_GSTALE ? PAWL_EUNSAFE : code;
}

static int run_once(struct once *once, const pawl_period *period, int64_t wait_ms,
                    pawl_error *error) {
    int code = abi_struct_read(&once->period, period, "period", error);
    if (!code) code = check_arguments(once, error);
    if (code) return code;

    pawl_error cause = PAWL_ERROR_INIT;
    once->own = describe_start(&once->period);
    code = update_with_retries(once, client_deadline(wait_ms).at_ns, &cause);

    /* The job starts next, but reading the record can take longer than the lock lasts. */
    if (!code && !once->commit && !once->done && pawl_check(once->lock) != PAWL_OK)
        code = PAWL_ELOST;
    if (code == PAWL_OK) return PAWL_OK;
    if (code == PAWL_ESKIPPED)
        return error_set(error, code, NULL, "skipped in the period %.39s: %s", once->period.id,
                         cause.message);

    code = translate_code(once->lock, code, wait_ms);
    if (code == PAWL_ELOST && pawl_explain(once->lock, error)) return code;
    return error_set(error, code, cause.node, "cannot %s the period %.39s: %s",
                     once->commit ? "record" : "check", once->period.id, cause.message);
}

/* --- public functions --- */

PAWL_EXPORT int pawl_once_period(pawl_client *client, int64_t period_ms, int64_t offset_ms,
                                 pawl_period *ret, pawl_error *error) {
    int code = period_check(period_ms, offset_ms, error);
    if (!code) code = check_service(&client->service, error);
    if (code) return code;

    pawl_period period = period_containing(clock_wall_us() / 1000, period_ms, offset_ms);
    abi_struct_write(ret, &period);
    return PAWL_OK;
}

PAWL_EXPORT int pawl_once_check(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                                int *ret_done, pawl_error *error) {
    struct once once = {.lock = lock, .period = PAWL_PERIOD_INIT};
    int code = run_once(&once, period, wait_ms, error);
    if (code == PAWL_OK) *ret_done = once.done;
    return code;
}

PAWL_EXPORT int pawl_once_commit(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                                 pawl_error *error) {
    struct once once = {.lock = lock, .period = PAWL_PERIOD_INIT, .commit = true};
    return run_once(&once, period, wait_ms, error);
}
