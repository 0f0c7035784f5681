/* etcd scenarios. The cluster stays consistent in all of them, but a naive client can still
 * fail. */
#include "lab/scenarios/fixture.h"
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

struct cluster {
    struct server *member[3];
    struct proxy *peer_proxy[3]; /* carries peer traffic to each member, if proxied */
    int leader;
    char url_leader_first[128]; /* URL that lists the leader first */
    char url_leader_last[128];  /* URL that lists the leader last */
};

static bool post(int port, const char *path, const char *body, char *ret, size_t size) {
    char request[256];
    size_t used = 0;
    int fd = server_connect(port);
    if (fd < 0) return false;

    int n = snprintf(request, sizeof request, "POST %s HTTP/1.0\r\nContent-Length: %zu\r\n\r\n%s",
                     path, strlen(body), body);
    if (send(fd, request, (size_t)n, MSG_NOSIGNAL) == n)
        for (ssize_t got; used < size - 1 && (got = read(fd, ret + used, size - 1 - used)) > 0;)
            used += (size_t)got;

    close(fd);
    ret[used] = 0;
    return strstr(ret, " 200 ") != NULL;
}

static bool is_leader(int port) {
    char reply[2048];
    char member[32] = "";
    char leader[32] = "";
    if (!post(port, "/v3/maintenance/status", "{}", reply, sizeof reply)) return false;

    const char *member_field = strstr(reply, "\"member_id\":\"");
    const char *leader_field = strstr(reply, "\"leader\":\"");
    if (!member_field || !leader_field) return false;

    sscanf(member_field + 13, "%31[0-9]", member);
    sscanf(leader_field + 10, "%31[0-9]", leader);
    return *member && strcmp(member, leader) == 0;
}

static bool has_leader(void *data) {
    struct cluster *cluster = data;
    for (cluster->leader = 0; cluster->leader < 3; cluster->leader++)
        if (is_leader(cluster->member[cluster->leader]->port)) return true;
    return false;
}

static void start_cluster(struct fixture *fixture, struct cluster *cluster, bool proxied) {
    struct server *members =
        fixture_server(fixture); /* consecutive calls return adjacent servers */

    fixture_server(fixture);
    fixture_server(fixture);
    if (!proxied)
        server_start_etcd_cluster(members, 3, NULL);
    else {
        int listen[3];
        int advertise[3];
        for (int i = 0; i < 3; i++) {
            cluster->peer_proxy[i] = fixture_proxy(fixture, listen[i] = server_free_port());
            advertise[i] = proxy_port(cluster->peer_proxy[i]);
        }
        server_start_etcd_proxied(members, 3, listen, advertise);
    }

    for (int i = 0; i < 3; i++)
        cluster->member[i] = &members[i];
    fixture_wait_until(fixture, has_leader, cluster, 10000, "a leader");

    int leader = cluster->leader;
    snprintf(cluster->url_leader_first, sizeof cluster->url_leader_first,
             "etcd://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", members[leader].port,
             members[(leader + 1) % 3].port, members[(leader + 2) % 3].port);
    snprintf(cluster->url_leader_last, sizeof cluster->url_leader_last,
             "etcd://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", members[(leader + 1) % 3].port,
             members[(leader + 2) % 3].port, members[leader].port);
    fixture_set_ttl(fixture, 3000);
}

/* Returns how long B waits. A naive holder eventually loses the lock, so B waits for that. With
 * pawl the holder keeps the lock, and waiting for more than two TTLs demonstrates it. */
static int64_t wait_timeout_ms(const struct fixture *fixture) {
    return fixture_has_pawl(fixture) ? 8000 : 25000;
}

static void lose_leader(struct fixture *fixture, int signal, const char *description) {
    struct cluster cluster;
    start_cluster(fixture, &cluster, false);
    struct worker *a = fixture_worker(fixture, "A", cluster.url_leader_first);
    struct worker *b = fixture_worker(fixture, "B", cluster.url_leader_last);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    server_kill(cluster.member[cluster.leader], signal);
    fixture_fault(fixture, "etcd leader", "%s", description);

    bool got = worker_acquire(fixture, b, wait_timeout_ms(fixture));
    if (got) worker_write(fixture, b);
    if (signal == SIGSTOP) {
        server_kill(cluster.member[cluster.leader], SIGCONT);
        fixture_fault_end(fixture, "etcd leader", "the old leader resumes");
    }
    worker_write(fixture, a);
}

