/* Checks a torture run against the guarantees of its backend in docs/guarantees.md. */
#include "lab/harness/command.h"
#include "lab/torture/overlaps.h"
#include "lab/torture/workload.h"
#include "os/clock.h"
#include <inttypes.h>
#include <jansson.h>
#include <stdlib.h>

int64_t torture_length_ms(const struct torture_options *options) {
    return (int64_t)(options->minutes * 60e3);
}

struct torture_result {
    struct history_result history;
    struct overlaps overlaps;
    uint64_t stuck;
};

bool torture_has_recovered(const struct torture_run *run, const struct torture_worker *worker) {
    return run->recovery_ns && worker->last_grant_ns >= run->recovery_ns;
}

uint64_t torture_count_stuck(const struct torture_run *run) {
    uint64_t n = 0;
    for (int i = 0; i < run->n_workers; i++)
        n += !torture_has_recovered(run, &run->workers[i]);
    return n;
}

static struct torture_result check_run(struct torture_run *run) {
    struct torture_result result = {.stuck = torture_count_stuck(run)};
    struct history_limits limits = {.can_have_lost = overlaps_can_have_lost, .context = run};
    history_check(run->history, &limits, &result.history);
    result.overlaps = overlaps_count(run);

    for (int i = 0; i < run->n_workers; i++)
        if (!torture_has_recovered(run, &run->workers[i]))
            fprintf(stderr, "  stuck: %s acquired no lock after the faults ended\n",
                    run->workers[i].name);
    return result;
}

static void set_count(json_t *object, const char *key, uint64_t count) {
    json_object_set_new(object, key, json_integer((json_int_t)count));
}

static void print_json(const struct torture_run *run, const struct torture_result *result,
                       uint64_t regressions, uint64_t stale, bool violated) {
    json_t *faults = json_object();
    for (int kind = 0; kind < FAULT_KINDS; kind++)
        if (run->fault_counts[kind])
            json_object_set_new(faults, fault_name((enum fault_kind)kind),
                                json_integer(run->fault_counts[kind]));

    json_t *report =
        json_pack("{s:s,s:f,s:I,s:s}", "backend", run->options->target->name, "minutes",
                  run->options->minutes, "seed", (json_int_t)run->options->seed, "guard",
                  run->options->guard_on_service ? "service" : "dir");
    json_object_set_new(report, "rtt_ms", json_real((double)run->options->rtt_ns / 1e6));
    set_count(report, "callers", (uint64_t)run->options->callers);
    json_object_set_new(report, "workload", json_string(workload_names[run->options->workload]));
    set_count(report, "grants", run->grants);
    set_count(report, "lost", run->lost);
    set_count(report, "overlaps", result->overlaps.forbidden);
    set_count(report, "overlaps_permitted", result->overlaps.permitted);
    set_count(report, "accepted", run->accepted);
    set_count(report, "stale_accepted", stale);
    set_count(report, "stale_refused", run->refused);
    set_count(report, "indeterminate", run->indeterminate);
    set_count(report, "token_regressions", regressions);
    set_count(report, "stuck", result->stuck);
    set_count(report, "leaked", run->leaked);
    set_count(report, "holders_max", result->history.holders_max);
    set_count(report, "concurrent_readers", result->overlaps.concurrent_readers);
    set_count(report, "crashes", run->crashes);
    set_count(report, "unreachable", run->failed);
    set_count(report, "faults_scheduled", (uint64_t)run->next_fault);
    if (run->cluster.prefix) {
        set_count(report, "migrations", (uint64_t)run->cluster.migrations);
        set_count(report, "failovers", (uint64_t)run->cluster.failovers);
    }
    if (run->failover.ops) set_count(report, "failovers", (uint64_t)run->failover.completed);
    json_object_set_new(report, "faults", faults);
    json_object_set_new(report, "last_failure", json_string(run->last_failure));
    json_object_set_new(report, "verdict", json_string(violated ? "violated" : "ok"));
    lab_print_json(report, JSON_REAL_PRECISION(12));
}

static void print_text(const struct torture_run *run, const struct torture_result *result,
                       uint64_t regressions, uint64_t stale, bool violated) {
    printf("torture %s, %.1f minutes, seed %" PRId64 ": %" PRIu64 " grants (%" PRIu64
           " lost), %" PRIu64 " busy, %" PRIu64 " unreachable, %" PRIu64
           " writes accepted, %" PRIu64 " stale writes rejected, %" PRIu64
           " indeterminate (guard: %s)\n  faults injected:",
           run->options->target->name, run->options->minutes, run->options->seed, run->grants,
           run->lost, run->busy, run->failed, run->accepted, run->refused, run->indeterminate,
           run->options->guard_on_service ? "service" : "dir");
    for (int kind = 0; kind < FAULT_KINDS; kind++)
        if (run->fault_counts[kind])
            printf(" %s %d", fault_name((enum fault_kind)kind), run->fault_counts[kind]);
    if (run->cluster.prefix)
        printf("\n  migrations %d, failovers %d", run->cluster.migrations, run->cluster.failovers);
    if (run->failover.ops) printf("\n  failovers %d", run->failover.completed);

    if (run->options->workload == WORKLOAD_SLOTS)
        printf("\n  most holders of a semaphore: %" PRIu64, result->history.holders_max);
    if (run->options->workload == WORKLOAD_READERS)
        printf("\n  pairs of concurrent readers: %" PRIu64, result->overlaps.concurrent_readers);
    printf("\n  overlaps %" PRIu64 " (and %" PRIu64
           " that the guarantees permit), token regressions %" PRIu64
           ", stale writes accepted %" PRIu64 ", stuck workers %" PRIu64 ", leaked locks %" PRIu64
           ", crashes %" PRIu64 "\n  %s\n",
           result->overlaps.forbidden, result->overlaps.permitted, regressions, stale,
           result->stuck, run->leaked, run->crashes, violated ? "VIOLATED" : "ok");
    if (*run->last_failure) printf("  last failure: %s\n", run->last_failure);
}

static int print_result(const struct torture_run *run, const struct torture_result *result) {
    uint64_t regressions =
        result->history.faults[HISTORY_TOKEN_FELL] + result->history.faults[HISTORY_TOKEN_REPEATED];
    uint64_t stale = result->history.faults[HISTORY_STALE_WRITE];
    bool violated = result->overlaps.forbidden + regressions + stale + result->stuck + run->leaked +
                        run->crashes >
                    0;

    (run->options->json ? print_json : print_text)(run, result, regressions, stale, violated);
    FILE *out = run->options->json ? stderr : stdout;
    for (int kind = 0; kind < HISTORY_FAULTS; kind++)
        for (uint64_t i = 0; violated && kind != HISTORY_OVERLAP &&
                             i < result->history.faults[kind] && i < HISTORY_EXAMPLES;
             i++)
            fprintf(out, "  %s\n", result->history.examples[kind][i]);
    return violated ? LAB_VIOLATION : LAB_OK;
}

int torture_check(struct torture_run *run) {
    struct torture_result result = check_run(run);
    return print_result(run, &result);
}
