/* The history checker. Each rule is one pass over sorted events.
 *
 * Grant A precedes grant B if they exclude each other and A ended before B started, or if A was
 * granted before B was requested. Events with equal times have no order. The first rule depends on
 * mutual exclusion, so it does not apply if the service can have lost B before it granted A. */
#include "lab/history/history_store.h"
#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

struct checker {
    const struct history *history;
    const struct history_limits *limits;
    struct history_result *result;
    int64_t origin_ns; /* time of the first event; examples show times relative to it */
};

/* Counts a violation and keeps the first few of each kind as examples. */
static void report_violation(struct checker *checker, enum history_fault fault, const char *format,
                             ...) __attribute__((format(printf, 3, 4)));
static void report_violation(struct checker *checker, enum history_fault fault, const char *format,
                             ...) {
    uint64_t n = checker->result->faults[fault]++;
    checker->result->all_faults++;
    if (n >= HISTORY_EXAMPLES) return;

    va_list args;
    va_start(args, format);
    vsnprintf(checker->result->examples[fault][n], sizeof checker->result->examples[fault][n],
              format, args);
    va_end(args);
}

static const char *name_of(const struct checker *checker, uint32_t index) {
    return checker->history->names[index].text;
}

/* A time formatted as seconds since the first event. */
struct time_text {
    char text[32];
};

static struct time_text format_time(const struct checker *checker, int64_t ns) {
    struct time_text formatted;
    if (ns == HISTORY_OPEN)
        snprintf(formatted.text, sizeof formatted.text, "the end");
    else
        snprintf(formatted.text, sizeof formatted.text, "%.6f s",
                 (double)(ns - checker->origin_ns) / 1e9);
    return formatted;
}

#define COMPARE(a, b)                                                                              \
    if ((a) != (b)) return (a) < (b) ? -1 : 1

static int by_start(const void *x, const void *y) {
    const struct record *a = x;
    const struct record *b = y;
    COMPARE(a->lock, b->lock);
    COMPARE(a->start, b->start);
    COMPARE(a->end, b->end);
    COMPARE(a->line, b->line);
    return 0;
}

static int by_end(const void *x, const void *y) {
    const struct record *a = *(const struct record *const *)x;
    const struct record *b = *(const struct record *const *)y;
    COMPARE(a->lock, b->lock);
    COMPARE(a->end, b->end);
    COMPARE(a->start, b->start);
    return 0;
}

static int by_request_time(const void *x, const void *y) {
    const struct record *a = *(const struct record *const *)x;
    const struct record *b = *(const struct record *const *)y;
    COMPARE(a->lock, b->lock);
    COMPARE(a->requested, b->requested);
    return 0;
}

static int by_worker(const void *x, const void *y) {
    const struct record *a = *(const struct record *const *)x;
    const struct record *b = *(const struct record *const *)y;
    COMPARE(a->lock, b->lock);
    COMPARE(a->worker, b->worker);
    COMPARE(a->start, b->start);
    return 0;
}

/* Sorts the highest token first and keeps the events of one grant together. */
static int by_grant(const void *x, const void *y) {
    const struct record *a = *(const struct record *const *)x;
    const struct record *b = *(const struct record *const *)y;

    COMPARE(a->lock, b->lock);
    COMPARE(b->token, a->token);
    COMPARE(a->worker, b->worker);
    COMPARE(a->type, b->type); /* holds before acts */
    COMPARE(a->start, b->start);
    return 0;
}

typedef int compare_fn(const void *, const void *);

/* Returns sorted pointers to the records of `a` and `b`. `b` may be NULL. The caller frees the
 * array. */
static const struct record **sort_records(const struct records *a, const struct records *b,
                                          compare_fn *compare) {
    size_t more = b ? b->n : 0;
    const struct record **events = history_alloc(NULL, a->n + more, sizeof *events);

    for (size_t i = 0; i < a->n; i++)
        events[i] = &a->items[i];
    for (size_t i = 0; i < more; i++)
        events[a->n + i] = &b->items[i];
    qsort(events, a->n + more, sizeof *events, compare);
    return events;
}

