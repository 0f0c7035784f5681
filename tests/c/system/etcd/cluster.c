/* Tests on a three-member cluster whose members are killed, paused or partitioned. */
#include "pawl_private.h"
#include "tests/c/system/etcd/common.h"
#include <arpa/inet.h>
#include <dlfcn.h>
#include <netdb.h>
#include <poll.h>

static bool find_leader(void *data) {
    int *index = data;
    for (*index = 0; *index < 3; ++*index)
        if (metric_at(&members[*index], "etcd_server_is_leader", "") > 0) return true;
    return false;
}

static int wait_for_leader(void) {
    int index;
    assert_true(poll_until(find_leader, &index, 60000));
    return index;
}

/* Reorders the URL so that clients connect to member `i` first. */
static void list_member_first(int i) {
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d/locks/",
             members[i].port, members[(i + 1) % 3].port, members[(i + 2) % 3].port);
}

enum operation { ACQUIRE, INSPECT, LIST, GET_TOKENS, ADVANCE_TOKENS, BREAK, N_OPERATIONS };

static int run_operation(pawl_client *client, enum operation operation, pawl_error *error) {
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;

    switch (operation) {
    case ACQUIRE:
        return try_and_release(client, "m", error);
    case INSPECT:
        return pawl_inspect(client, "n", 20000, ignore_entry, NULL, error);
    case LIST:
        return pawl_inspect(client, NULL, 20000, ignore_entry, NULL, error);
    case GET_TOKENS:
        return pawl_tokens_get(client, 20000, &tokens, error);
    case ADVANCE_TOKENS:
        return pawl_tokens_advance(client, 0, 20000, &tokens, error);
    default:
        return pawl_break(client, "m", 0, 20000, &broken, error);
    }
}

/* Every operation must work on a new client, although the first endpoint has failed. */
static void assert_new_clients_fail_over(void) {
    for (enum operation operation = ACQUIRE; operation < N_OPERATIONS; operation++) {
        pawl_error error = PAWL_ERROR_INIT;
        pawl_client *client = open_client(url, TTL_MS);
        if (run_operation(client, operation, &error))
            fail_msg("operation %d failed: %s", (int)operation, error.message);
        pawl_close(client);
    }
}

/* Replaces the libc function, so that members.test has two addresses. */
__attribute__((visibility("default"))) int getaddrinfo(const char *host, const char *port,
                                                       const struct addrinfo *hints,
                                                       struct addrinfo **ret) {
    __typeof__(getaddrinfo) *real = __extension__(__typeof__(real)) dlsym(RTLD_NEXT, "getaddrinfo");
    if (strcmp(host, "members.test") != 0 || hints->ai_flags & AI_NUMERICHOST)
        return real(host, port, hints, ret);

    int code = real("127.0.0.2", port, hints, ret);
    return code ? code : real("127.0.0.1", port, hints, &(*ret)->ai_next);
}

/* Guarantees: etcd-4 */
static void test_silent_address_does_not_hide_another_of_the_same_name(void **state) {
    (void)state;
    struct sockaddr_in address = {.sin_family = AF_INET,
                                  .sin_port = htons((uint16_t)members[0].port),
                                  .sin_addr.s_addr = inet_addr("127.0.0.2")};
    int silent = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(silent, (struct sockaddr *)&address, sizeof address), 0);
    assert_int_equal(listen(silent, 100), 0);

    snprintf(url, sizeof url, "etcd://members.test:%d/locks/", members[0].port);
    assert_new_clients_fail_over();
    close(silent);
}

/* The member that holder and waiter use fails. The holder keeps the lock for longer than a TTL, the
 * waiter gets it only after the release, and new clients are served. */
static void survive_member_failure(int i, int signal) {
    list_member_first(i);
    pawl_client *holder = open_client(url, TTL_MS);
    pawl_client *waiter = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(holder, "n", 60000);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_acquire_async(waiter, "n", NULL, NULL, &next, &error), PAWL_OK);
    wait_for_keys(2);

    int64_t token = pawl_token(lock);
    server_kill(&members[i], signal);
    assert_true(stays_held(lock, TTL_MS + 1000));
    assert_no_event(waiter);
    if (pawl_release(lock, 60000, &error)) fail_msg("%s", error.message);

    wait_for_grant(waiter, 60000);
    assert_true(pawl_token(next) > token);
    assert_new_clients_fail_over();
    if (signal == SIGKILL) server_run(&members[i]);
    assert_true(stays_held(next, 1000));
    if (pawl_release(next, 60000, &error)) fail_msg("%s", error.message);
    if (signal == SIGSTOP) server_kill(&members[i], SIGCONT);
    pawl_close(holder);
    pawl_close(waiter);
}

