/* The fixtures of the contract suite. To add a backend, add it to `fixtures` and to meson.build. */
#include "backends/mem/mem.h"
#include "lab/harness/redis_cluster.h"
#include "lab/harness/server.h"
#include "lab/harness/skew.h"
#include "os/clock.h"
#include "tests/contract/contract.h"
#include "tests/lib/fault.h"
#include "tests/lib/lease_backend.h"
#include "tests/lib/virtual_clock.h"
#include <dirent.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static char url[256];

static struct server *stoppable; /* the server whose clock can be stopped, or NULL */

static void make_clock_stoppable(struct server *server) {
    server->preload = skew_library();
    stoppable = server;
}

void fixture_set_clock_stopped(bool stopped) {
    static bool was_stopped;
    if (stoppable && stopped != was_stopped) skew_set_stopped(stoppable, stopped);
    was_stopped = stopped;
}

static void wait_real_time(int64_t ms) {
    fixture_set_clock_stopped(false);
    for (int64_t end = clock_after_ms(clock_now_ns(), ms), now; (now = clock_now_ns()) < end;)
        poll(NULL, 0, clock_poll_ms(now, end));
}

/* --- mem, in virtual time --- */

static const char *mem_start(void) {
    mem_clock = virtual_true_ns;
    return NULL;
}

static void mem_stop(void) {
    mem_clock = clock_now_ns;
}

static const char *mem_url(void) {
    snprintf(url, sizeof url, "mem:contract-%d", contract_case_number);
    return url;
}

static void advance_virtual_time(int64_t ms) {
    virtual_advance_ns(ms * NS_PER_MS);
}

/* --- mem, with every acquire and renewal delivered twice --- */

static struct fault *fault;

static const char *fault_start(void) {
    enum fault_op duplicated[] = {FAULT_ACQUIRE, FAULT_RENEW};
    fault = fault_new(1);
    assert_non_null(fault);
    for (int i = 0; i < 2; i++)
        fault_set_rate(fault, duplicated[i], FAULT_DUPLICATE, 1000);
    return mem_start();
}

static void fault_stop(void) {
    fault_free(fault);
    mem_stop();
}

/* Replaces mem with a variant in which many grants share one lease. */
static const struct backend_ops *use_shared_leases(const struct backend_ops *inner) {
    (void)inner;
    return lease_backend();
}

static const struct backend_ops *inject_faults(const struct backend_ops *inner) {
    return fault_backend(fault, inner);
}

/* --- mem, with only the required operations and renew --- */

static const struct backend_ops *remove_optional_groups(const struct backend_ops *inner) {
    static struct backend_ops ops;
    ops = (struct backend_ops){
        .caps = inner->caps, .conn = inner->conn, .lock = inner->lock, .lease = inner->lease};
    ops.caps.local = false;
    return &ops;
}

/* --- redis --- */

static struct server redis;

static const char *redis_start(void) {
    if (access("/usr/bin/redis-server", X_OK)) return "redis-server is not installed";
    make_clock_stoppable(&redis);
    server_start_redis(&redis, NULL);
    return NULL;
}

static void redis_stop(void) {
    server_stop(&redis);
}

static const char *redis_url(void) {
    snprintf(url, sizeof url, "%s?prefix=case%d:", redis.url, contract_case_number);
    return url;
}

/* --- Redis Cluster, with all locks in one slot or spread over all slots --- */

static struct server cluster[REDIS_CLUSTER_NODES];

static const char *cluster_start(void) {
    if (access("/usr/bin/redis-server", X_OK)) return "redis-server is not installed";
    redis_cluster_start(cluster, NULL, false);
    return NULL;
}

static void cluster_stop(void) {
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        server_stop(&cluster[i]);
}

static const char *cluster_url(bool tagged) {
    char prefix[32];
    snprintf(prefix, sizeof prefix, tagged ? "{case%d}:" : "case%d:", contract_case_number);
    redis_cluster_url(cluster, NULL, prefix, url, sizeof url);

    /* This map changes nothing, but lets a test put a proxy in front of each primary. */
    for (int i = 0; i < REDIS_CLUSTER_PRIMARIES; i++)
        snprintf(url + strlen(url), sizeof url - strlen(url), "%s127.0.0.1%%3A%d>127.0.0.1:%d",
                 i ? "," : "&map=", cluster[i].port, cluster[i].port);
    return url;
}

static const char *one_slot_url(void) {
    return cluster_url(true);
}

static const char *spread_url(void) {
    return cluster_url(false);
}

/* --- redlock: three instances --- */

static struct server instances[3];

static const char *redlock_start(void) {
    if (access("/usr/bin/redis-server", X_OK)) return "redis-server is not installed";
    for (int i = 0; i < 3; i++)
        server_start_redis(&instances[i], NULL);
    return NULL;
}

