#include "lab/scenarios/fixture.h"

static void run(struct fixture *fixture) {
    struct server *redis = fixture_server(fixture);
    server_start_redis(redis, NULL);
    fixture_set_ttl(fixture, 1500);

    struct worker *a = fixture_worker(fixture, "A", redis->url);
    struct worker *b = fixture_worker(fixture, "B", redis->url);
    struct worker *c = fixture_worker(fixture, "C", redis->url);

    worker_must_acquire(fixture, a, 5000);
    worker_pause(fixture, a);
    worker_must_acquire(fixture, b, 10000);
    worker_resume(fixture, a);
    worker_release(fixture, a);
    if (worker_try(fixture, c)) worker_write(fixture, c);
    fixture_sleep(300);
    worker_write(fixture, b);
}

const struct scenario scenario_stale_release = {
    .name = "stale-release",
    .title = "a holder with an expired lease releases another client's lock",
    .summary =
        "A is paused until its lease expires, and B acquires the lock. A resumes and releases, "
        "which deletes B's key. C then acquires the lock while B is still using it.",
    .assumption = "Release in a finally block, and nothing can go wrong.",
    .explanation = "A release must identify its grant. pawl sends the owner ID and the token, so a "
                   "release never affects another holder.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_del,
    .naive_breaks = true,
    .quick = true,
    .run = run};
