#include "lab/bench/bench.h"

const struct scenario_info bench_scenarios[SCENARIOS] = {
    [CYCLE] =
        {
            .name = "cycle",
            .description = "One client repeatedly acquires and releases an uncontended lock.",
            .run = bench_uncontended,
            .has_baseline = true,
            .columns = {OPS_S, P50_US, P99_US, CPU_US, SERVER_CPU_US, ROUND_TRIPS, RATIO},
        },
    [HANDOFF] =
        {
            .name = "handoff",
            .description =
                "Clients compete for one lock and request it again right after each "
                "release. The latency is the gap between one client's release and the next "
                "client's grant.",
            .run = bench_contended,
            .has_baseline = true,
            .columns = {OPS_S, HANDOFFS_S, P50_US, P99_US, GRANTS_MAX, GRANTS_MIN, REQUESTS, RATIO},
        },
    [RELAY] =
        {
            .name = "relay",
            .description =
                "Like handoff, but each client pauses after a release for about as long as "
                "the other clients need the lock.",
            .run = bench_contended,
            .has_baseline = true,
            .columns = {OPS_S, P50_US, WAIT_P99_US, GRANTS_MAX, GRANTS_MIN, REQUESTS, SERVER_CPU_US,
                        RATIO},
        },
    [MANY] =
        {
            .name = "many",
            .description = "One client acquires many locks from a single event loop.",
            .run = bench_many_locks,
            .has_baseline = true,
            .columns = {OPS_S, ACQUIRE_MS, CLOSE_MS, LONGEST_STEP_MS, BYTES_PER_LOCK, CONNECTIONS,
                        RATIO},
        },
    [THREADS] =
        {
            .name = "threads",
            .description = "Threads share one client. Each acquires and releases its own lock.",
            .run = bench_callers,
            .columns = {OPS_S, SPEEDUP, P50_US, P99_US, CPU_US, SERVER_CPU_US, REQUESTS,
                        ROUND_TRIPS, CONNECTIONS},
        },
    [ASYNC] =
        {
            .name = "async",
            .description = "Like threads, but all callers run in one event loop.",
            .run = bench_callers,
            .columns = {OPS_S, SPEEDUP, P50_US, P99_US, CPU_US, SERVER_CPU_US, REQUESTS,
                        ROUND_TRIPS, CONNECTIONS},
        },
    [HOLD] =
        {
            .name = "hold",
            .description =
                "One client holds many locks while its threads acquire and release others.",
            .run = bench_hold,
            .columns = {LOST, BYTES_PER_LOCK, ACQUIRE_MS, CLOSE_MS, OPS_S, P99_US,
                        SERVER_CPU_PERCENT, CONNECTIONS},
        },
    [SLOTS] =
        {
            .name = "slots",
            .description = "Like handoff, but the clients compete for a semaphore with four slots.",
            .run = bench_contended,
            .columns = {OPS_S, BUSY_PERCENT, WAIT_P99_US, GRANTS_MAX, GRANTS_MIN, REQUESTS,
                        SERVER_CPU_US},
        },
};
