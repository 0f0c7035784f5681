#include "lab/scenarios/fixture.h"

static void run(struct fixture *fixture) {
    struct server *redis = fixture_server(fixture);
    server_start_redis(redis, NULL);
    struct worker *a = fixture_worker(fixture, "A", redis->url);
    struct worker *b = fixture_worker(fixture, "B", redis->url);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    fixture_sleep(200);
    worker_release(fixture, a);
    worker_must_acquire(fixture, b, 5000);
    worker_write(fixture, b);
    fixture_sleep(200);
    fixture_fault(fixture, "network of A", "a delayed duplicate of A's write arrives");

    worker_write_unchecked(fixture, a);
    fixture_fault_end(fixture, "network of A", "all requests have arrived");
}

const struct scenario scenario_late_duplicate = {
    .name = "late-duplicate",
    .title = "a duplicate write arrives after the lock has changed hands",
    .summary = "A writes, retries because the reply is slow, and releases the lock. B acquires the "
               "lock and writes. The duplicate of A's write arrives last.",
    .assumption = "It is safe to release the lock once the write is acknowledged.",
    .explanation = "Networks and clients can duplicate requests, and a lock cannot recall them. "
                   "Only the resource can reject the duplicate, by checking its token.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_redis,
    .naive_breaks = true,
    .pawl_breaks = true,
    .quick = true,
    .run = run};
