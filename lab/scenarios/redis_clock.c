#include "lab/scenarios/fixture.h"

static void run(struct fixture *fixture) {
    struct server *redis = fixture_server(fixture);
    redis->preload = skew_library();
    server_start_redis(redis, NULL);
    fixture_set_ttl(fixture, 10000);

    struct worker *a = fixture_worker(fixture, "A", redis->url);
    struct worker *b = fixture_worker(fixture, "B", redis->url);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    fixture_sleep(300);
    skew_set(redis, 11000);
    fixture_fault(fixture, "clock of Redis", "the Redis server's clock jumps forward by 11 s");

    worker_must_acquire(fixture, b, 5000);
    worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

const struct scenario scenario_redis_clock = {
    .name = "redis-clock",
    .title = "the Redis server's clock jumps forward (TTL 10 s, jump 11 s)",
    .summary =
        "A acquires the lock for 10 s. An administrator, a hypervisor or NTP moves the server's "
        "clock forward by 11 s. The key expires immediately, and B acquires the lock.",
    .assumption = "A TTL measures elapsed time.",
    .explanation = "Redis stores the expiry as a wall-clock time. A cannot detect the loss before "
                   "its next renewal, but a guard rejects its stale write.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_redis,
    .naive_breaks = true,
    .pawl_breaks = true,
    .quick = true,
    .run = run};
