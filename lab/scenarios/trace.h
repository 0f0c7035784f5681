/* The record of one variant of a scenario: its holds, writes and faults, and a summary. Times come
 * from clock_now_ns. */
#ifndef PAWL_LAB_SCENARIOS_TRACE_H
#define PAWL_LAB_SCENARIOS_TRACE_H
#include "lab/history/history.h"
#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

enum variant { VARIANT_NAIVE, VARIANT_PAWL, VARIANT_GUARDED, VARIANTS };
enum span_kind { SPAN_HOLD, SPAN_WAIT, SPAN_PAUSE, SPAN_FAULT, SPAN_KINDS };
enum point_kind {
    POINT_ACCEPTED,
    POINT_STALE,
    POINT_REFUSED,
    POINT_KILLED,
    POINT_LOST,
    POINT_KINDS
};

enum verdict { VERDICT_HELD, VERDICT_BROKE, VERDICT_SKIPPED, VERDICT_FAILED, VERDICTS };

/* An interval in one lane of the timeline. */
struct span {
    enum span_kind kind;
    char actor[24]; /* a worker, or a part of the service */
    int64_t from;
    int64_t to;                   /* INT64_MAX while the span is open */
    int64_t requested;            /* for a hold, the time of the acquire call */
    int64_t token;                /* the token of a hold, or 0 */
    enum history_outcome outcome; /* how a hold or a wait ended */
    bool overlap;                 /* this hold overlaps another hold */
    char text[96];
};

struct point {
    enum point_kind kind;
    char actor[24];
    int64_t at;
    int hold; /* for a write, the index of its hold in `spans` */
    char text[160];
};

struct step {
    int64_t at;
    char text[240];
};

struct trace {
    char scenario[40];
    enum variant variant;
    struct span *spans;
    struct point *points;
    struct step *steps;
    int n_spans;
    int n_points;
    int n_steps;
    int64_t began;
    int64_t ended;

    /* The summary. */
    uint64_t holds;
    uint64_t overlaps;
    uint64_t stale_accepted;
    uint64_t stale_refused;
    uint64_t token_regressions;
    double max_gap_ms; /* longest time that the lock was free while a worker waited */
    enum verdict verdict;
    bool expected;    /* the verdict is the one that the scenario predicts */
    char reason[240]; /* explains any verdict other than VERDICT_HELD */
};

struct span *trace_add_span(struct trace *trace, enum span_kind kind, const char *actor,
                            int64_t from);
struct point *trace_add_point(struct trace *trace, enum point_kind kind, const char *actor,
                              int64_t at);
void trace_add_step(struct trace *trace, int64_t at, const char *text);

/* Computes the summary from the spans and points. If the scenario has already set `reason`, that
 * counts as a violation. */
void trace_summarize(struct trace *trace);

/* Returns the summary, which --json prints, with two more members that --save also writes: "about"
 * describes the scenario, and "timeline" has the spans, points and steps. */
json_t *trace_to_json(const struct trace *trace);

const char *variant_name(enum variant variant);
const char *verdict_name(enum verdict verdict);
#endif
