#include "lab/scenarios/fixture.h"
#include <stdlib.h>
#include <string.h>

static void play(struct fixture *s) {
    struct server *postgres = fixture_server(s), *pooler = fixture_server(s);
    const char *names[] = {"B", "C", "D"};
    struct worker *waiting[3];
    server_start_postgres(postgres, "");
    fixture_init(s, postgres->url);
    server_start_pgbouncer(pooler, postgres, "session",
                           "default_pool_size = 4\nquery_wait_timeout = 3");
    const char *url = fixture_has_pawl(s) ? postgres->url : pooler->url;
    fixture_say(
        s, fixture_has_pawl(s)
               ? "the locks have connections of their own; the application's four are in the pool"
               : "locks and queries share a pool of four connections, pool_mode = session");
    struct worker *a = fixture_worker(s, "A", url);
    worker_must_acquire(s, a, 5000);
    for (int i = 0; i < 3; i++) {
        waiting[i] = fixture_worker(s, names[i], url);
        worker_take_start(s, waiting[i], 6000);
        fixture_wait(s, 250); /* it is connected and waits, before the next one comes */
    }
    char *text = server_sql(pooler->port, "SELECT 1");
    if (text && strcmp(text, "1") == 0) {
        fixture_say(s, "A's query runs");
        worker_write(s, a);
    } else
        fixture_broke(
            s,
            "the holder's query gets no connection: all are taken by those who wait for the lock");
    free(text);
    worker_release(s, a);
    if (worker_take_end(s, waiting[0])) worker_release(s, waiting[0]);
}

const struct scenario scenario_pooler_starve = {
    .name = "pooler-starve",
    .title = "waiters take all connections of the pool, and the holder cannot work",
    .happens = "A has the lock in a session of the pool. Three others wait for it, each in a "
               "connection. The pool of "
               "four is empty: A's "
               "own query waits for those who wait for A.",
    .believed = "Waiting for a lock costs nothing.",
    .truth = "In a session pool each waiter pins a connection. pawl refuses a pooler unless told "
             "otherwise, so locks "
             "have connections of "
             "their own, few for each process however many locks it holds.",
    .service = "postgresql",
    .needs = "initdb pgbouncer",
    .naive = &naive_postgresql,
    .naive_breaks = true,
    .play = play};