/* Finds holds that start during a conflicting hold. `holds` must be sorted with by_start. */
static void check_overlaps(struct checker *checker, const struct records *holds) {
    /* The holds with the latest end so far. */
    const struct record *last = NULL;
    const struct record *last_exclusive = NULL;

    for (size_t i = 0; i < holds->n; i++) {
        const struct record *record = &holds->items[i];
        if (i && record[-1].lock != record->lock) last = last_exclusive = NULL;
        const struct record *earlier = record->shared ? last_exclusive : last;
        if (earlier && earlier->end > record->start) {
            bool mixed = earlier->shared || record->shared;
            report_violation(checker, mixed ? HISTORY_SHARED_OVERLAP : HISTORY_OVERLAP,
                             "%s: %s held the lock%s from %s (line %" PRIu32
                             ") while %s held it%s until %s (line %" PRIu32 ")",
                             name_of(checker, record->lock), name_of(checker, record->worker),
                             record->shared ? ", shared," : "",
                             format_time(checker, record->start).text, record->line,
                             name_of(checker, earlier->worker), earlier->shared ? ", shared," : "",
                             format_time(checker, earlier->end).text, earlier->line);
        }
        if (!last || record->end > last->end) last = record;
        if (!record->shared && (!last_exclusive || record->end > last_exclusive->end))
            last_exclusive = record;
    }
}

static int by_semaphore(const void *x, const void *y) {
    const struct record *a = *(const struct record *const *)x;
    const struct record *b = *(const struct record *const *)y;
    COMPARE(a->semaphore, b->semaphore);
    COMPARE(a->start, b->start);
    COMPARE(a->end, b->end);
    return 0;
}

/* Counts the holders of each semaphore, whichever slots they claim to hold. If they disagree about
 * the limit, the largest one applies. */
static void check_semaphores(struct checker *checker, const struct records *holds) {
    const struct record **sorted = sort_records(holds, NULL, by_semaphore);
    const struct record **active = history_alloc(NULL, holds->n, sizeof *active);
    size_t n_active = 0;

    for (size_t i = 0; i < holds->n; i++) {
        const struct record *hold = sorted[i];
        size_t limit = hold->slots;
        if (limit == 0) continue;

        for (size_t k = n_active; k-- > 0;) {
            if (active[k]->semaphore != hold->semaphore || active[k]->end <= hold->start)
                active[k] = active[--n_active];
            else if (active[k]->slots > limit)
                limit = active[k]->slots;
        }
        active[n_active++] = hold;

        if (n_active > checker->result->holders_max) checker->result->holders_max = n_active;
        if (n_active > limit)
            report_violation(checker, HISTORY_OVER_LIMIT,
                             "%s: %s became holder %zu of %zu slots at %s (line %" PRIu32 ")",
                             name_of(checker, hold->semaphore), name_of(checker, hold->worker),
                             n_active, limit, format_time(checker, hold->start).text, hold->line);
    }
    free(active);
    free(sorted);
}

static void report_lower_token(struct checker *checker, enum history_fault fault,
                               const struct record *earlier, const struct record *record) {
    bool write = fault == HISTORY_STALE_WRITE;
    report_violation(
        checker, fault,
        "%s: %s by %s with token %" PRIu64 " at %s (line %" PRIu32 ") after %s with token %" PRIu64
        " at %s (line %" PRIu32 ")",
        name_of(checker, record->lock), write ? "write" : "acquire",
        name_of(checker, record->worker), record->token, format_time(checker, record->start).text,
        record->line, name_of(checker, earlier->worker), earlier->token,
        format_time(checker, write ? earlier->end : earlier->start).text, earlier->line);
}

/* Returns whether `a` ended before `b` started. Equal times count only if `a` has a duration. */
static bool ended_before(const struct record *a, const struct record *b) {
    return a->lock == b->lock && (a->end < b->start || (a->end == b->start && a->start < b->start));
}

/* Returns whether the lock was already lost when the acquire returned, for example after a pause.
 * The actual grant may then have happened at any time after the request. */
static bool was_lost_on_arrival(const struct record *record) {
    return record->type == HISTORY_HOLD && record->outcome == HISTORY_LOST &&
           record->start == record->end && record->requested != HISTORY_NEVER;
}

/* Returns whether `record` can have been granted and lost before `other` was granted. */
static bool was_overtaken(const struct checker *checker, const struct record *record,
                          const struct record *other) {
    const struct history_limits *limits = checker->limits;
    if (record->type != HISTORY_HOLD || !limits->can_have_lost) return false;

    struct history_event hold = {.lock = name_of(checker, record->lock),
                                 .requested = record->requested,
                                 .start = record->start};
    return limits->can_have_lost(limits->context, &hold, other->start);
}

