/* Scenarios for session-level advisory locks in PostgreSQL. */
#include "lab/scenarios/fixture.h"
#include <signal.h>
#include <stdlib.h>
#include <string.h>

static void run_leak(struct fixture *fixture) {
    struct server *postgres = fixture_server(fixture);
    struct server *pooler = fixture_server(fixture);

    server_start_postgres(postgres, "");
    fixture_init(fixture, postgres->url);
    server_start_pgbouncer(pooler, postgres, "transaction", "default_pool_size = 1");
    fixture_log(fixture, "A and B connect through PgBouncer, pool_mode = transaction");

    struct worker *a = fixture_worker(fixture, "A", pooler->url);
    struct worker *b = fixture_worker(fixture, "B", pooler->url);

    bool acquired = worker_try(fixture, a);
    if (acquired && worker_try(fixture, b)) {
        worker_write(fixture, b);
        fixture_sleep(300);
        worker_write(fixture, a);
    }
    if (acquired) return;

    fixture_log(fixture,
                "pawl refuses session locks through a pooler, so both clients connect directly");
    a = fixture_worker(fixture, "A2", postgres->url);
    b = fixture_worker(fixture, "B2", postgres->url);

    worker_must_acquire(fixture, a, 5000);
    if (worker_try(fixture, b)) worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

static bool is_promoted(void *data) {
    char *text = server_sql(*(int *)data, "SELECT NOT pg_is_in_recovery()");
    bool promoted = text && strcmp(text, "t") == 0;
    free(text);
    return promoted;
}

static void run_promotion(struct fixture *fixture) {
    struct server *primary = fixture_server(fixture);
    struct server *standby = fixture_server(fixture);

    server_start_postgres(primary, "");
    fixture_init(fixture, primary->url);
    server_start_standby(standby, primary, "");

    struct worker *a = fixture_worker(fixture, "A", primary->url);
    struct worker *b = fixture_worker(fixture, "B", standby->url);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    fixture_fault(fixture, "old primary",
                  "the primary is partitioned from the cluster manager, but A is still connected");

    free(server_sql(standby->port, "SELECT pg_promote()"));
    fixture_wait_until(fixture, is_promoted, &standby->port, 20000, "the standby to be promoted");
    fixture_log(fixture, "the standby is promoted; its lock table is empty");
    worker_must_acquire(fixture, b, 10000);
    worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

static void run_vanishes(struct fixture *fixture) {
    struct server *postgres = fixture_server(fixture);
    server_start_postgres(postgres, "");
    fixture_init(fixture, postgres->url);
    fixture_set_ttl(fixture, 3000);

    struct worker *a = fixture_worker(fixture, "A", postgres->url);
    struct worker *b = fixture_worker(fixture, "B", postgres->url);

    worker_must_acquire(fixture, a, 5000);
    worker_vanish(fixture, a);
    if (!worker_acquire(fixture, b, 12000))
        fixture_violation(
            fixture,
            "the dead host still holds the lock after 12 s (the default timeout is over 2 hours)");
    else
        worker_write(fixture, b);
}

const struct scenario scenario_pooler_leak = {
    .name = "pooler-leak",
    .title = "PgBouncer in transaction mode gives a session lock to two clients",
    .summary =
        "A acquires a session lock through the pooler. The pooler then assigns the same server "
        "connection to B. B's request succeeds, because that session already holds the lock.",
    .assumption = "A session lock belongs to the client that acquired it.",
    .explanation = "The lock belongs to the server session, which the pooler shares between "
                   "clients. pawl detects the pooler and refuses session locks. Transaction-scoped "
                   "locks and ?pooler=transaction work through a pooler.",
    .service = "postgresql",
    .needs = "initdb pgbouncer",
    .naive = &naive_postgresql,
    .naive_breaks = true,
    .run = run_leak};

const struct scenario scenario_pg_promotion = {
    .name = "pg-promotion",
    .title = "a standby is promoted while the old primary is still running",
    .summary = "A holds a session lock. The cluster manager promotes the standby, which has no "
               "locks. B acquires the lock there, while A still holds it on the old primary.",
    .assumption = "PostgreSQL is consistent, so its locks are too.",
    .explanation =
        "Advisory locks exist only on one server and are not replicated. pawl detects the "
        "promotion and issues higher tokens on the new primary, so a guard rejects A's write.",
    .service = "postgresql",
    .needs = "initdb",
    .naive = &naive_postgresql,
    .naive_breaks = true,
    .pawl_breaks = true,
    .run = run_promotion};

const struct scenario scenario_host_vanishes = {
    .name = "host-vanishes",
    .title = "the holder's host loses power",
    .summary = "A's host loses power. The server receives no FIN, so it keeps the session and the "
               "lock. B waits.",
    .assumption = "If the connection dies, the lock is freed.",
    .explanation =
        "The server must first detect the dead connection, which needs two hours by default. pawl "
        "derives keepalives and timeouts from the TTL and sets them on both ends.",
    .service = "postgresql",
    .needs = "initdb",
    .naive = &naive_postgresql,
    .naive_breaks = true,
    .run = run_vanishes};
