/* Redlock scenarios. A holds the lock on three of five nodes, and some of them lose it. */
#include "lab/scenarios/fixture.h"
#include <signal.h>
#include <string.h>

#define URL_SIZE 160

struct cluster {
    struct server *redis[5];
    /* The proxies between each worker and the nodes. NULL means a direct connection. */
    struct proxy *proxy_a[5];
    struct proxy *proxy_b[5];
    char url_a[URL_SIZE];
    char url_b[URL_SIZE];
};

static void format_url(const struct cluster *cluster, struct proxy *const proxies[],
                       char ret[URL_SIZE]) {
    strcpy(ret, "redlock://");
    for (int i = 0; i < 5; i++) {
        int port = proxies && proxies[i] ? proxy_port(proxies[i]) : cluster->redis[i]->port;
        snprintf(ret + strlen(ret), URL_SIZE - strlen(ret), "%s127.0.0.1:%d", i ? "," : "", port);
    }
}

/* Starts five nodes. A reaches the last two through proxies, and B the first two. */
static void start_cluster(struct fixture *fixture, struct cluster *cluster, const char *preload) {
    *cluster = (struct cluster){0};
    for (int i = 0; i < 5; i++) {
        cluster->redis[i] = fixture_server(fixture);
        cluster->redis[i]->preload = preload;
        server_start_redis(cluster->redis[i], NULL);
    }

    for (int i = 3; i < 5; i++)
        cluster->proxy_a[i] = fixture_proxy(fixture, cluster->redis[i]->port);
    for (int i = 0; i < 2; i++)
        cluster->proxy_b[i] = fixture_proxy(fixture, cluster->redis[i]->port);

    char direct[URL_SIZE];
    format_url(cluster, NULL, direct);
    fixture_init(fixture, direct);
    format_url(cluster, cluster->proxy_a, cluster->url_a);
    format_url(cluster, cluster->proxy_b, cluster->url_b);
}

static void acquire_on_three_nodes(struct fixture *fixture, struct cluster *cluster,
                                   struct worker *a) {
    for (int i = 3; i < 5; i++)
        proxy_cut(cluster->proxy_a[i], true);
    fixture_fault(fixture, "network of A", "A cannot reach nodes 4 and 5");

    worker_must_acquire(fixture, a, 5000);
}

static void run_clock(struct fixture *fixture) {
    struct cluster cluster;
    start_cluster(fixture, &cluster, skew_library());
    fixture_set_ttl(fixture, 10000);

    struct worker *a = fixture_worker(fixture, "A", cluster.url_a);
    struct worker *b = fixture_worker(fixture, "B", cluster.url_b);

    acquire_on_three_nodes(fixture, &cluster, a);
    skew_set(cluster.redis[2], 5000);
    fixture_fault(fixture, "redis 3", "the clock of node 3 is set 5 s ahead");

    if (worker_acquire(fixture, b, 7000)) worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

static void run_partition(struct fixture *fixture) {
    struct cluster cluster;
    start_cluster(fixture, &cluster, NULL);
    fixture_set_ttl(fixture, 2000);
    for (int i = 0; i < 2; i++)
        cluster.proxy_a[i] = fixture_proxy(fixture, cluster.redis[i]->port);

    format_url(&cluster, cluster.proxy_a, cluster.url_a);
    struct worker *a = fixture_worker(fixture, "A", cluster.url_a);
    struct worker *b = fixture_worker(fixture, "B", cluster.url_b);

    acquire_on_three_nodes(fixture, &cluster, a);
    worker_write(fixture, a);
    for (int i = 0; i < 2; i++) {
        proxy_freeze(cluster.proxy_a[i], true);
        proxy_cut(cluster.proxy_b[i], true);
    }

    fixture_fault(fixture, "redis 1, 2", "nodes 1 and 2 are partitioned from both clients");
    worker_try(fixture, b);
    fixture_sleep(2500);

    for (int i = 0; i < 2; i++) {
        proxy_freeze(cluster.proxy_a[i], false);
        proxy_cut(cluster.proxy_b[i], false);
    }

    fixture_fault_end(fixture, "redis 1, 2",
                      "the partition heals after the keys on nodes 1 and 2 have expired");

    if (worker_acquire(fixture, b, 10000)) worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

static void run_restart(struct fixture *fixture) {
    struct cluster cluster;
    start_cluster(fixture, &cluster, NULL);
    fixture_set_ttl(fixture, 10000);

    struct worker *a = fixture_worker(fixture, "A", cluster.url_a);
    struct worker *b = fixture_worker(fixture, "B", cluster.url_b);

    acquire_on_three_nodes(fixture, &cluster, a);
    server_kill(cluster.redis[2], SIGKILL);
    fixture_fault(fixture, "redis 3", "node 3 dies");

    server_restart(cluster.redis[2]);
    fixture_fault_end(fixture, "redis 3", "node 3 restarts without its data");

    if (worker_acquire(fixture, b, 3000)) worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

#define REDLOCK                                                                                    \
    .service = "redlock", .needs = "redis-server", .naive = &naive_redlock, .naive_breaks = true

const struct scenario scenario_redlock_clock = {
    .name = "redlock-clock",
    .title = "the clock of one of five nodes jumps 5 s ahead (TTL 10 s)",
    .summary =
        "A holds the lock on nodes 1, 2 and 3. The clock of node 3 jumps forward, and its key "
        "expires 5 s early. B acquires nodes 3, 4 and 5, so both clients have counted a majority.",
    .assumption = "Redlock's drift allowance covers clock errors.",
    .explanation = "The allowance covers slow drift, but not jumps. pawl renews after a third of "
                   "the TTL, so it survives this jump. Only a guard protects against a jump that "
                   "exceeds the remaining lease.",
    REDLOCK,
    .run = run_clock};

const struct scenario scenario_redlock_partition = {
    .name = "redlock-partition",
    .title = "two of the holder's three nodes are partitioned until their keys expire",
    .summary = "A holds the lock on nodes 1, 2 and 3. Nodes 1 and 2 become unreachable, and their "
               "keys expire. After the partition heals, B acquires a majority.",
    .assumption = "A client that has acquired a majority keeps it.",
    .explanation = "The holder must keep renewing its majority. If fewer than three nodes renew "
                   "the lock, pawl reports the loss before B can acquire it.",
    REDLOCK,
    .run = run_partition};

const struct scenario scenario_redlock_restart = {
    .name = "redlock-restart",
    .title = "one of five nodes restarts empty",
    .summary = "A holds the lock on nodes 1, 2 and 3. Node 3 crashes and restarts without its "
               "data. B acquires nodes 3, 4 and 5.",
    .assumption = "Redlock survives the loss of a minority of nodes.",
    .explanation =
        "Redlock tolerates unreachable nodes, but not nodes that lose data. pawl detects the data "
        "loss and restores the node's token counter. The node may vote again only after the "
        "longest TTL, when each lost lock has either expired or been renewed on other nodes.",
    REDLOCK,
    .run = run_restart};