/* Returns the last of `n` ended records that precedes `record` with a higher token, or NULL. */
static const struct record *find_higher(const struct checker *checker, const struct record *record,
                                        const struct record *const *ended, size_t n) {
    while (n > 0 && ended[--n]->lock == record->lock) {
        const struct record *other = ended[n];
        if (other->token <= record->token || (other->shared && record->shared)) continue;
        if (!was_overtaken(checker, record, other)) return other;
    }
    return NULL;
}

/* Compares each token with the highest token of the records that ended earlier. Two shared holds
 * are not compared. Marks the violations in `reported`, which may be NULL. */
static void check_ended_before(struct checker *checker, const struct records *records,
                               enum history_fault fault, bool *reported) {
    const struct record **ends = sort_records(records, NULL, by_end);
    const struct record *highest = NULL;
    const struct record *highest_exclusive = NULL;
    size_t cursor = 0;

    for (size_t i = 0; i < records->n; i++) {
        const struct record *record = &records->items[i];
        if (i && record[-1].lock != record->lock) {
            highest = highest_exclusive = NULL;
            while (cursor < records->n && ends[cursor]->lock != record->lock)
                cursor++;
        }
        for (; cursor < records->n && ended_before(ends[cursor], record); cursor++) {
            if (!highest || ends[cursor]->token > highest->token) highest = ends[cursor];
            if (!ends[cursor]->shared &&
                (!highest_exclusive || ends[cursor]->token > highest_exclusive->token))
                highest_exclusive = ends[cursor];
        }
        const struct record *earlier = record->shared ? highest_exclusive : highest;
        if (!earlier || !record->token || earlier->token <= record->token ||
            was_lost_on_arrival(record))
            continue;
        if (was_overtaken(checker, record, earlier))
            earlier = find_higher(checker, record, ends, cursor);
        if (!earlier) continue;

        report_lower_token(checker, fault, earlier, record);
        if (reported) reported[i] = true;
    }
    free(ends);
}

/* Compares each token with the highest token granted before its request. This rule also applies
 * between shared holds. */
static void check_granted_before(struct checker *checker, const struct records *holds,
                                 const bool *reported) {
    const struct record **requests = sort_records(holds, NULL, by_request_time);
    const struct record *highest = NULL;
    size_t cursor = 0;

    for (size_t i = 0; i < holds->n; i++) {
        const struct record *record = requests[i];
        if (i && requests[i - 1]->lock != record->lock) {
            highest = NULL;
            while (cursor < holds->n && holds->items[cursor].lock != record->lock)
                cursor++;
        }
        if (record->requested == HISTORY_NEVER) continue;
        for (; cursor < holds->n && holds->items[cursor].lock == record->lock &&
               holds->items[cursor].start < record->requested;
             cursor++)
            if (!highest || holds->items[cursor].token > highest->token)
                highest = &holds->items[cursor];
        if (highest && record->token && highest->token > record->token &&
            !reported[record - holds->items])
            report_lower_token(checker, HISTORY_TOKEN_FELL, highest, record);
    }
    free(requests);
}

static void check_repeats(struct checker *checker, const struct record *const *grants, size_t n) {
    const struct record *previous = NULL; /* the previous hold in token order */
    for (size_t i = 0; i < n; i++) {
        const struct record *record = grants[i];
        if (record->type != HISTORY_HOLD) continue;
        if (previous && previous->lock == record->lock && previous->token == record->token &&
            record->token)
            report_violation(checker, HISTORY_TOKEN_REPEATED,
                             "%s: token %" PRIu64 " was granted to %s (line %" PRIu32
                             ") and to %s (line %" PRIu32 ")",
                             name_of(checker, record->lock), record->token,
                             name_of(checker, previous->worker), previous->line,
                             name_of(checker, record->worker), record->line);
        previous = record;
    }
}

static void report_late_action(struct checker *checker, const struct record *act,
                               const char *reason, const struct record *other, int64_t when) {
    report_violation(checker, HISTORY_LATE_ACT,
                     "%s: action by %s, token %" PRIu64 ", lasted until %s (line %" PRIu32
                     "), %s %s at %s (line %" PRIu32 ")",
                     name_of(checker, act->lock), name_of(checker, act->worker), act->token,
                     format_time(checker, act->end).text, act->line, reason,
                     name_of(checker, other->worker), format_time(checker, when).text, other->line);
}

