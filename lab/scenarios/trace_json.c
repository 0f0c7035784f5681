/* Converts traces to JSON, for `run --json`, `run --save` and lab/report. */
#include "lab/scenarios/fixture.h"
#include "os/clock.h"

static const char *span_name(int i) {
    return (const char *const[]){"hold", "wait", "pause", "fault"}[i];
}

static const char *point_name(int i) {
    return (const char *const[]){"accepted", "stale", "refused", "killed", "lost"}[i];
}

static json_t *summary_json(const struct trace *trace) {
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

static json_t *description_json(const struct scenario *scenario) {
    return json_pack("{s:s,s:s,s:s,s:s,s:s,s:s,s:I}", "title", scenario->title, "summary",
                     scenario->summary, "assumption", scenario->assumption, "explanation",
                     scenario->explanation, "naive_lock", scenario_recipe(scenario), "version",
                     PAWL_VERSION_TEXT, "time", (json_int_t)(clock_wall_us() / 1000000));
}

json_t *trace_to_json(const struct trace *trace) {
    json_t *object = summary_json(trace);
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

    json_t *timeline =
        json_pack("{s:I,s:I,s:o,s:o,s:o}", "began", (json_int_t)trace->began, "ended",
                  (json_int_t)trace->ended, "spans", spans, "points", points, "steps", steps);
    json_object_set_new(object, "timeline", timeline);
    json_object_set_new(object, "about", description_json(scenario_find(trace->scenario)));
    return object;
}
