#include "lab/harness/redis_cluster.h"
#include "lab/torture/torture.h"
#include "os/clock.h"
#include <signal.h>
#include <stdlib.h>
#include <string.h>

#define BIT(kind) (1u << FAULT_##kind)
#define NETWORK_FAULTS (BIT(FREEZE) | BIT(CUT) | BIT(DELAY))
#define PRIMARY_FAILURES (BIT(CRASH) | BIT(HANG) | BIT(ISOLATE))
#define WORKER_FAULTS (BIT(PAUSE) | BIT(KILL))

static const char *const names[FAULT_KINDS] = {"pause", "kill",    "silence", "cut",     "delay",
                                               "stop",  "restart", "forget",  "migrate", "switch",
                                               "crash", "hang",    "isolate"};
const char *fault_name(enum fault_kind kind) {
    return names[kind];
}

/* SplitMix64, so that --seed produces the same schedule on every platform. */
uint64_t torture_random(uint64_t *state) {
    uint64_t z = *state += UINT64_C(0x9e3779b97f4a7c15);
    z = (z ^ z >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    z = (z ^ z >> 27) * UINT64_C(0x94d049bb133111eb);
    return z ^ z >> 31;
}

/* --- the services --- */

static void start_nothing(struct server servers[]) {
    (void)servers;
}

/* The run kills only processes, so written data survives without fsync. */
static void start_redis(struct server servers[]) {
    server_start_redis(&servers[0],
                       (const char *[]){"--appendonly", "yes", "--appendfsync", "no", NULL});
}

static void start_redlock(struct server servers[]) {
    for (int i = 0; i < 5; i++)
        start_redis(&servers[i]);
}

static void start_redis_cluster(struct server servers[]) {
    redis_cluster_start(servers,
                        (const char *[]){"--appendonly", "yes", "--appendfsync", "no", NULL}, true);
}

static void start_postgres(struct server servers[]) {
    server_start_postgres(&servers[0], "max_connections = 1000\nfsync = off");
}

static void start_pgbouncer(struct server servers[]) {
    start_postgres(&servers[1]);
    server_start_pgbouncer(
        &servers[0], &servers[1], "transaction",
        "default_pool_size = 150\nmax_client_conn = 800\nserver_login_retry = 1");
}

static void start_mysql(struct server servers[]) {
    server_start_mysql(&servers[0], (const char *[]){"--innodb-flush-log-at-trx-commit=2",
                                                     "--max-connections=1000", NULL});
}

/* On a busy disk, fsync would limit the run to a few grants per second. */
static void start_etcd(struct server servers[]) {
    server_start_etcd_cluster(servers, 3, (const char *[]){"--unsafe-no-fsync", NULL});
}

/* The API server's etcd becomes a server of the run, so that faults hit it too. */
static void start_kubernetes(struct server servers[]) {
    server_start_kubernetes(&servers[0]);
    servers[1] = *servers[0].storage;
    free(servers[0].storage);
    servers[0].storage = NULL;
}

static void flush_redis(struct server *server) {
    free(server_redis(server->port, "FLUSHDB"));
}

static const struct torture_target file = {
    .name = "file", .ttl_ms = 2000, .faults = WORKER_FAULTS, .start = start_nothing};
static const struct torture_target redis = {.name = "redis",
                                            .servers = 1,
                                            .restartable = 1,
                                            .ttl_ms = 1000,
                                            .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(STOP) |
                                                      BIT(RESTART) | BIT(DATA_LOSS),
                                            .permitted = BIT(DATA_LOSS),
                                            .start = start_redis,
                                            .erase_data = flush_redis,
                                            .naive = &naive_redis};
static const struct torture_target redis_sentinel = {
    .name = "redis-sentinel",
    .servers = 3,
    .ttl_ms = 2000,
    .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(CRASH),
    .permitted = BIT(CRASH),
    .failover = &failover_sentinel,
    .start = failover_start_sentinel,
};
static const struct torture_target redis_cluster = {
    .name = "redis-cluster",
    .servers = REDIS_CLUSTER_NODES,
    .ttl_ms = 2500,
    .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(MIGRATE) | BIT(SWITCH) | PRIMARY_FAILURES,
    .permitted = PRIMARY_FAILURES,
    .cluster_prefix = "{pawl}:",
    .start = start_redis_cluster,
};
static const struct torture_target redis_spread = {
    .name = "redis-spread",
    .servers = REDIS_CLUSTER_NODES,
    .ttl_ms = 2500,
    .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(MIGRATE) | BIT(SWITCH) | PRIMARY_FAILURES,
    .permitted = PRIMARY_FAILURES,
    .cluster_prefix = "pawl:",
    .start = start_redis_cluster,
};
static const struct torture_target redlock = {
    .name = "redlock",
    .servers = 5,
    .restartable = 2, /* data loss on a majority would require pawl init --floor */
    .ttl_ms = 1500,
    .no_shared_mode = true,
    .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(STOP) | BIT(RESTART) | BIT(DATA_LOSS),
    .start = start_redlock,
    .erase_data = flush_redis,
    .naive = &naive_redlock};

/* A PostgreSQL lock ends with its session, so any fault that ends a session can cause an
 * overlap. */
static const struct torture_target postgresql = {
    .name = "postgresql",
    .servers = 1,
    .restartable = 1,
    .ttl_ms = 2000,
    .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(STOP) | BIT(RESTART),
    .permitted = BIT(CUT) | BIT(FREEZE) | BIT(RESTART) | BIT(STOP),
    .start = start_postgres,
    .naive = &naive_postgresql};

/* This target omits the other faults that end sessions, so only a failover can excuse an overlap.
 */
static const struct torture_target postgresql_standby = {
    .name = "postgresql-standby",
    .servers = 2,
    .ttl_ms = 2000,
    .faults = WORKER_FAULTS | BIT(DELAY) | BIT(CRASH),
    .permitted = BIT(CRASH),
    .failover = &failover_postgresql,
    .start = failover_start_postgresql,
};
static const struct torture_target pgbouncer = {.name = "pgbouncer",
                                                .servers = 2, /* the pooler and its server */
                                                .restartable = 2,
                                                .ttl_ms = 2000,
                                                .faults = WORKER_FAULTS | NETWORK_FAULTS |
                                                          BIT(STOP) | BIT(RESTART),
                                                .permitted = BIT(CUT) | BIT(RESTART),
                                                .start = start_pgbouncer,
                                                .naive = &naive_postgresql};

static const struct torture_target mysql = {
    .name = "mysql",
    .servers = 1,
    .restartable = 1,
    .ttl_ms = 2000,
    .restart_gap_ms = 10000,
    .no_shared_mode = true,
    .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(STOP) | BIT(RESTART),
    .start = start_mysql,
};

/* A resumed leader can revoke valid leases (etcd issue 15247). Restarting it instead means that no
 * overlap has to be permitted. */
static const struct torture_target etcd = {.name = "etcd",
                                           .servers = 3,
                                           .restartable = 3,
                                           .ttl_ms = 5000,
                                           .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(STOP) |
                                                     BIT(RESTART),
                                           .start = start_etcd,
                                           .can_resume = server_etcd_is_follower,
                                           .naive = &naive_etcd};
static const struct torture_target kubernetes = {
    .name = "kubernetes",
    .servers = 2, /* the API server and its etcd */
    .restartable = 2,
    .ttl_ms = 4000,
    .restart_gap_ms = 45000,
    .no_shared_mode = true,
    .no_guard = true,
    .faults = WORKER_FAULTS | NETWORK_FAULTS | BIT(STOP) | BIT(RESTART),
    .start = start_kubernetes,
};
const struct torture_target *const torture_targets[] = {
    &file,         &redis,   &redis_sentinel, &redis_cluster,
    &redis_spread, &redlock, &postgresql,     &postgresql_standby,
    &pgbouncer,    &mysql,   &etcd,           &kubernetes,
    NULL};

struct proxy *torture_start_proxy(const struct server *server, int64_t rtt_ns) {
    struct proxy *proxy = proxy_start(server->port);
    proxy_set_latency(proxy, PROXY_TO_SERVER, rtt_ns / 2);
    proxy_set_latency(proxy, PROXY_TO_CLIENT, rtt_ns / 2);
    return proxy;
}

static void sentinel_url(const struct server servers[], struct proxy *const proxies[], char *ret,
                         size_t size) {
    if (!proxies) {
        snprintf(ret, size, "%s", servers[FAILOVER_SENTINEL].url);
        return;
    }

    snprintf(ret, size,
             "redis+sentinel://127.0.0.1:%d/mymaster"
             "?map=127.0.0.1:%d>127.0.0.1:%d,127.0.0.1:%d>127.0.0.1:%d",
             proxy_port(proxies[FAILOVER_SENTINEL]), servers[0].port, proxy_port(proxies[0]),
             servers[1].port, proxy_port(proxies[1]));
}

void target_lock_url(const struct torture_target *target, const struct server servers[],
                     struct proxy *const proxies[], const char *dir, char *ret, size_t size) {
    if (target->servers == 0) {
        snprintf(ret, size, "file:%s/locks", dir);
        return;
    }

    if (target->cluster_prefix) {
        redis_cluster_url(servers, proxies, target->cluster_prefix, ret, size);
        return;
    }

    if (target == &redis_sentinel) {
        sentinel_url(servers, proxies, ret, size);
        return;
    }

    if (target == &pgbouncer) {
        snprintf(ret, size, "postgresql://postgres@127.0.0.1:%d/postgres?pooler=transaction",
                 proxies ? proxy_port(proxies[0]) : servers[0].port);
        return;
    }

    if (target == &mysql || target == &kubernetes) {
        const char *url = servers[0].url;
        const char *port = strstr(url, "127.0.0.1:") + strlen("127.0.0.1:");
        snprintf(ret, size, "%.*s%d%s", (int)(port - url), url,
                 proxies ? proxy_port(proxies[0]) : servers[0].port, strchr(port, '/'));
        return;
    }

    bool database = target == &postgresql || target == &postgresql_standby;
    snprintf(ret, size, "%s://%s", database ? "postgresql" : target->name,
             database ? "postgres@" : "");
    for (int i = 0; i < target->servers; i++) {
        size_t used = strlen(ret);
        snprintf(ret + used, size - used, "%s127.0.0.1:%d", i ? "," : "",
                 proxies ? proxy_port(proxies[i]) : servers[i].port);
    }
    if (database) strncat(ret, "/postgres", size - strlen(ret) - 1);
}

void target_guard_url(const struct torture_target *target, const struct server servers[],
                      struct proxy *const proxies[], const char *dir, char *ret, size_t size) {
    int last = target->servers - 1;
    if (target->erase_data) /* use database 1, because data loss flushes database 0 */
        snprintf(ret, size, "redis://127.0.0.1:%d/1",
                 proxies ? proxy_port(proxies[last]) : servers[last].port);
    else
        target_lock_url(target, servers, proxies, dir, ret, size);
}

/* --- the schedule --- */

int64_t torture_random_between(uint64_t *state, int64_t low, int64_t high) {
    return low + (int64_t)(torture_random(state) % (uint64_t)(high - low + 1));
}

/* Returns the number of valid values of fault.index. */
static int count_choices(const struct torture_target *target, enum fault_kind kind) {
    if (WORKER_FAULTS & 1u << kind) return TORTURE_CLIENTS;
    if (NETWORK_FAULTS & 1u << kind) return target->servers + 1;
    if (kind >= FIRST_CLUSTER_FAULT) return TORTURE_MIN_LOCKS;
    return kind == FAULT_STOP ? target->servers : target->restartable;
}

static int64_t max_duration_ms(const struct torture_target *target, enum fault_kind kind) {
    bool is_brief = kind == FAULT_DELAY || kind == FAULT_MIGRATE || kind == FAULT_SWITCH;
    return is_brief ? 400 : target->ttl_ms * 2;
}

/* Faults last longer with a longer TTL. They must then be rarer, or the service is never up. */
static int64_t draw_gap_ms(const struct torture_target *target, uint64_t *state) {
    return torture_random_between(state, 100, max_i64(1800, target->ttl_ms * 9 / 10));
}

int torture_schedule(const struct torture_target *target, uint64_t seed, int64_t ms,
                     struct fault **ret) {
    uint64_t state = seed;
    uint64_t n_kinds = target->faults & BIT(CRASH) ? FAULT_KINDS : FIRST_CLUSTER_FAULT;
    int64_t end_ms = ms - TORTURE_QUIET_MS;
    int64_t next_restart_ms = 0;
    int n = 0;
    struct fault *schedule = NULL;

    for (int64_t at = 500;;) {
        at += draw_gap_ms(target, &state);
        if (at >= end_ms) break;

        struct fault fault = {.at_ms = at};
        do
            fault.kind = (enum fault_kind)(torture_random(&state) % n_kinds);
        while (!(target->faults & 1u << fault.kind) ||
               (fault.kind == FAULT_RESTART && at < next_restart_ms));
        if (fault.kind == FAULT_RESTART) next_restart_ms = at + target->restart_gap_ms;
        fault.duration_ms = torture_random_between(&state, 20, max_duration_ms(target, fault.kind));
        fault.duration_ms = min_i64(fault.duration_ms, end_ms - at);
        int choices = count_choices(target, fault.kind);
        fault.index = (int)(torture_random(&state) % (uint64_t)choices);

        schedule = realloc(schedule, ((size_t)n + 1) * sizeof *schedule);
        if (!schedule) abort();
        schedule[n++] = fault;
    }
    *ret = schedule;
    return n;
}
