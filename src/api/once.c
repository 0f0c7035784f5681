/* Once per period. base/period.h has the model. The lock's own service keeps the record (period_fn
 * in backend.h), whose text is a struct period_record as "START END NOW HOST", or is empty.
 *
 * Periods follow the caller's clock. Cron starts a job just after a boundary by that clock, which
 * can be just before the boundary by the service's clock. */
#include "api/client.h"
#include "api/queries.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/period.h"
#include "core/group.h"
#include "core/report.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/process.h"
#include "pawl_private.h"
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define RETRY_INTERVAL_MS 100

enum once_action { CHECK, COMMIT, CLEAR };

/* One call. */
struct once {
    pawl_lock *lock;
    pawl_period period;
    struct period_record own; /* what a commit stores */
    enum once_action action;
    struct period_update update;
    struct admin_call call; /* the template of each request */
    bool checks_schedule;   /* see pawl_once_check_schedule */
    bool done;
};

static int check_service(const struct service *service, pawl_error *error) {
    if (service->caps.no_tokens)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "running once per period needs tokens; remove token=off from the URL");
    if (service->ops->admin && service->ops->admin->update_period) return PAWL_OK;

    return error_set(error, PAWL_EUNSUPPORTED, NULL,
                     "the %s backend cannot record completed periods; use file:, redis:, "
                     "postgresql:, mysql:, etcd: or kubernetes:",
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

/* Fails unless the lock is held. */
static int locate_record(struct once *once, pawl_error *error) {
    pawl_lock *lock = once->lock;
    const struct service *service = &lock->client->service;
    const struct lock_ops *ops = service->ops->lock;
    int code = client_enter(lock->client, error);
    if (code) return code;

    snprintf(once->update.location.name, sizeof once->update.location.name, "%s", pawl_name(lock));
    lock_check_loss(lock);
    if (lock->state != LOCK_HELD) {
        code = report_not_held(lock, error);
    } else if (ops->locate_record) {
        pawl_lock *first = group_part(lock, group_of(lock) ? group_of(lock)->names[0].part : 0);
        code = ops->locate_record(&first->grant, &once->update.location, error);
    }
    client_leave(lock->client);
    return code;
}

/* --- reading and writing it --- */

static struct period_record describe_start(const pawl_period *period) {
    struct period_record record = {period->start_ms, period->end_ms, period->now_ms, ""};
    process_host_name(record.host, sizeof record.host);

    /* The record needs a name that is one line and not empty. */
    record.host[strcspn(record.host, " \t\n")] = 0;
    if (!*record.host) strcpy(record.host, "-");
    return record;
}

static bool parse_record(const char *text, struct period_record *ret) {
    int used = 0;
    int fields = sscanf(text, "%18" SCNd64 " %18" SCNd64 " %18" SCNd64 " %64s%n", &ret->start_ms,
                        &ret->end_ms, &ret->now_ms, ret->host, &used);
    return fields == 4 && !text[used] && ret->start_ms < ret->end_ms;
}

static int refuse_record(const struct once *once, const char *problem, pawl_error *error) {
    return error_set(error, PAWL_EUNSAFE, NULL,
                     "%s; to clear the record, start the job once with pawl run --rerun --once-per "
                     "%" PRId64 "s",
                     problem, once->update.length_s);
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
    if (once->action == COMMIT) return PAWL_OK;

    switch (verdict) {
    case PERIOD_EXPIRED:
        return error_set(error, PAWL_ESKIPPED, NULL,
                         "the start was %" PRId64 " s ago, which is longer than a period",
                         (clock_ms - period->now_ms) / 1000);
    case PERIOD_REPEATED:
        if (!once->checks_schedule) return PAWL_OK;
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

/* Returns PAWL_ESTALE if a later holder has stored its token. */
static int send_update(struct once *once, pawl_error *error) {
    pawl_client *client = once->lock->client;
    struct admin_call call = once->call;
    enum op_result result;
    do {
        int code = queries_check_out(&call, error);
        if (code) return code;

        once->call.deadline = call.deadline; /* a slow connect has postponed it */
        result = queries_admin_ops(client)->update_period(call.conn, &once->update, call.deadline,
                                                          &call.error);
    } while (queries_check_in(&call, result));

    if (result == OP_REJECTED)
        return error_set(error, PAWL_ESTALE, NULL,
                         "the record has a higher token; if the token counter was lowered, start "
                         "the job once with pawl run --rerun");
    return result == OP_OK ? PAWL_OK : request_error(&call.error, error);
}

/* An update is idempotent, so a failed one can be repeated. */
static int store(struct once *once, const char *text, pawl_error *error) {
    once->update.length_s = once->period.length_ms / 1000;
    once->update.token = pawl_token(once->lock);
    once->update.text = text;
    once->update.force = once->action == CLEAR;

    for (;; clock_sleep_ms(RETRY_INTERVAL_MS)) {
        int code = locate_record(once, error);
        if (!code) code = send_update(once, error);

        bool has_time =
            clock_after_ms(clock_now_ns(), 2 * RETRY_INTERVAL_MS) < once->call.deadline.at_ns;
        if (code != PAWL_EUNREACHABLE || !has_time || once->lock->client->service.caps.local)
            return code;
    }
}

static int update_record(struct once *once, pawl_error *error) {
    if (once->action == CLEAR) return store(once, "", error);

    /* Storing the token is a seal: afterwards, no earlier holder can commit. */
    int seal_code = store(once, NULL, error);
    if (seal_code && seal_code != PAWL_ESTALE) return seal_code;

    /* The record only advances, so "done" is final even for a holder that has been replaced. */
    struct period_record last = {0};
    if (*once->update.stored && !parse_record(once->update.stored, &last))
        return refuse_record(once, "the record is damaged", error);
    int code = evaluate_record(once, &last, error);
    if (code || once->done) return code;
    if (seal_code || once->action == CHECK) return seal_code;

    char text[PERIOD_TEXT_SIZE];
    snprintf(text, sizeof text, "%" PRId64 " %" PRId64 " %" PRId64 " %s", once->own.start_ms,
             once->own.end_ms, once->own.now_ms, once->own.host);
    return store(once, text, error);
}

/* A newer token in the record counts as a loss, unless the service confirms the lock. */
static bool verify_or_mark_lost(pawl_lock *lock, int64_t wait_ms) {
    if (pawl_verify(lock, wait_ms, NULL) == PAWL_OK) return true;

    scheduler_lock(&lock->client->scheduler);
    lock_mark_lost(lock, PAWL_LOST_REVOKED, "a later holder has sealed the record of the period");
    client_leave(lock->client);
    return false;
}

/* Translates the results of the record into those of a lock. */
static int translate_code(pawl_lock *lock, int code, int64_t wait_ms) {
    if (code == PAWL_ETIMEOUT) return PAWL_EUNREACHABLE;
    if (code == PAWL_ESTALE && !verify_or_mark_lost(lock, wait_ms)) return PAWL_ELOST;
    return code == PAWL_ESTALE ? PAWL_EUNSAFE : code;
}

static int run_once(struct once *once, const pawl_period *period, int64_t wait_ms,
                    pawl_error *error) {
    static const char *const verbs[] = {"check", "record", "clear"};
    int code = abi_struct_read(&once->period, period, "period", error);
    if (!code) code = check_arguments(once, error);
    if (code) return code;

    pawl_error cause = PAWL_ERROR_INIT;
    once->call = queries_admin_call(once->lock->client, wait_ms);
    once->own = describe_start(&once->period);
    code = update_record(once, &cause);

    /* The job starts next, but reading the record can take longer than the lock lasts. */
    if (!code && once->action == CHECK && !once->done && pawl_check(once->lock) != PAWL_OK)
        code = PAWL_ELOST;
    if (code == PAWL_OK) return PAWL_OK;
    if (code == PAWL_ESKIPPED)
        return error_set(error, code, NULL, "skipped in the period %.39s: %s", once->period.id,
                         cause.message);

    code = translate_code(once->lock, code, wait_ms);
    if (code == PAWL_ELOST && pawl_explain(once->lock, error)) return code;
    return error_set(error, code, cause.node, "cannot %s the period %.39s: %s", verbs[once->action],
                     once->period.id, cause.message);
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

PAWL_EXPORT int pawl_once_check_schedule(pawl_lock *lock, const pawl_period *period,
                                         int64_t wait_ms, int *ret_done, pawl_error *error) {
    struct once once = {.lock = lock, .period = PAWL_PERIOD_INIT, .checks_schedule = true};
    int code = run_once(&once, period, wait_ms, error);
    if (code == PAWL_OK) *ret_done = once.done;
    return code;
}

PAWL_EXPORT int pawl_once_commit(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                                 pawl_error *error) {
    struct once once = {.lock = lock, .period = PAWL_PERIOD_INIT, .action = COMMIT};
    return run_once(&once, period, wait_ms, error);
}

PAWL_EXPORT int pawl_once_clear(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                                pawl_error *error) {
    struct once once = {.lock = lock, .period = PAWL_PERIOD_INIT, .action = CLEAR};
    return run_once(&once, period, wait_ms, error);
}
