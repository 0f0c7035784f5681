/* Converts traces to and from JSON, for the pipe to the runner and for `run --save`. */
#include "lab/scenarios/trace.h"
#include <stdlib.h>
#include <string.h>

static int index_of(const char *name, const char *(*name_of)(int), int n) {
    for (int i = 0; name && i < n; i++)
        if (strcmp(name_of(i), name) == 0) return i;
    return -1;
}

static const char *span_name(int i) {
    return (const char *const[]){"hold", "wait", "pause", "fault"}[i];
}

static const char *point_name(int i) {
    return (const char *const[]){"accepted", "stale", "refused", "killed", "lost"}[i];
}

static const char *variant_at(int i) {
    return variant_name((enum variant)i);
}

static const char *verdict_at(int i) {
    return verdict_name((enum verdict)i);
}

static const char *outcome_at(int i) {
    return history_outcome_name((enum history_outcome)i);
}

json_t *trace_summary_json(const struct trace *trace) {
    json_t *object = json_pack("{s:s,s:s,s:I,s:I,s:I,s:I,s:I,s:f,s:s,s:b}", "scenario",
                               trace->scenario, "variant", variant_name(trace->variant), "holds",
                               (json_int_t)trace->holds, "overlaps", (json_int_t)trace->overlaps,
                               "stale_accepted", (json_int_t)trace->stale_accepted, "stale_refused",
                               (json_int_t)trace->stale_refused, "token_regressions",
                               (json_int_t)trace->token_regressions, "max_gap_ms",
                               (double)(int64_t)(trace->max_gap_ms * 10) / 10, "verdict",
                               verdict_name(trace->verdict), "expected", trace->expected);

    if (*trace->reason) json_object_set_new(object, "why", json_string(trace->reason));
    return object;
}

json_t *trace_to_json(const struct trace *trace) {
    json_t *object = trace_summary_json(trace);
    json_t *spans = json_array();
    json_t *points = json_array();
    json_t *steps = json_array();

    for (int i = 0; i < trace->n_spans; i++) {
        const struct span *span = &trace->spans[i];
        json_array_append_new(
            spans,
            json_pack("{s:s,s:s,s:I,s:I,s:I,s:I,s:s,s:b,s:s}", "kind", span_name((int)span->kind),
                      "who", span->actor, "from", (json_int_t)span->from, "to",
                      (json_int_t)span->to, "asked", (json_int_t)span->requested, "token",
                      (json_int_t)span->token, "outcome", history_outcome_name(span->outcome),
                      "overlap", span->overlap, "text", span->text));
    }

    for (int i = 0; i < trace->n_points; i++) {
        const struct point *point = &trace->points[i];
        json_array_append_new(points, json_pack("{s:s,s:s,s:I,s:i,s:s}", "kind",
                                                point_name((int)point->kind), "who", point->actor,
                                                "at", (json_int_t)point->at, "hold", point->hold,
                                                "text", point->text));
    }

    for (int i = 0; i < trace->n_steps; i++)
        json_array_append_new(steps, json_pack("{s:I,s:s}", "at", (json_int_t)trace->steps[i].at,
                                               "text", trace->steps[i].text));
    json_object_set_new(object, "began", json_integer(trace->began));
    json_object_set_new(object, "ended", json_integer(trace->ended));
    json_object_set_new(object, "spans", spans);
    json_object_set_new(object, "points", points);
    json_object_set_new(object, "steps", steps);
    return object;
}

static bool read_span(json_t *json, struct trace *trace) {
    const char *kind;
    const char *actor;
    const char *outcome;
    const char *text;
    json_int_t start;
    json_int_t end;
    json_int_t requested;
    json_int_t token;
    int overlap;
    if (json_unpack(json, "{s:s,s:s,s:I,s:I,s:I,s:I,s:s,s:b,s:s}", "kind", &kind, "who", &actor,
                    "from", &start, "to", &end, "asked", &requested, "token", &token, "outcome",
                    &outcome, "overlap", &overlap, "text", &text))
        return false;

    int kind_index = index_of(kind, span_name, SPAN_KINDS);
    int outcome_index = index_of(outcome, outcome_at, HISTORY_OUTCOMES);
    if (kind_index < 0 || outcome_index < 0) return false;

    struct span *span = trace_add_span(trace, (enum span_kind)kind_index, actor, start);
    span->to = end;
    span->requested = requested;
    span->token = token;
    span->outcome = (enum history_outcome)outcome_index;
    span->overlap = overlap;
    snprintf(span->text, sizeof span->text, "%s", text);
    return true;
}

