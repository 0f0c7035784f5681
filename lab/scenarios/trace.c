#include "lab/scenarios/trace.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char *const variants[] = {"plain", "pawl", "guarded"};
static const char *const verdicts[] = {"held", "broke", "skipped", "failed"};

const char *variant_name(enum variant variant) {
    return variants[variant];
}

const char *verdict_name(enum verdict verdict) {
    return verdicts[verdict];
}

/* Grows an array of n items to fit one more. The capacity doubles whenever n is a power of two. */
static void *grow_array(void *old, int n, size_t item_size) {
    if (n & (n - 1)) return old;
    void *array = realloc(old, (n ? 2 * (size_t)n : 1) * item_size);
    if (!array) abort();
    return array;
}

struct span *trace_add_span(struct trace *trace, enum span_kind kind, const char *actor,
                            int64_t from) {
    trace->spans = grow_array(trace->spans, trace->n_spans, sizeof *trace->spans);
    struct span *span = &trace->spans[trace->n_spans++];
    *span = (struct span){.kind = kind, .from = from, .to = INT64_MAX, .requested = from};
    snprintf(span->actor, sizeof span->actor, "%s", actor);
    return span;
}

struct point *trace_add_point(struct trace *trace, enum point_kind kind, const char *actor,
                              int64_t at) {
    trace->points = grow_array(trace->points, trace->n_points, sizeof *trace->points);
    struct point *point = &trace->points[trace->n_points++];
    *point = (struct point){.kind = kind, .at = at, .hold = -1};
    snprintf(point->actor, sizeof point->actor, "%s", actor);
    return point;
}

void trace_add_step(struct trace *trace, int64_t at, const char *text) {
    trace->steps = grow_array(trace->steps, trace->n_steps, sizeof *trace->steps);
    int i = trace->n_steps++;

    /* Steps can be reported late, so insert them in time order. */
    for (; i > 0 && trace->steps[i - 1].at > at; i--)
        trace->steps[i] = trace->steps[i - 1];
    struct step *step = &trace->steps[i];
    step->at = at;
    snprintf(step->text, sizeof step->text, "%s", text);
}

/* --- the summary --- */

/* Returns a value that orders grants. With pawl this is the token. Naive tokens are missing or
 * unreliable, so naive grants are ranked by start time. */
static uint64_t grant_order(const struct trace *trace, int hold) {
    uint64_t order = 1;
    if (hold < 0) return 0;
    if (trace->variant != VARIANT_NAIVE) return (uint64_t)trace->spans[hold].token;
    for (int i = 0; i < trace->n_spans; i++)
        order +=
            trace->spans[i].kind == SPAN_HOLD && trace->spans[i].from < trace->spans[hold].from;
    return order;
}

static bool is_write(const struct point *point) {
    return point->kind == POINT_ACCEPTED || point->kind == POINT_STALE ||
           point->kind == POINT_REFUSED;
}

static void add_events(const struct trace *trace, struct history *history) {
    for (int i = 0; i < trace->n_spans; i++) {
        const struct span *span = &trace->spans[i];
        if (span->kind != SPAN_HOLD && span->kind != SPAN_WAIT) continue;
        history_add(history, &(struct history_event){.type = span->kind == SPAN_HOLD ? HISTORY_HOLD
                                                                                     : HISTORY_WAIT,
                                                     .outcome = span->outcome,
                                                     .worker = span->actor,
                                                     .lock = "lock",
                                                     .token = (uint64_t)span->token,
                                                     .start = span->from,
                                                     .end = span->to,
                                                     .requested = span->requested});
    }

    for (int i = 0; i < trace->n_points; i++) {
        const struct point *point = &trace->points[i];
        if (!is_write(point)) continue;
        history_add(history, &(struct history_event){.type = HISTORY_WRITE,
                                                     .outcome = point->kind == POINT_REFUSED
                                                                    ? HISTORY_REFUSED
                                                                    : HISTORY_ACCEPTED,
                                                     .worker = point->actor,
                                                     .lock = "resource",
                                                     .token = grant_order(trace, point->hold),
                                                     .start = point->at,
                                                     .end = point->at,
                                                     .requested = HISTORY_NEVER});
    }
}