/* Checks that each action with a token ended within its own hold, and before any conflicting event
 * with a higher token started. `grants` contains the holds and actions, sorted with by_grant. */
static void check_actions(struct checker *checker, const struct record *const *grants, size_t n) {
    /* The earliest events with a higher token than the current one. */
    const struct record *first = NULL;
    const struct record *first_exclusive = NULL;

    for (size_t i = 0, end; i < n; i = end) {
        if (i && grants[i - 1]->lock != grants[i]->lock) first = first_exclusive = NULL;
        const struct record *hold = NULL;
        bool shared = false;
        for (end = i; end < n && grants[end]->lock == grants[i]->lock &&
                      grants[end]->token == grants[i]->token;
             end++) {
            const struct record *record = grants[end];
            if (hold && hold->worker != record->worker) hold = NULL;
            if (record->type == HISTORY_HOLD) {
                if (!hold || record->end > hold->end) hold = record;
                continue;
            }
            if (!record->token) continue;
            shared |= record->shared || (hold && hold->shared);
            const struct record *next = shared ? first_exclusive : first;
            if (hold && record->end > hold->end)
                report_late_action(checker, record, "but the hold ended for", hold, hold->end);
            else if (next && record->end > next->start)
                report_late_action(checker, record, "but a later grant began for", next,
                                   next->start);
        }
        if (!grants[i]->token) continue;
        for (size_t k = i; k < end; k++) {
            const struct record *record = grants[k];
            if (!first || record->start < first->start) first = record;
            if (record->shared || (shared && record->type == HISTORY_ACT)) continue;
            if (!first_exclusive || record->start < first_exclusive->start)
                first_exclusive = record;
        }
    }
}

/* Checks that each action without a token lies within the worker's most recent hold, if there is
 * one. */
static void check_actions_without_token(struct checker *checker, const struct records *holds,
                                        const struct records *acts) {
    const struct record **events = sort_records(holds, acts, by_worker);
    const struct record *hold = NULL;

    for (size_t i = 0; i < holds->n + acts->n; i++) {
        const struct record *record = events[i];
        if (i && (events[i - 1]->lock != record->lock || events[i - 1]->worker != record->worker))
            hold = NULL;
        if (record->type == HISTORY_HOLD)
            hold = record;
        else if (!record->token && hold && record->end > hold->end)
            report_late_action(checker, record, "but the hold ended for", hold, hold->end);
    }
    free(events);
}

/* Compares the grant counts of the workers that requested each lock. */
static void check_fairness(struct checker *checker, const struct records *holds,
                           const struct records *waits, const struct history_limits *limits) {
    const struct record **events = sort_records(holds, waits, by_worker);
    double worst = -1;
    size_t n = holds->n + waits->n;

    for (size_t i = 0, end; i < n; i = end) {
        uint64_t most = 0;
        uint64_t least = UINT64_MAX;
        uint64_t workers = 0;
        const struct record *least_served = events[i];
        for (end = i; end < n && events[end]->lock == events[i]->lock; workers++) {
            uint64_t grants = 0;
            const struct record *record = events[end];
            for (; end < n && events[end]->lock == record->lock &&
                   events[end]->worker == record->worker;
                 end++)
                grants += events[end]->type == HISTORY_HOLD;
            if (grants > most) most = grants;
            if (grants < least) {
                least = grants;
                least_served = record;
            }
        }
        checker->result->locks++;
        double ratio = least ? (double)most / (double)least : (double)most + 1e9;
        if (ratio > worst) {
            worst = ratio;
            checker->result->grants_max = most;
            checker->result->grants_min = least;
        }
        if (least < limits->min_grants)
            report_violation(checker, HISTORY_STARVED,
                             "%s: %s acquired the lock %" PRIu64
                             " times, but the minimum is %" PRIu64,
                             name_of(checker, least_served->lock),
                             name_of(checker, least_served->worker), least, limits->min_grants);
        else if (workers > 1 && limits->max_ratio > 0 && ratio > limits->max_ratio)
            report_violation(checker, HISTORY_STARVED,
                             "%s: %s acquired the lock %" PRIu64
                             " times, but the highest count is %" PRIu64,
                             name_of(checker, least_served->lock),
                             name_of(checker, least_served->worker), least, most);
    }
    free(events);
}