static void run_killed(struct fixture *fixture) {
    lose_leader(fixture, SIGKILL, "the leader is killed");
}

static void run_frozen(struct fixture *fixture) {
    lose_leader(fixture, SIGSTOP, "the leader freezes with its connections open");
}

static void cut_leader(struct cluster *cluster, bool on) {
    for (int i = 0; i < 3; i++)
        if (i == cluster->leader)
            proxy_freeze(cluster->peer_proxy[i], on);
        else
            proxy_freeze_process(cluster->peer_proxy[i],
                                 on ? cluster->member[cluster->leader]->pid : 0);
}

static void run_cut(struct fixture *fixture) {
    struct cluster cluster;
    start_cluster(fixture, &cluster, true);
    struct worker *a = fixture_worker(fixture, "A", cluster.url_leader_first);
    struct worker *b = fixture_worker(fixture, "B", cluster.url_leader_last);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    cut_leader(&cluster, true);
    fixture_fault(fixture, "etcd leader",
                  "the leader is partitioned from the other members, but not from the clients");

    if (worker_acquire(fixture, b, wait_timeout_ms(fixture))) worker_write(fixture, b);
    worker_write(fixture, a);
    cut_leader(&cluster, false);
    fixture_fault_end(fixture, "etcd leader", "the partition heals");
}

static void run_partition(struct fixture *fixture) {
    struct cluster cluster;
    struct proxy *proxy[3];
    char url[128] = "etcd://";

    start_cluster(fixture, &cluster, false);
    for (int i = 0; i < 3; i++) {
        proxy[i] = fixture_proxy(fixture, cluster.member[i]->port);
        snprintf(url + strlen(url), 24, "%s127.0.0.1:%d", i ? "," : "", proxy_port(proxy[i]));
    }

    struct worker *a = fixture_worker(fixture, "A", url);
    struct worker *b = fixture_worker(fixture, "B", cluster.url_leader_first);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    for (int i = 0; i < 3; i++)
        proxy_freeze(proxy[i], true);

    fixture_fault(fixture, "network of A", "A is partitioned from etcd");
    worker_must_acquire(fixture, b, 20000);
    worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
    for (int i = 0; i < 3; i++)
        proxy_freeze(proxy[i], false);
    fixture_fault_end(fixture, "network of A", "the partition heals");
}

static void run_quorum(struct fixture *fixture) {
    struct cluster cluster;
    start_cluster(fixture, &cluster, false);
    struct worker *a = fixture_worker(fixture, "A", cluster.url_leader_first);
    struct worker *b = fixture_worker(fixture, "B", cluster.url_leader_last);

    worker_must_acquire(fixture, a, 5000);
    for (int i = 1; i < 3; i++)
        server_kill(cluster.member[(cluster.leader + i) % 3], SIGKILL);
    fixture_fault(fixture, "etcd", "two of three members crash, so no lease can be renewed");

    fixture_sleep(4000);
    for (int i = 1; i < 3; i++)
        server_restart(cluster.member[(cluster.leader + i) % 3]);
    fixture_fault_end(fixture, "etcd", "the members restart");

    if (worker_acquire(fixture, b, 12000)) worker_write(fixture, b);
    fixture_sleep(300);
    worker_write(fixture, a);
}

/* Returns whether the naive lock's key exists. "bG9jaw==" is "lock" in base64. */
static bool key_exists(void *data) {
    char reply[2048];
    return post(*(int *)data, "/v3/kv/range", "{\"key\":\"bG9jaw==\"}", reply, sizeof reply) &&
           strstr(reply, "\"kvs\"");
}

static void run_late_token(struct fixture *fixture) {
    struct server *etcd = fixture_server(fixture);
    char url[64];

    server_start_etcd(etcd, NULL);
    struct proxy *proxy = fixture_proxy(fixture, etcd->port);
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d", proxy_port(proxy));
    fixture_set_ttl(fixture, 2000);

    struct worker *a = fixture_worker(fixture, "A", url);
    struct worker *b = fixture_worker(fixture, "B", etcd->url);

    if (fixture_has_pawl(fixture))
        worker_must_acquire(fixture, a, 5000);
    else {
        proxy_delay(proxy, PROXY_TO_CLIENT, 300);
        worker_acquire_begin(fixture, a, 5000);
        fixture_wait_until(fixture, key_exists, &etcd->port, 5000, "A's transaction");
        fixture_log(fixture, "A's transaction has committed, but A has not read its token yet");
    }

    worker_pause(fixture, a);
    worker_must_acquire(fixture, b, 20000);
    worker_write(fixture, b);
    worker_resume(fixture, a);
    if (!fixture_has_pawl(fixture) && !worker_acquire_finish(fixture, a))
        fixture_fail(fixture, "A did not receive its grant");

    if (worker_write_unchecked(fixture, a) && !fixture_has_pawl(fixture))
        fixture_violation(fixture,
                          "the guard accepted A's write because A read its token after B's grant");
}