/* Guarantees: etcd-4 */
static void test_lock_survives_killed_leader(void **state) {
    (void)state;
    survive_member_failure(wait_for_leader(), SIGKILL);
}

/* Guarantees: etcd-4 */
static void test_lock_survives_paused_leader(void **state) {
    (void)state;
    survive_member_failure(wait_for_leader(), SIGSTOP);
}

static pawl_lock *watched;
static bool client_agrees_with_server(void *data) {
    (void)data;
    return (count_lock_keys("/locks/n/") == 1) == (pawl_check(watched) == PAWL_OK);
}

/* A former leader that resumes may revoke valid leases (etcd issue 15247), even in etcd 3.5.30.
 * If that happens, the holder must notice it. */
/* Guarantees: etcd-3 */
static void test_holder_notices_if_resumed_leader_revokes_lease(void **state) {
    (void)state;
    int i = wait_for_leader();

    list_member_first((i + 1) % 3);
    pawl_client *holder = open_client(url, TTL_MS);
    watched = must_acquire(holder, "n", 60000);
    server_kill(&members[i], SIGSTOP);

    /* Wait until the lease has expired from the paused leader's point of view. */
    bool held = stays_held(watched, TTL_MS + 1000);
    server_kill(&members[i], SIGCONT);
    assert_true(held);

    (void)stays_held(watched, 2000); /* Give the former leader time to revoke the lease. */
    assert_true(poll_until(client_agrees_with_server, NULL, 60000));

    int64_t token = pawl_token(watched);
    pawl_release(watched, 20000, NULL);
    pawl_lock *next = must_acquire(holder, "n", 60000);
    assert_true(pawl_token(next) > token);

    pawl_release(next, 20000, NULL);
    pawl_close(holder);
}

/* Guarantees: etcd-4 */
static void test_lock_survives_killed_follower(void **state) {
    (void)state;
    survive_member_failure((wait_for_leader() + 1) % 3, SIGKILL);
}

/* Guarantees: etcd-4 */
static void test_lock_survives_paused_follower(void **state) {
    (void)state;
    survive_member_failure((wait_for_leader() + 1) % 3, SIGSTOP);
}

/* Guarantees: etcd-5 */
static void test_quorum_loss_is_reported_before_lease_expires(void **state) {
    (void)state;
    pawl_client *client = open_client(url, TTL_MS);
    pawl_client *other_client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 60000);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;

    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, &error), PAWL_OK);
    wait_for_keys(2);

    /* A leader would renew leases until it notices that it is alone. */
    int first = wait_for_leader();
    int second = (first + 1) % 3;
    server_kill(&members[first], SIGKILL);
    server_kill(&members[second], SIGKILL);
    (void)lost_within(lock, TTL_MS); /* After this, the lease may have expired. */
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_true(lost_within(lock, 20000));

    pawl_release(lock, 0, NULL);
    assert_int_equal(try_and_release(client, "n", &error), PAWL_EUNREACHABLE);
    server_run(&members[first]);
    server_run(&members[second]);
    wait_for_grant(other_client, 60000); /* The waiter kept waiting during the outage. */

    pawl_release(next, 20000, NULL);
    lock = must_acquire(client, "n", 30000);
    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
}

/* etcd does not expire leases while it has no quorum, so the waiters keep their positions. */
/* Guarantees: etcd-5 */
static void test_queue_order_survives_outage_longer_than_ttl(void **state) {
    (void)state;
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *waiter = open_client(url, TTL_MS);
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(holder, "n", 60000);
    pawl_lock *second;
    pawl_lock *third;
    pawl_error error = PAWL_ERROR_INIT;

    assert_int_equal(pawl_acquire_async(waiter, "n", NULL, NULL, &second, &error), PAWL_OK);
    wait_for_keys(2);
    assert_int_equal(pawl_acquire_async(client, "n", NULL, NULL, &third, &error), PAWL_OK);
    wait_for_keys(3);

    for (int i = 0; i < 2; i++)
        server_kill(&members[i], SIGKILL);
    assert_true(stays_held(lock, TTL_MS + 2000));

    for (int i = 0; i < 2; i++)
        server_run(&members[i]);

    /* A lease that was no longer renewed would expire during this time. */
    assert_true(stays_held(lock, TTL_MS + 2000));
    if (pawl_release(lock, 60000, &error)) fail_msg("%s", error.message);

    wait_for_grant(waiter, 60000);
    assert_no_event(client);
    pawl_release(second, 20000, NULL);
    wait_for_grant(client, 60000);

    pawl_release(third, 20000, NULL);
    pawl_close(holder);
    pawl_close(waiter);
    pawl_close(client);
}

