#include "lab/torture/failover.h"
#include "lab/harness/command.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Frees the reply, which may be NULL. */
static bool reply_contains(char *reply, const char *text) {
    bool found = reply && *reply != '-' && strstr(reply, text);
    free(reply);
    return found;
}

/* --- PostgreSQL --- */

/* Makes every later start copy `peer` and follow it. A shell does the copying, so that the workload
 * continues meanwhile. */
static void rejoin_as_standby(struct server *server, const struct server *peer) {
    char basebackup[256];
    char postgres[256];
    server_postgres_program("pg_basebackup", basebackup);
    server_postgres_program("postgres", postgres);

    for (int i = 0; server->argv[i]; i++) {
        free(server->argv[i]);
        server->argv[i] = NULL;
    }
    server_arg(server, "sh");
    server_arg(server, "-c");
    server_arg(server,
               "rm -rf data && '%s' -D data -h 127.0.0.1 -p %d -U postgres -R --no-sync -c fast && "
               "exec '%s' -D data -p %d -k \"$PWD\"",
               basebackup, peer->port, postgres, server->port);
}

void failover_start_postgresql(struct server servers[]) {
    const char *settings = "max_connections = 1000\nwal_keep_size = 64MB";
    server_start_postgres(&servers[0], settings);
    server_start_standby(&servers[1], &servers[0], settings);

    rejoin_as_standby(&servers[0], &servers[1]);
    rejoin_as_standby(&servers[1], &servers[0]);
}

static bool is_standby(const struct server servers[], int replica) {
    return reply_contains(server_sql(servers[replica].port, "SELECT pg_is_in_recovery()"), "t");
}

static bool promote_standby(const struct server servers[], int replica) {
    int port = servers[replica].port;
    if (reply_contains(server_sql(port, "SELECT pg_is_in_recovery()"), "f")) return true;

    free(server_sql(port, "SELECT pg_promote(wait => false)"));
    return false;
}

const struct failover_ops failover_postgresql = {
    .can_promote = is_standby,
    .promote = promote_standby,
};

/* --- Redis Sentinel --- */

static bool sentinel_has_replica(const struct server servers[], int replica) {
    (void)replica;
    return reply_contains(
        server_redis(servers[FAILOVER_SENTINEL].port, "SENTINEL REPLICAS mymaster"),
        "master-link-status\nok");
}

static bool is_sentinel_ready(void *servers) {
    return sentinel_has_replica(servers, 1);
}

void failover_start_sentinel(struct server servers[]) {
    char port[16];
    server_start_redis(&servers[0], NULL);
    snprintf(port, sizeof port, "%d", servers[0].port);
    server_start_redis(&servers[1], (const char *[]){"--replicaof", "127.0.0.1", port, NULL});

    /* These arguments apply to later starts. */
    server_arg(&servers[0], "--replicaof");
    server_arg(&servers[0], "127.0.0.1");
    server_arg(&servers[0], "%d", servers[1].port);

    /* A single sentinel has no quorum, so a slow machine cannot cause an unscheduled failover. */
    server_start_sentinel(&servers[FAILOVER_SENTINEL], servers[0].port,
                          "sentinel down-after-milliseconds mymaster 60000\n"
                          "sentinel failover-timeout mymaster 120000");
    if (!poll_until(is_sentinel_ready, servers, 60000))
        exit(lab_error("the sentinel did not discover the replica"));
}

static bool promote_through_sentinel(const struct server servers[], int replica) {
    int sentinel = servers[FAILOVER_SENTINEL].port;
    char field[32];
    snprintf(field, sizeof field, "\nport\n%d\n", servers[replica].port);
    if (reply_contains(server_redis(sentinel, "SENTINEL MASTER mymaster"), field)) return true;

    free(server_redis(sentinel, "SENTINEL FAILOVER mymaster"));
    return false;
}

const struct failover_ops failover_sentinel = {
    .can_promote = sentinel_has_replica,
    .promote = promote_through_sentinel,
};

/* --- the fault --- */

bool failover_begin(struct failover *failover) {
    int index = failover->completed % 2;
    struct server *primary = &failover->servers[index];
    if (!primary->pid || !failover->ops->can_promote(failover->servers, 1 - index)) return false;

    server_kill(primary, primary->stop_signal);
    return true;
}

void failover_poll(struct failover *failover) {
    int index = failover->completed % 2;
    struct server *primary = &failover->servers[index];
    if (primary->pid || !failover->ops->promote(failover->servers, 1 - index)) return;

    failover->completed++;
    server_spawn(primary);
}
