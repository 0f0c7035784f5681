#include "lab/scenarios/fixture.h"
#include <stdlib.h>
#include <string.h>

static void run(struct fixture *fixture) {
    struct server *postgres = fixture_server(fixture);
    struct server *pooler = fixture_server(fixture);
    const char *names[] = {"B", "C", "D"};
    struct worker *waiting[3];

    server_start_postgres(postgres, "");
    fixture_init(fixture, postgres->url);
    server_start_pgbouncer(pooler, postgres, "session",
                           "default_pool_size = 4\nquery_wait_timeout = 3");

    const char *url = fixture_has_pawl(fixture) ? postgres->url : pooler->url;
    fixture_log(fixture,
                fixture_has_pawl(fixture)
                    ? "locks use direct connections, and queries use a pool of four"
                    : "locks and queries share a pool of four connections, pool_mode = session");

    struct worker *a = fixture_worker(fixture, "A", url);
    worker_must_acquire(fixture, a, 5000);
    for (int i = 0; i < 3; i++) {
        waiting[i] = fixture_worker(fixture, names[i], url);
        worker_acquire_begin(fixture, waiting[i], 6000);
        fixture_sleep(250); /* let this waiter connect before the next one */
    }

    char *text = server_sql(pooler->port, "SELECT 1");
    if (text && strcmp(text, "1") == 0) {
        fixture_log(fixture, "A's query runs");
        worker_write(fixture, a);
    } else
        fixture_violation(
            fixture,
            "the holder's query gets no connection, because the waiters have exhausted the pool");

    free(text);
    worker_release(fixture, a);
    if (worker_acquire_finish(fixture, waiting[0])) worker_release(fixture, waiting[0]);
}

const struct scenario scenario_pooler_starve = {
    .name = "pooler-starve",
    .title = "waiters exhaust the connection pool and block the holder",
    .summary = "A holds the lock on one of four pooled connections. Three waiters occupy the "
               "others. A needs another connection for its query, so A and the waiters deadlock.",
    .assumption = "Waiting for a lock costs nothing.",
    .explanation =
        "In a session pool, each waiter occupies a connection. pawl refuses poolers by default. It "
        "uses a few direct connections per process, regardless of the number of locks held.",
    .service = "postgresql",
    .needs = "initdb pgbouncer",
    .naive = &naive_postgresql,
    .naive_breaks = true,
    .run = run};