#define ETCD .service = "etcd", .needs = "etcd", .naive = &naive_etcd, .naive_breaks = true

const struct scenario scenario_etcd_leader_killed = {
    .name = "etcd-leader-killed",
    .title = "the etcd leader crashes while the holder is connected to it",
    .summary =
        "A renews its lease through one endpoint, which crashes. The cluster elects a new leader. "
        "A ignores its keep-alive errors, its lease expires, and B acquires the lock.",
    .assumption = "etcd is highly available, so the lock is too.",
    .explanation = "Only the cluster is highly available. The client must switch to another "
                   "endpoint, and must treat the lock as lost if it cannot renew in time.",
    ETCD,
    .run = run_killed};

const struct scenario scenario_etcd_leader_frozen = {
    .name = "etcd-leader-frozen",
    .title = "the etcd leader freezes without closing its connections",
    .summary = "A renews its lease through the leader, which freezes. The connection stays open, "
               "but no reply arrives. A's lease expires, and B acquires the lock.",
    .assumption = "A failed server causes a connection error.",
    .explanation = "A frozen server causes no error. Each request needs a timeout that is much "
                   "shorter than the lease.",
    ETCD,
    .run = run_frozen};

const struct scenario scenario_etcd_leader_cut = {
    .name = "etcd-leader-cut",
    .title = "the etcd leader is partitioned from the other members, but not from its clients",
    .summary = "A renews its lease through the leader, which loses contact with the other members. "
               "They elect a new leader. The old leader still replies but cannot renew leases. A "
               "ignores the errors, its lease expires, and B acquires the lock.",
    .assumption = "The lock is safe as long as the endpoint replies.",
    .explanation = "A member without a quorum cannot renew leases. The client must switch to "
                   "another endpoint well before its lease expires.",
    ETCD,
    .run = run_cut};

const struct scenario scenario_etcd_partition = {
    .name = "etcd-partition",
    .title = "the holder is partitioned from all etcd members",
    .summary = "A loses its connection to etcd but can still reach the resource. Its lease "
               "expires. B acquires the lock and writes, and then A writes.",
    .assumption = "etcd is linearizable, so two holders are impossible.",
    .explanation = "etcd records only one holder, but it cannot notify A. pawl keeps a local "
                   "deadline that expires before the lease does.",
    ETCD,
    .run = run_partition};

const struct scenario scenario_etcd_quorum_lost = {
    .name = "etcd-quorum-lost",
    .title = "the etcd cluster temporarily loses its quorum",
    .summary = "Two of three members crash, so renewals fail for longer than the TTL. The members "
               "restart, and B requests the lock.",
    .assumption = "A holder that cannot renew for a whole TTL has lost the lock.",
    .explanation =
        "Leases cannot expire without a quorum, and a new leader resets each lease to its full "
        "TTL. The naive holder therefore happens to keep its lock. pawl cannot distinguish this "
        "outage from a partition and gives up at its deadline. B acquires the lock one TTL later.",
    .service = "etcd",
    .needs = "etcd",
    .naive = &naive_etcd,
    .run = run_quorum};

const struct scenario scenario_etcd_late_token = {
    .name = "etcd-late-token",
    .title = "a token that is read after the grant lets a stale holder write",
    .summary = "The naive lock creates its key and then reads the current revision as its token. A "
               "is paused between these steps, and its lease expires. B acquires the lock and "
               "writes. A resumes and reads a revision that is at least as high as B's, so the "
               "guard accepts A's write.",
    .assumption = "Any revision of etcd is a fencing token.",
    .explanation = "The token must belong to the grant. pawl uses the key's create revision, from "
                   "the transaction that confirms the grant.",
    ETCD,
    .naive_uses_guard = true,
    .pawl_breaks = true,
    .run = run_late_token};