static void redlock_stop(void) {
    for (int i = 0; i < 3; i++)
        server_stop(&instances[i]);
}

static const char *redlock_url(void) {
    snprintf(url, sizeof url,
             "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?prefix=case%d:&timeout=2000",
             instances[0].port, instances[1].port, instances[2].port, contract_case_number);
    return url;
}

/* --- file, a directory for each case --- */

static char file_dir[] = "/tmp/pawl-contract-XXXXXX";

static void remove_directory(const char *path) {
    DIR *dir = opendir(path);
    for (struct dirent *entry; dir && (entry = readdir(dir));)
        unlinkat(dirfd(dir), entry->d_name, 0);
    if (dir) closedir(dir);
    rmdir(path);
}

static const char *file_start(void) {
    assert_non_null(mkdtemp(file_dir));
    return NULL;
}

static void file_stop(void) {
    for (int i = 0; i <= contract_case_number; i++) {
        snprintf(url, sizeof url, "%s/%d", file_dir, i);
        remove_directory(url);
    }
    rmdir(file_dir);
}

static const char *file_url(void) {
    snprintf(url, sizeof url, "file:%s/%d", file_dir, contract_case_number);
    mkdir(url + 5, 0700);
    return url;
}

/* --- postgresql, a database for each case --- */

static struct server postgres;

static const char *postgres_start(void) {
    char command[512];
    if (access("/usr/lib/postgresql", X_OK)) return "PostgreSQL is not installed";
    make_clock_stoppable(&postgres);
    server_start_postgres(&postgres, "");
    snprintf(command, sizeof command,
             "psql -q -v ON_ERROR_STOP=1 -h 127.0.0.1 -p %d -U postgres -d template1 -f '%s' "
             ">/dev/null 2>&1",
             postgres.port, PAWL_SQL);
    if (system(command)) fail_msg("cannot install %s", PAWL_SQL);
    return NULL;
}

static void postgres_stop(void) {
    server_stop(&postgres);
}

static const char *postgres_url(void) {
    static int created_for_case;
    if (created_for_case != contract_case_number)
        free(server_sql(postgres.port, "CREATE DATABASE case%d", contract_case_number));
    created_for_case = contract_case_number;
    snprintf(url, sizeof url, "postgresql://postgres@127.0.0.1:%d/case%d", postgres.port,
             contract_case_number);
    return url;
}

