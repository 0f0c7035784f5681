#include "lab/scenarios/fixture.h"

static void play(struct fixture *s) {
    struct server *redis = fixture_server(s);
    server_start_redis(redis, NULL);
    struct worker *a = fixture_worker(s, "A", redis->url), *b = fixture_worker(s, "B", redis->url);
    worker_must_acquire(s, a, 5000);
    worker_write(s, a);
    fixture_wait(s, 200);
    worker_release(s, a);
    worker_must_acquire(s, b, 5000);
    worker_write(s, b);
    fixture_wait(s, 200);
    fixture_fault(s, "network of A",
                  "A's write was sent twice, for its answer was late; the second one arrives now");
    worker_write_late(s, a);
    fixture_fault_over(s, "network of A", "everything has arrived");
}

const struct scenario scenario_late_duplicate = {
    .name = "late-duplicate",
    .title = "a command arrives a second time, after the lock has moved on",
    .happens = "A writes and releases properly. B takes the lock and writes. A repetition of A's "
               "write, sent when the "
               "answer was "
               "late, arrives after it.",
    .believed = "Whoever releases only after the answer has come is safe.",
    .truth = "Networks and clients repeat requests. No lock can call a request back; the resource "
             "refuses it by its token.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_redis,
    .naive_breaks = true,
    .pawl_breaks = true,
    .quick = true,
    .play = play};
