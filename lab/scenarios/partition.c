#include "lab/scenarios/fixture.h"

static void run(struct fixture *fixture) {
    struct server *redis = fixture_server(fixture);
    server_start_redis(redis, NULL);
    struct proxy *proxy = fixture_proxy(fixture, redis->port);
    char url[64];
    snprintf(url, sizeof url, "redis://127.0.0.1:%d", proxy_port(proxy));
    fixture_set_ttl(fixture, 1500);

    struct worker *a = fixture_worker(fixture, "A", url);
    struct worker *b = fixture_worker(fixture, "B", redis->url);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    proxy_freeze(proxy, true);
    fixture_fault(fixture, "network of A", "A is partitioned from Redis");

    worker_must_acquire(fixture, b, 15000);
    worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
    proxy_freeze(proxy, false);
    fixture_fault_end(fixture, "network of A", "the partition heals");
    worker_write(fixture, a);
}

const struct scenario scenario_partition = {
    .name = "partition",
    .title = "the holder is partitioned from the lock service, but not from the resource",
    .summary = "A holds the lock and loses its connection to Redis. Its lease expires. B acquires "
               "the lock and writes, while A keeps writing.",
    .assumption = "Leases expire, so a partition only causes a delay.",
    .explanation =
        "Redis cannot notify A that the lease has expired. pawl keeps a local deadline and reports "
        "the loss in time. A write that is already in flight still needs a guard.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_redis,
    .naive_breaks = true,
    .quick = true,
    .run = run};