static void mark_overlaps(struct trace *trace) {
    for (int i = 0; i < trace->n_spans; i++)
        for (int k = 0; k < trace->n_spans; k++) {
            struct span *a = &trace->spans[i];
            struct span *b = &trace->spans[k];
            if (i == k || a->kind != SPAN_HOLD || b->kind != SPAN_HOLD) continue;
            if (a->from < b->to && b->from < a->to) a->overlap = b->overlap = true;
        }
}

static void mark_stale(struct trace *trace) {
    for (int i = 0; i < trace->n_points; i++)
        for (int k = 0; k < trace->n_points; k++) {
            struct point *late = &trace->points[i];
            struct point *before = &trace->points[k];
            if (late->kind != POINT_ACCEPTED ||
                (before->kind != POINT_ACCEPTED && before->kind != POINT_STALE))
                continue;
            if (before->at < late->at &&
                grant_order(trace, before->hold) > grant_order(trace, late->hold))
                late->kind = POINT_STALE;
        }
}

/* Returns the longest time in ms that a worker waited while the lock was free. Traces are small, so
 * a quadratic search is acceptable. */
static double longest_gap(const struct trace *trace) {
    int64_t longest = 0;
    for (int i = 0; i < trace->n_spans; i++) {
        const struct span *request = &trace->spans[i];
        if (request->kind != SPAN_HOLD && request->kind != SPAN_WAIT) continue;
        int64_t wait_end = request->kind == SPAN_HOLD ? request->from : request->to;
        int64_t since = request->requested;
        if (wait_end == INT64_MAX) continue;
        for (int k = 0; k < trace->n_spans; k++) {
            const struct span *held = &trace->spans[k];
            if (held->kind == SPAN_HOLD && held != request && held->from < wait_end &&
                held->to > since)
                since = held->to;
        }
        if (wait_end - since > longest) longest = wait_end - since;
    }
    return (double)longest / 1e6;
}

static void append_reason(struct trace *trace, const char *reason) {
    size_t used = strlen(trace->reason);
    snprintf(trace->reason + used, sizeof trace->reason - used, "%s%s", used ? "; " : "", reason);
}

static void set_verdict(struct trace *trace) {
    if (trace->stale_accepted) append_reason(trace, "a stale write was accepted");
    if (trace->token_regressions) append_reason(trace, "a token did not increase");

    /* A guard makes overlapping holds harmless. */
    if (trace->overlaps && trace->variant != VARIANT_GUARDED)
        append_reason(trace, "two clients held the lock at once");

    trace->verdict = *trace->reason ? VERDICT_BROKE : VERDICT_HELD;
}

void trace_summarize(struct trace *trace) {
    struct history_result result;
    struct history *history = history_new();

    for (int i = 0; i < trace->n_spans; i++)
        if (trace->spans[i].to == INT64_MAX) trace->spans[i].to = trace->ended;
    mark_overlaps(trace);
    mark_stale(trace);
    add_events(trace, history);
    history_check(history, NULL, &result);
    history_free(history);
    trace->holds = result.holds;
    trace->overlaps = result.faults[HISTORY_OVERLAP];
    trace->stale_accepted = result.faults[HISTORY_STALE_WRITE];
    trace->token_regressions =
        result.faults[HISTORY_TOKEN_FELL] + result.faults[HISTORY_TOKEN_REPEATED];
    trace->stale_refused = 0;
    for (int i = 0; i < trace->n_points; i++)
        trace->stale_refused += trace->points[i].kind == POINT_REFUSED;
    trace->max_gap_ms = longest_gap(trace);
    set_verdict(trace);
}