/* Member 2 runs in a network namespace, with separate links for peers ("p") and clients ("c").
 * Disabling the peer link partitions it from the cluster while clients can still reach it. */
static char netns[16];

static bool assume_ready(const struct server *server) {
    (void)server;
    return true; /* The test itself waits until the cluster is healthy. */
}

static int start_partitionable_cluster(void **state) {
    (void)state;
    char cluster[256];
    int peer[3];

    snprintf(netns, sizeof netns, "pawl%d", (int)getpid() % 100000);
    char command[1024];
    snprintf(command, sizeof command,
             "set -e; exec 2>/dev/null; ns=%s\n"
             "ip netns add $ns\n"
             "ip link add ${ns}p type veth peer name p netns $ns\n"
             "ip link add ${ns}c type veth peer name c netns $ns\n"
             "ip addr add 10.213.17.1/30 dev ${ns}p\n"
             "ip addr add 10.213.17.5/30 dev ${ns}c\n"
             "for link in p c; do ip link set $ns$link up; done\n"
             "ip -n $ns addr add 10.213.17.2/30 dev p\n"
             "ip -n $ns addr add 10.213.17.6/30 dev c\n"
             "for link in p c lo; do ip -n $ns link set $link up; done",
             netns);
    if (system(command)) {
        *netns = 0;
        return 0;
    }

    for (int i = 0; i < 3; i++) {
        members[i].port = server_free_port();
        peer[i] = server_free_port();
    }

    snprintf(cluster, sizeof cluster,
             "m0=http://10.213.17.1:%d,m1=http://10.213.17.1:%d,m2=http://10.213.17.2:%d", peer[0],
             peer[1], peer[2]);
    for (int i = 0; i < 3; i++) {
        struct server *server = &members[i];
        const char *host = i == 2 ? "10.213.17.6" : "127.0.0.1";
        const char *peer_host = i == 2 ? "10.213.17.2" : "10.213.17.1";
        server_make_dir(server, "etcd");
        server->ready = assume_ready;
        if (i == 2)
            for (const char *const *argument =
                     (const char *const[]){"ip", "netns", "exec", netns, NULL};
                 *argument; argument++)
                server_arg(server, "%s", *argument);
        server_arg(server, "etcd");
        server_arg(server, "--name=m%d", i);
        server_arg(server, "--data-dir=%s/data", server->dir);
        server_arg(server, "--listen-client-urls=http://%s:%d", host, server->port);
        server_arg(server, "--advertise-client-urls=http://%s:%d", host, server->port);
        server_arg(server, "--listen-peer-urls=http://%s:%d", peer_host, peer[i]);
        server_arg(server, "--initial-advertise-peer-urls=http://%s:%d", peer_host, peer[i]);
        server_arg(server, "--initial-cluster=%s", cluster);
        for (const char *const *option = fast_election_options; *option; option++)
            server_arg(server, "%s", *option);
        server_run(server);
    }

    snprintf(url, sizeof url, "etcd://10.213.17.6:%d,127.0.0.1:%d,127.0.0.1:%d/locks/",
             members[2].port, members[0].port, members[1].port);
    return 0;
}

static int stop_partitionable_cluster(void **state) {
    stop_members(state);
    if (*netns)
        shell("ip netns del %s; ip link del %sp 2>/dev/null; ip link del %sc 2>/dev/null; true",
              netns, netns, netns);
    return 0;
}

static bool is_healthy(void *data) {
    (void)data;
    char command[256];
    snprintf(command, sizeof command,
             "curl -s -m 2 http://127.0.0.1:%d/health | grep -q '\"true\"'", members[0].port);
    return system(command) == 0;
}