static void check_waits(struct checker *checker, const struct records *records,
                        const struct history_limits *limits) {
    for (size_t i = 0; i < records->n; i++) {
        const struct record *record = &records->items[i];
        int64_t wait = 0;
        if (record->type == HISTORY_WAIT && record->end != HISTORY_OPEN)
            wait = record->end - record->start;
        if (record->type == HISTORY_HOLD && record->requested != HISTORY_NEVER)
            wait = record->start - record->requested;
        if (wait > checker->result->wait_max_ns) checker->result->wait_max_ns = wait;
        if (limits->max_wait_ns && wait > limits->max_wait_ns)
            report_violation(checker, HISTORY_STARVED, "%s: %s waited %.3f s (line %" PRIu32 ")",
                             name_of(checker, record->lock), name_of(checker, record->worker),
                             (double)wait / 1e9, record->line);
    }
}

static void count_events(struct checker *checker) {
    const struct records *by_type = checker->history->by_type;
    struct history_result *result = checker->result;

    result->holds = by_type[HISTORY_HOLD].n;
    result->waits = by_type[HISTORY_WAIT].n;
    result->acts = by_type[HISTORY_ACT].n;
    result->writes = by_type[HISTORY_WRITE].n;
    result->events = result->holds + result->waits + result->acts + result->writes;

    bool *seen = history_alloc(NULL, checker->history->n_names, sizeof *seen);
    memset(seen, 0, checker->history->n_names * sizeof *seen);
    checker->origin_ns = INT64_MAX;

    for (int k = 0; k < HISTORY_TYPES; k++)
        for (size_t i = 0; i < by_type[k].n; i++) {
            const struct record *record = &by_type[k].items[i];
            if (!seen[record->worker]) {
                seen[record->worker] = true;
                result->workers++;
            }
            if (record->start < checker->origin_ns) checker->origin_ns = record->start;
        }

    free(seen);
    const struct record *previous = NULL; /* the holds are sorted by start time */
    for (size_t i = 0; i < by_type[HISTORY_HOLD].n; i++) {
        const struct record *record = &by_type[HISTORY_HOLD].items[i];
        result->lost += record->outcome == HISTORY_LOST;
        if (record->shared) continue;
        result->handovers +=
            previous && previous->lock == record->lock && previous->worker != record->worker;
        previous = record;
    }
}

void history_check(struct history *history, const struct history_limits *limits,
                   struct history_result *ret) {
    static const struct history_limits none = {0};
    if (!limits) limits = &none;
    memset(ret, 0, sizeof *ret);
    struct checker checker = {.history = history, .limits = limits, .result = ret};
    struct records *holds = &history->by_type[HISTORY_HOLD];
    struct records *writes = &history->by_type[HISTORY_WRITE];
    if (holds->n) qsort(holds->items, holds->n, sizeof *holds->items, by_start);
    count_events(&checker);

    check_overlaps(&checker, holds);
    check_semaphores(&checker, holds);
    bool *reported = history_alloc(NULL, holds->n, sizeof *reported);
    memset(reported, 0, holds->n * sizeof *reported);
    check_ended_before(&checker, holds, HISTORY_TOKEN_FELL, reported);
    check_granted_before(&checker, holds, reported);
    free(reported);

    const struct record **grants = sort_records(holds, &history->by_type[HISTORY_ACT], by_grant);
    check_repeats(&checker, grants, holds->n + history->by_type[HISTORY_ACT].n);
    check_actions(&checker, grants, holds->n + history->by_type[HISTORY_ACT].n);
    free(grants);
    check_actions_without_token(&checker, holds, &history->by_type[HISTORY_ACT]);

    struct records accepted = {.items = history_alloc(NULL, writes->n, sizeof *accepted.items)};
    for (size_t i = 0; i < writes->n; i++)
        if (writes->items[i].outcome == HISTORY_ACCEPTED) {
            accepted.items[accepted.n] = writes->items[i];
            accepted.items[accepted.n++].shared = false;
        }
    if (accepted.n) qsort(accepted.items, accepted.n, sizeof *accepted.items, by_start);
    check_ended_before(&checker, &accepted, HISTORY_STALE_WRITE, NULL);
    free(accepted.items);

    check_waits(&checker, holds, limits);
    check_waits(&checker, &history->by_type[HISTORY_WAIT], limits);
    check_fairness(&checker, holds, &history->by_type[HISTORY_WAIT], limits);
}
