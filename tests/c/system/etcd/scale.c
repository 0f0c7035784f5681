/* Tests that thousands of locks share one lease and a few connections, use about a kilobyte each,
 * and are all watched. */
#include "os/clock.h"
#include "tests/c/system/etcd/common.h"
#include <malloc.h>
#include <poll.h>
#include <sys/stat.h>

#define RECEIVED_METRIC "grpc_server_msg_received_total"

/* The resident size would also count code, and the freed buffers of requests. */
static long allocated_bytes(void) {
    struct mallinfo2 heap = mallinfo2();
    return (long)(heap.uordblks + heap.hblkhd);
}

static int count_sockets(void) {
    struct stat status;
    int n = 0;
    for (int fd = 0; fd < 256; fd++)
        n += fstat(fd, &status) == 0 && S_ISSOCK(status.st_mode);
    return n;
}

static void count_grant(const pawl_event *event, int *granted) {
    if (event->type == PAWL_EVENT_GRANTED)
        ++*granted;
    else if (event->type == PAWL_EVENT_FAILED || event->type == PAWL_EVENT_LOST)
        fail_msg("%s", event->message);
}

static void acquire_all(pawl_client *client, pawl_lock **locks, int n) {
    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    pawl_event event = PAWL_EVENT_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    int64_t started_ns = clock_now_ns();

    for (int started = 0, granted = 0; granted < n;) {
        for (int i = 0; i < 64 && started < n; i++, started++) {
            char name[32];
            snprintf(name, sizeof name, "many:%d", started);
            if (pawl_acquire_async(client, name, NULL, NULL, &locks[started], &error))
                fail_msg("%s", error.message);
        }
        poll(&events, 1, started < n ? 0 : 1000);
        while (pawl_next_event(client, &event))
            count_grant(&event, &granted);
        assert_true(clock_now_ns() - started_ns < 300 * NS_PER_S);
    }
}

/* Asserts that no lock is granted or lost for `ms` milliseconds. */
static void assert_locks_unchanged(pawl_client *client, int64_t ms) {
    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    pawl_event event = PAWL_EVENT_INIT;
    int grants = 0;

    for (int64_t end = clock_after_ms(clock_now_ns(), ms); clock_now_ns() < end;) {
        poll(&events, 1, 200);
        while (pawl_next_event(client, &event))
            count_grant(&event, &grants);
    }

    assert_int_equal(grants, 0);
}

/* Waits until all locks are watched, and checks that watch creation is rate limited. */
static void wait_until_watched(pawl_client *client, int n, double before, int64_t started_ns) {
    for (double watched = 0; watched < n;) {
        assert_locks_unchanged(client, 500);
        watched = metric(RECEIVED_METRIC, "Watch") - before;
        int64_t elapsed_s = (clock_now_ns() - started_ns) / NS_PER_S;
        assert_true(watched <= 300.0 * (double)(2 + elapsed_s));
        assert_true(elapsed_s < 400);
    }
}

static void assert_deletion_is_noticed(pawl_client *client, pawl_lock *lock, int i) {
    pawl_event event = PAWL_EVENT_INIT;
    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    bool lost = false;

    etcdctl("del --prefix /locks/many:%d/", i);
    for (int64_t end = clock_after_ms(clock_now_ns(), 60000); !lost && clock_now_ns() < end;) {
        poll(&events, 1, 200);
        while (pawl_next_event(client, &event))
            lost |= event.type == PAWL_EVENT_LOST && event.lock == lock;
    }

    assert_true(lost);
}

static void hold_many(int n, int64_t ttl_ms, int64_t held_ms) {
    pawl_lock **locks = calloc((size_t)n, sizeof *locks);
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client = open_client(url, ttl_ms);
    int before = count_sockets();

    if (pawl_connect(client, 20000, &error)) fail_msg("%s", error.message);
    long bytes_before = allocated_bytes();
    double watches = metric(RECEIVED_METRIC, "Watch");
    int64_t acquire_started_ns = clock_now_ns();
    acquire_all(client, locks, n);
    wait_until_watched(client, n, watches, acquire_started_ns);
    long bytes_per_lock = (allocated_bytes() - bytes_before) / n;
    int connections = count_sockets() - before;
    double renewals = metric(RECEIVED_METRIC, "LeaseKeepAlive");
    double proposals = metric("etcd_server_proposals_committed_total", "");
    int64_t started_ns = clock_now_ns();
    assert_locks_unchanged(client, held_ms);
    proposals = metric("etcd_server_proposals_committed_total", "") - proposals;

    renewals = metric(RECEIVED_METRIC, "LeaseKeepAlive") - renewals;
    double elapsed_ttls = (double)(clock_now_ns() - started_ns) / 1e6 / (double)ttl_ms;
    print_message("# %d locks: %ld bytes each, %.1f renewals per TTL, %d connections\n", n,
                  bytes_per_lock, renewals / elapsed_ttls, connections);
    int n_leases = 1 + n / 16384;
    assert_int_equal(count_leases(), n_leases);
    assert_true(renewals >= elapsed_ttls); /* With fewer, a lease would have expired. */
    assert_true(renewals <= n_leases * (3 * elapsed_ttls + 2));

    /* Checking the keys writes nothing, but the lease of a new connection may expire. */
    assert_true(proposals <= connections);
    assert_in_range(connections, 1, 10);
#if !defined(__SANITIZE_ADDRESS__) && !defined(__SANITIZE_THREAD__)

    /* With fewer locks, the client's fixed overhead is a larger share. */
    assert_true(bytes_per_lock < (n < 10000 ? 1400 : 1024));
#endif

    for (int i = 0; i < n; i++)
        assert_int_equal(pawl_check(locks[i]), PAWL_OK);
    for (int i = 0; i < n; i += 499)
        if (pawl_verify(locks[i], 20000, &error)) fail_msg("%s", error.message);
    assert_deletion_is_noticed(client, locks[0], 0);
    assert_deletion_is_noticed(client, locks[n - 1], n - 1);

    for (int i = 0; i < n; i++)
        pawl_release(locks[i], 0, NULL);
    close_with_long_timeouts(client);
    free(locks);
    assert_int_equal(count_leases(), 0);
}

/* Guarantees: etcd-6 etcd-21 */
static void test_thousands_of_locks_share_one_lease(void **state) {
    (void)state;
    hold_many(getenv("PAWL_TEST_FULL") ? 10000 : 2000, 15000, 16000);
}

static void test_25000_locks_stay_held(void **state) {
    (void)state;
    FULL_ONLY();
    hold_many(25000, 20000, getenv("PAWL_TEST_SOAK") ? 300000 : 60000);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_thousands_of_locks_share_one_lease),
        WITH_ONE_MEMBER(test_25000_locks_stay_held),
    };
    return RUN("etcd: scale", tests);
}