static bool read_point(json_t *json, struct trace *trace) {
    const char *kind;
    const char *actor;
    const char *text;
    json_int_t at;
    int hold;
    if (json_unpack(json, "{s:s,s:s,s:I,s:i,s:s}", "kind", &kind, "who", &actor, "at", &at, "hold",
                    &hold, "text", &text))
        return false;

    int kind_index = index_of(kind, point_name, POINT_KINDS);
    if (kind_index < 0) return false;

    struct point *point = trace_add_point(trace, (enum point_kind)kind_index, actor, at);
    point->hold = hold;
    snprintf(point->text, sizeof point->text, "%s", text);
    return true;
}

/* The name is used as a file name and in HTML, so only safe characters are allowed. */
static bool is_safe_name(const char *text) {
    size_t n = strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789-");
    return n > 0 && !text[n] && n < sizeof((struct trace *)0)->scenario;
}

static bool read_summary(json_t *json, struct trace *trace) {
    const char *scenario;
    const char *variant;
    const char *verdict;
    const char *reason = "";
    json_int_t holds;
    json_int_t overlaps;
    json_int_t accepted;
    json_int_t refused;
    json_int_t regressions;
    json_int_t began;
    json_int_t ended;
    double gap;
    int expected;
    if (json_unpack(json, "{s:s,s:s,s:I,s:I,s:I,s:I,s:I,s:F,s:s,s:b,s?s,s:I,s:I}", "scenario",
                    &scenario, "variant", &variant, "holds", &holds, "overlaps", &overlaps,
                    "stale_accepted", &accepted, "stale_refused", &refused, "token_regressions",
                    &regressions, "max_gap_ms", &gap, "verdict", &verdict, "expected", &expected,
                    "why", &reason, "began", &began, "ended", &ended))
        return false;

    int variant_index = index_of(variant, variant_at, VARIANTS);
    int verdict_index = index_of(verdict, verdict_at, VERDICTS);
    if (variant_index < 0 || verdict_index < 0 || !is_safe_name(scenario)) return false;

    *trace = (struct trace){.variant = (enum variant)variant_index,
                            .verdict = (enum verdict)verdict_index,
                            .holds = (uint64_t)holds,
                            .overlaps = (uint64_t)overlaps,
                            .stale_accepted = (uint64_t)accepted,
                            .stale_refused = (uint64_t)refused,
                            .token_regressions = (uint64_t)regressions,
                            .max_gap_ms = gap,
                            .expected = expected,
                            .began = began,
                            .ended = ended};
    snprintf(trace->scenario, sizeof trace->scenario, "%s", scenario);
    snprintf(trace->reason, sizeof trace->reason, "%s", reason);
    return true;
}

bool trace_from_json(json_t *json, struct trace *ret) {
    struct trace trace;
    size_t i;
    json_t *item;
    if (!json_is_object(json) || !read_summary(json, &trace)) return false;

    bool ok = true;
    json_array_foreach(json_object_get(json, "spans"), i, item) ok = ok && read_span(item, &trace);
    json_array_foreach(json_object_get(json, "points"), i, item) ok =
        ok && read_point(item, &trace);
    json_array_foreach(json_object_get(json, "steps"), i, item) {
        json_int_t at;
        const char *text;
        ok = ok && !json_unpack(item, "{s:I,s:s}", "at", &at, "text", &text);
        if (ok) trace_add_step(&trace, at, text);
    }

    if (ok)
        *ret = trace;
    else
        trace_free(&trace);
    return ok;
}
