#include "lab/scenarios/fixture.h"

static void play(struct fixture *s) {
    struct server *redis = fixture_server(s);
    server_start_redis(redis, NULL);
    fixture_ttl(s, 1500);
    struct worker *a = fixture_worker(s, "A", redis->url), *b = fixture_worker(s, "B", redis->url),
                  *c = fixture_worker(s, "C", redis->url);
    worker_must_acquire(s, a, 5000);
    worker_pause(s, a);
    worker_must_acquire(s, b, 10000);
    worker_resume(s, a);
    worker_release(s, a);
    if (worker_try(s, c)) worker_write(s, c);
    fixture_wait(s, 300);
    worker_write(s, b);
}

const struct scenario scenario_stale_release = {
    .name = "stale-release",
    .title = "a holder whose lease is over releases the lock of another one",
    .happens = "A is paused past its lease. B gets the lock. A wakes up and releases, as it must. "
               "C finds the lock "
               "free, and has it "
               "together with B.",
    .believed = "Release in a finally block, and nothing can go wrong.",
    .truth = "A release must say which grant it means. pawl's names the owner value and the token, "
             "and does nothing to "
             "others.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_del,
    .naive_breaks = true,
    .quick = true,
    .play = play};
