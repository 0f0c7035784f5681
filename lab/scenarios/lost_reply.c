#include "lab/scenarios/fixture.h"

static bool key_exists(void *data) {
    return server_redis_int(*(int *)data, "EXISTS lock pawl:lock") == 1;
}

static void run(struct fixture *fixture) {
    struct server *redis = fixture_server(fixture);
    server_start_redis(redis, NULL);
    struct proxy *proxy = fixture_proxy(fixture, redis->port);
    char url[64];
    snprintf(url, sizeof url, "redis://127.0.0.1:%d", proxy_port(proxy));
    fixture_set_ttl(fixture, 1500);

    struct worker *a = fixture_worker(fixture, "A", url);
    struct worker *b = fixture_worker(fixture, "B", redis->url);

    worker_must_acquire(fixture, a, 5000); /* connects and loads the scripts before the fault */
    worker_release(fixture, a);
    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    fixture_fault(fixture, "network of A", "replies to A are dropped");

    worker_acquire_begin(fixture, a, 5000);
    fixture_wait_until(fixture, key_exists, &redis->port, 5000, "A's request to arrive");
    worker_kill(fixture, a);

    if (!worker_acquire(fixture, b, 6000))
        fixture_violation(fixture, "the dead client's lock never expires");
    else
        worker_write(fixture, b);
}

const struct scenario scenario_lost_reply = {
    .name = "lost-reply",
    .title = "a client is killed between the request and the reply",
    .summary = "A requests the lock, and Redis grants it. A is killed before it receives the reply "
               "or sets the expiry. B waits.",
    .assumption = "SETNX followed by EXPIRE always gives the key a TTL.",
    .explanation = "A client can crash between two requests. The grant and its TTL must be set "
                   "atomically, so that a crash blocks the lock for at most one TTL.",
    .service = "redis",
    .needs = "redis-server",
    .naive = &naive_setnx,
    .naive_breaks = true,
    .quick = true,
    .run = run};