/* A blocked statement sends no reply, so only pg_locks shows that it has arrived. */
static bool waiters_are_queued(void *data) {
    char *n = server_sql(
        postgres.port, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted");
    bool queued = n && atoi(n) >= *(int *)data;
    free(n);
    return queued;
}

static void postgres_await_waiters(int waiting) {
    assert_true(poll_until(waiters_are_queued, &waiting, 10000));
}

/* --- postgresql behind PgBouncer in transaction mode --- */

static struct server pgbouncer;

static const char *pgbouncer_start(void) {
    if (!server_has_pgbouncer()) return "PgBouncer is not installed";
    const char *skip_reason = postgres_start();
    if (skip_reason) return skip_reason;

    server_start_pgbouncer(&pgbouncer, &postgres, "transaction",
                           "default_pool_size = 60\nmax_client_conn = 500");
    return NULL;
}

static void pgbouncer_stop(void) {
    server_stop(&pgbouncer);
    postgres_stop();
}

static const char *pgbouncer_url(void) {
    static int current_case;

    /* The pooler keeps its idle connections to the databases of earlier cases. */
    if (current_case != contract_case_number)
        free(server_sql(
            postgres.port,
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname ~ '^case'"));
    current_case = contract_case_number;

    postgres_url();
    snprintf(url, sizeof url, "postgresql://postgres@127.0.0.1:%d/case%d?pooler=transaction",
             pgbouncer.port, contract_case_number);
    return url;
}

/* The tests read the capabilities from the table, but this URL changes them. */
static const struct backend_ops *apply_pooler_caps(const struct backend_ops *original) {
    static struct backend_ops ops;
    struct url *parsed;
    struct backend *backend;
    ops = *original;
    assert_int_equal(url_parse("postgresql:///?pooler=transaction", &parsed, NULL), PAWL_OK);
    assert_int_equal(ops.conn->open(parsed, &ops.caps, &backend, NULL), OP_OK);

    ops.conn->close(backend, false);
    url_free(parsed);
    return &ops;
}

/* --- mysql, with empty tables for each case --- */

static struct server mysql;

/* The backend must not depend on the server's defaults. */
static const char *mysql_start(void) {
    if (access("/usr/sbin/mariadbd", X_OK)) return "MariaDB is not installed";
    make_clock_stoppable(&mysql);
    server_start_mysql(&mysql, (const char *const[]){"--autocommit=0", "--default-time-zone=+05:30",
                                                     "--sql-mode=ANSI,NO_BACKSLASH_ESCAPES",
                                                     "--character-set-server=latin1",
                                                     "--innodb-flush-log-at-trx-commit=2", NULL});
    return NULL;
}

static const struct backend_ops *create_tables(const struct backend_ops *ops) {
    struct url *parsed;
    struct backend *backend;
    struct backend_caps caps = ops->caps;
    pawl_error error = PAWL_ERROR_INIT;
    if (url_parse(mysql.url, &parsed, &error) || ops->conn->open(parsed, &caps, &backend, &error) ||
        ops->admin->init(backend, 0, (struct deadline){INT64_MAX, -1}, &error)) {
        printf("Bail out! %s\n", error.message);
        exit(1);
    }

    ops->conn->close(backend, false);
    url_free(parsed);
    return ops;
}

static void mysql_stop(void) {
    server_stop(&mysql);
}

static const char *mysql_url(void) {
    static int current_case;
    if (current_case != contract_case_number)
        assert_true(server_mysql(&mysql, "DELETE FROM pawl_lease; DELETE FROM pawl_guard; "
                                         "DELETE FROM pawl_fence; COMMIT"));
    current_case = contract_case_number;
    return mysql.url;
}

/* --- etcd --- */

static struct server etcd;

static const char *etcd_start(void) {
    if (access("/usr/bin/etcd", X_OK)) return "etcd is not installed";
    server_start_etcd(
        &etcd, (const char *const[]){"--heartbeat-interval=50", "--election-timeout=500", NULL});
    return NULL;
}

static void etcd_stop(void) {
    server_stop(&etcd);
}

static const char *etcd_url(void) {
    snprintf(url, sizeof url, "%s/case%d/", etcd.url, contract_case_number);
    return url;
}

/* --- kubernetes, a namespace for each case --- */

static struct server kubernetes;

static const char *kubernetes_start(void) {
    if (system("command -v kube-apiserver >/dev/null")) return "needs ./check --latest";
    server_start_kubernetes(&kubernetes);
    return NULL;
}

static void kubernetes_stop(void) {
    server_stop(&kubernetes);
}

static const char *kubernetes_url(void) {
    static int created_for_case;
    char command[512];
    snprintf(
        command, sizeof command,
        "curl -fsS -o /dev/null --noproxy '*' --cacert %s/ca.crt --oauth2-bearer secret --json "
        "'{\"metadata\": {\"name\": \"case%d\"}}' https://127.0.0.1:%d/api/v1/namespaces",
        kubernetes.dir, contract_case_number, kubernetes.port);
    if (created_for_case != contract_case_number) assert_int_equal(system(command), 0);
    created_for_case = contract_case_number;

    snprintf(url, sizeof url, "kubernetes://127.0.0.1:%d/case%d%s", kubernetes.port,
             contract_case_number, strchr(kubernetes.url, '?'));
    return url;
}

const struct fixture fixtures[] = {
    {"file", "file", file_start, file_stop, file_url, wait_real_time},
    {"mem", "mem", mem_start, mem_stop, mem_url, advance_virtual_time},
    {"fault", "mem", fault_start, fault_stop, mem_url, advance_virtual_time, inject_faults},
    {"leased", "mem", mem_start, mem_stop, mem_url, advance_virtual_time, use_shared_leases},
    {"minimal", "mem", mem_start, mem_stop, mem_url, advance_virtual_time, remove_optional_groups},
    {"postgresql", "postgresql", postgres_start, postgres_stop, postgres_url, wait_real_time,
     .await_waiters = postgres_await_waiters},
    {"pgbouncer", "postgresql", pgbouncer_start, pgbouncer_stop, pgbouncer_url, wait_real_time,
     apply_pooler_caps},
    {"mysql", "mysql", mysql_start, mysql_stop, mysql_url, wait_real_time, create_tables},
    {"etcd", "etcd", etcd_start, etcd_stop, etcd_url, wait_real_time, .wakes_new_watch = true},
    {"kubernetes", "kubernetes", kubernetes_start, kubernetes_stop, kubernetes_url, wait_real_time},
    {"redlock", "redlock", redlock_start, redlock_stop, redlock_url, wait_real_time},
    {"redis", "redis", redis_start, redis_stop, redis_url, wait_real_time},
    {"redis-cluster", "redis", cluster_start, cluster_stop, one_slot_url, wait_real_time},
    {"redis-spread", "redis", cluster_start, cluster_stop, spread_url, wait_real_time},
    {0},
};