static bool move_leader_to_namespace(void *data) {
    (void)data;
    char command[512];

    snprintf(
        command, sizeof command,
        "id=$(ETCDCTL_API=3 etcdctl --endpoints=127.0.0.1:%d member list | sed -n 's/, "
        ".*m2.*//p'); ETCDCTL_API=3 etcdctl --endpoints=127.0.0.1:%d,127.0.0.1:%d,10.213.17.6:%d "
        "move-leader $id 2>/dev/null | grep -q 'transferred' || ETCDCTL_API=3 etcdctl "
        "--endpoints=10.213.17.6:%d endpoint status | grep -q ', true,'",
        members[0].port, members[0].port, members[1].port, members[2].port, members[2].port);
    return system(command) == 0;
}

static int record_quorum_level(const pawl_finding *finding, void *data) {
    if (strcmp(finding->id, "E03") == 0) *(int *)data = finding->level;
    return 0;
}

/* Guarantees: etcd-4 */
static void test_lock_survives_partitioned_leader(void **state) {
    (void)state;
    skip_unless(*netns, "cannot create a network namespace");
    assert_true(poll_until(is_healthy, NULL, 60000));
    assert_true(poll_until(move_leader_to_namespace, NULL, 60000));

    pawl_client *holder = open_client(url, TTL_MS);
    pawl_client *waiter = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(holder, "n", 60000);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_acquire_async(waiter, "n", NULL, NULL, &next, &error), PAWL_OK);
    wait_for_keys(2);

    int64_t token = pawl_token(lock);
    shell("ip link set %sp down", netns);
    assert_true(stays_held(lock, TTL_MS + 1000));
    assert_no_event(waiter);
    if (pawl_release(lock, 60000, &error)) fail_msg("%s", error.message);

    wait_for_grant(waiter, 60000);
    assert_true(pawl_token(next) > token);
    assert_new_clients_fail_over();

    int level = -1;
    if (pawl_doctor(waiter, 20000, record_quorum_level, &level, &error))
        fail_msg("%s", error.message);

    assert_int_equal(level, PAWL_CHECK_WARNING); /* The other members still have a quorum. */
    shell("ip link set %sp up", netns);
    assert_true(stays_held(next, 2000));
    if (pawl_release(next, 60000, &error)) fail_msg("%s", error.message);

    pawl_close(holder);
    pawl_close(waiter);
}

/* `pawl run` keeps its lock when a renewal coincides with a leader election. */
static void test_leader_change_prints_at_most_one_warning(void **state) {
    (void)state;
    FULL_ONLY();
    char line[512] = "";
    char command[1024];
    stop_members(state);

    /* Use etcd's default heartbeat and election timeouts. */
    server_start_etcd_cluster(members, 3, NULL);
    int i = wait_for_leader();
    list_member_first(i);
    snprintf(command, sizeof command, "%s run --ttl 15s -u '%s' n -- sleep 12 2>&1; echo $?",
             getenv("PAWL_BIN"), url);
    FILE *run = popen(command, "r");
    assert_non_null(run);

    poll(NULL, 0, 4800);
    server_kill(&members[i], SIGKILL); /* The first renewal is due after 5 s. */
    assert_non_null(fgets(line, sizeof line, run));
    if (strstr(line, "a renewal failed, but a retry kept the lock"))
        assert_non_null(fgets(line, sizeof line, run));

    pclose(run);
    assert_string_equal(line, "0\n"); /* The exit code is the only other output. */
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_silent_address_does_not_hide_another_of_the_same_name),
        WITH_THREE_MEMBERS(test_lock_survives_killed_leader),
        WITH_THREE_MEMBERS(test_lock_survives_paused_leader),
        WITH_THREE_MEMBERS(test_holder_notices_if_resumed_leader_revokes_lease),
        cmocka_unit_test_setup_teardown(test_lock_survives_partitioned_leader,
                                        start_partitionable_cluster, stop_partitionable_cluster),
        WITH_THREE_MEMBERS(test_lock_survives_killed_follower),
        WITH_THREE_MEMBERS(test_lock_survives_paused_follower),
        WITH_THREE_MEMBERS(test_quorum_loss_is_reported_before_lease_expires),
        WITH_THREE_MEMBERS(test_queue_order_survives_outage_longer_than_ttl),
        WITH_THREE_MEMBERS(test_leader_change_prints_at_most_one_warning),
    };

    return RUN("etcd: cluster", tests);
}
