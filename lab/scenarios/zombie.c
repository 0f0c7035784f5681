/* A holder is paused for longer than its lease. This failure affects every lock with a TTL. */
#include "lab/scenarios/fixture.h"

static void run(struct fixture *fixture, int64_t ttl_ms, int64_t pause_ms) {
    struct server *redis = fixture_server(fixture);
    server_start_redis(redis, NULL);
    fixture_set_ttl(fixture, ttl_ms);

    struct worker *a = fixture_worker(fixture, "A", redis->url);
    struct worker *b = fixture_worker(fixture, "B", redis->url);

    worker_must_acquire(fixture, a, 5000);
    fixture_log(fixture, "A checks that it holds the lock and is about to write");
    worker_pause(fixture, a);
    worker_acquire_begin(fixture, b, ttl_ms + 10000);
    fixture_sleep(pause_ms * 3 / 4); /* A's lease expires during this wait */
    if (!worker_acquire_finish(fixture, b)) fixture_fail(fixture, "B did not acquire the lock");

    worker_write(fixture, b);
    fixture_sleep(pause_ms / 4);
    worker_resume(fixture, a);
    worker_write_unchecked(fixture, a);
}

static void run_short(struct fixture *fixture) {
    run(fixture, 300, 500);
}

static void run_long(struct fixture *fixture) {
    run(fixture, 10000, 15000);
}

static const char summary[] = "A holds the lock and is about to write. Garbage collection, "
                              "swapping or a suspended VM pauses it for longer than its lease. B "
                              "acquires the lock and writes. A resumes and overwrites B's data.";
static const char assumption[] = "A write is safe if the client checks the lock just before it.";
static const char explanation[] =
    "Any amount of time can pass between the check and the write. Only the resource can reject the "
    "stale write, by checking its token.";

#define ZOMBIE                                                                                     \
    .summary = summary, .assumption = assumption, .explanation = explanation, .service = "redis",  \
    .needs = "redis-server", .naive = &naive_redis, .naive_breaks = true, .pawl_breaks = true

const struct scenario scenario_zombie = {
    .name = "zombie",
    .title = "a holder is paused for longer than its lease (TTL 300 ms, pause 500 ms)",
    ZOMBIE,
    .quick = true,
    .run = run_short};

const struct scenario scenario_zombie_long = {
    .name = "zombie-long",
    .title = "a holder is paused for longer than a typical lease (TTL 10 s, pause 15 s)",
    ZOMBIE,
    .run = run_long};
