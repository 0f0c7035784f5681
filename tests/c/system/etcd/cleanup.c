/* Tests that interrupted acquires and releases leave no keys or leases on the server. */
#include "tests/c/system/etcd/common.h"
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/wait.h>

static void read_holder_key(char ret[512]) {
    snprintf(ret, 512, "%s", etcdctl("get --prefix --keys-only /locks/n/"));
    ret[strcspn(ret, "\n")] = 0;
    assert_true(*ret);
}

/* A release gets no reply and is retried through another endpoint. The original request arrives
 * after the client has acquired the lock again. Both endpoints use the proxy, because a slow reply
 * can make the client switch between them at any time. */
static void check_delayed_release(bool wait_for_retry) {
    struct proxy *proxy = proxy_start(members[0].port);
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d,localhost:%d/locks/", proxy_port(proxy),
             proxy_port(proxy));
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 60000);
    char key[512];
    read_holder_key(key);

    proxy_half_open(proxy); /* The client cannot know whether its first request will arrive. */
    if (wait_for_retry) {
        assert_int_equal(pawl_release(lock, 60000, NULL), PAWL_OK);
        wait_for_keys(0);
    } else {
        pawl_release(lock, 500, NULL);
    }

    for (int i = 0; i < 3; i++) {
        lock = must_acquire(client, "n", 60000);
        etcdctl("del '%s'", key); /* This has the same effect as the delayed request. */
        assert_int_equal(pawl_verify(lock, 60000, NULL), PAWL_OK);
        assert_int_equal(pawl_release(lock, 60000, NULL), PAWL_OK);
    }
    pawl_close(client);
    proxy_stop(proxy);
}

/* Guarantees: etcd-9 */
static void test_delayed_release_does_not_affect_next_grant(void **state) {
    (void)state;
    check_delayed_release(false);
}

/* Guarantees: etcd-9 */
static void test_key_is_not_reused_after_a_retried_release(void **state) {
    (void)state;
    check_delayed_release(true);
}

struct waiter {
    pawl_client *client;
    int cancel_fd;
    int code;
    pawl_lock *lock;
};

static void *waiter_main(void *data) {
    struct waiter *waiter = data;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.cancel_fd = waiter->cancel_fd;
    waiter->code = pawl_acquire(waiter->client, "n", &options, &waiter->lock, NULL);
    return NULL;
}

/* Shifts the timing of a race. The tests must pass with any delay. */
static void vary_timing_us(long us) {
    ppoll(NULL, 0, &(struct timespec){.tv_nsec = us * 1000}, NULL);
}

/* Guarantees: etcd-9 */
static void test_cancel_racing_with_grant_reports_true_outcome(void **state) {
    (void)state;
    const int n = getenv("PAWL_TEST_FULL") ? 1000 : 60;
    pawl_client *client = open_client(url, LONG_TTL_MS);
    pawl_client *other_client = open_client(url, LONG_TTL_MS);
    pawl_error error = PAWL_ERROR_INIT;
    int held = 0;

    for (int i = 0; i < n; i++) {
        struct waiter waiter = {.client = other_client, .cancel_fd = eventfd(0, EFD_CLOEXEC)};
        pthread_t thread;
        /* This would time out if a cancelled request had left its key in the queue. */
        pawl_lock *lock = must_acquire(client, "n", 20000);
        if (pawl_verify(lock, 20000, &error)) fail_msg("%s", error.message);
        assert_int_equal(pthread_create(&thread, NULL, waiter_main, &waiter), 0);
        /* Sometimes release before the waiter has queued. */
        vary_timing_us(i % 5 == 0 ? 0 : 3000);
        pawl_release(lock, 0, NULL);
        vary_timing_us(i % 40 * 50);
        assert_int_equal(eventfd_write(waiter.cancel_fd, 1), 0);
        pthread_join(thread, NULL);
        if (waiter.code == PAWL_OK) {
            held++;
            if (pawl_verify(waiter.lock, 20000, &error)) fail_msg("%s", error.message);
            assert_int_equal(pawl_release(waiter.lock, 20000, NULL), PAWL_OK);
        } else {
            assert_int_equal(waiter.code, PAWL_ECANCELLED);
            assert_null(waiter.lock);
        }
        close(waiter.cancel_fd);
    }

    print_message("# %d waits were cancelled, and %d of them acquired the lock first\n", n, held);
    assert_true(poll_until(has_no_lock_keys, NULL, 30000));
    pawl_close(client);
    pawl_close(other_client);
}

static bool has_no_lease(void *data) {
    (void)data;
    return count_leases() == 0;
}

static bool has_lease(void *data) {
    (void)data;
    return count_leases() > 0;
}

/* The server has granted the lease, but the client cancels before it gets the reply. */
/* Guarantees: etcd-10 */
static void test_cancel_during_lease_creation_leaves_no_lease(void **state) {
    (void)state;
    pthread_t thread;
    struct proxy *proxy = proxy_start(members[0].port);
    struct waiter waiter = {.client = open_client_via(proxy, LONG_TTL_MS),
                            .cancel_fd = eventfd(0, EFD_CLOEXEC)};

    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    assert_int_equal(pthread_create(&thread, NULL, waiter_main, &waiter), 0);
    assert_true(poll_until(has_lease, NULL, 30000));
    assert_int_equal(eventfd_write(waiter.cancel_fd, 1), 0);
    pthread_join(thread, NULL);
    /* The request was cancelled, or it timed out first on a slow machine. */
    assert_null(waiter.lock);

    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    close_with_long_timeouts(waiter.client);
    assert_true(poll_until(has_no_lease, NULL, 30000));
    close(waiter.cancel_fd);
    proxy_stop(proxy);
}

/* Counts the lock keys that would never expire. */
static int count_keys_without_lease(void) {
    char text[65536];
    int n = 0;

    snprintf(text, sizeof text, "%s", etcdctl("get --prefix /locks/n -w json"));
    char *object = strstr(text, "\"kvs\":");
    for (object = object ? strchr(object, '{') : NULL; object; object = strchr(object + 1, '{')) {
        const char *end = strchr(object, '}'), *lease = strstr(object, "\"lease\":");
        n += !lease || !end || lease > end;
    }

    return n;
}

static bool has_one_key(void *data) {
    return count_lock_keys(data) == 1;
}

static void hold_until_killed(const char *name) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    pawl_lock *lock;

    alarm(60);
    options.ttl_ms = 3000;
    if (pawl_open(url, &options, &client, NULL) || pawl_acquire(client, name, NULL, &lock, NULL))
        _exit(1);
    for (;;)
        pause();
}

/* Guarantees: etcd-10 etcd-18 */
static void test_kill_during_acquire_leaves_no_permanent_key(void **state) {
    (void)state;
    const int n = getenv("PAWL_TEST_FULL") ? 200 : 30;
    pawl_client *first = open_client(url, 3000); /* This client creates the token base. */

    pawl_release(must_acquire(first, "m", 5000), 5000, NULL);
    pawl_close(first);
    for (int i = 0; i < n; i++) {
        char name[16];
        char key[32];
        snprintf(name, sizeof name, "n%d", i);
        pid_t pid = fork();
        if (pid == 0) hold_until_killed(name);
        if (i % 10 == 9) { /* Let every tenth child acquire the lock. */
            snprintf(key, sizeof key, "/locks/%s/", name);
            assert_true(poll_until(has_one_key, key, 30000));
        }
        vary_timing_us(i % 20 * 800);
        kill(pid, SIGKILL);
        assert_int_equal(waitpid(pid, NULL, 0), pid);
        if (i % 10 == 9) assert_int_equal(count_keys_without_lease(), 0);
    }

    assert_true(poll_until(has_no_lease, NULL, 60000));
    assert_int_equal(count_lock_keys("/locks/"), 0);
}

static bool job_has_keys(void *count) {
    return count_lock_keys("/locks/job/") == *(int *)count;
}

/* The client cannot cancel its wait for "job", because etcd is down until the client has given up.
 * The restart revives the lease, which the wait for "n" keeps in use. */
/* Guarantees: etcd-11 */
static void test_key_of_a_wait_that_ended_in_an_outage_is_deleted(void **state) {
    (void)state;
    enum { SHORT_TTL_MS = 4000 };
    pawl_client *holder = open_client(url, LONG_TTL_MS);
    pawl_client *standby = open_client(url, SHORT_TTL_MS);
    pawl_lock *job = must_acquire(holder, "job", 20000);
    pawl_lock *waits[2];

    must_acquire(holder, "n", 20000);
    assert_int_equal(pawl_acquire_async(standby, "n", NULL, NULL, &waits[0], NULL), PAWL_OK);
    assert_int_equal(pawl_acquire_async(standby, "job", NULL, NULL, &waits[1], NULL), PAWL_OK);
    wait_for_keys(2);
    assert_true(poll_until(job_has_keys, &(int){2}, 30000));

    server_kill(&members[0], SIGKILL);
    poll(NULL, 0, SHORT_TTL_MS);
    pawl_release(waits[1], 0, NULL);
    poll(NULL, 0, 500);
    server_run(&members[0]);

    assert_int_equal(pawl_release(job, 60000, NULL), PAWL_OK);
    must_acquire(holder, "job", 30000);
    wait_for_keys(2);
    pawl_close(holder);
    pawl_close(standby);
}

/* An acquire can arrive at any time after its lock was released. A restore has the same effect. */
/* Guarantees: etcd-11 */
static void test_key_that_appears_after_its_release_is_deleted(void **state) {
    (void)state;
    pawl_client *client = open_client(url, 6000);
    pawl_lock *leader = must_acquire(client, "leader", 20000);
    pawl_lock *lock = must_acquire(client, "n", 20000);
    char key[512];
    char lease[LEASE_ID_SIZE];

    read_holder_key(key);
    get_only_lease(lease);
    assert_int_equal(pawl_release(lock, 20000, NULL), PAWL_OK);
    etcdctl("put --lease=%s /locks/foreign/key value", lease);
    etcdctl("put --lease=%s '%s' late", lease, key);
    etcdctl("put --lease=%s '/locks/job/~%s' late", lease, key + strlen("/locks/n/"));

    assert_true(poll_until(job_has_keys, &(int){0}, 30000));
    wait_for_keys(0);
    assert_int_equal(count_lock_keys("/locks/foreign/"), 1);
    assert_int_equal(pawl_verify(leader, 20000, NULL), PAWL_OK);
    pawl_close(client);
}

/* Accepts all pending connections and returns their number. They stay open and get no reply. */
static int accept_pending(int listener) {
    int n = 0;
    while (accept4(listener, NULL, NULL, SOCK_CLOEXEC) >= 0)
        n++;
    return n;
}

/* If the lease request gets no reply, the client has not created a key. Closing it should only make
 * one attempt to revoke the lease. */
static void test_unconfirmed_lease_needs_no_key_cleanup(void **state) {
    (void)state;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    pawl_error error = PAWL_ERROR_INIT;
    char client_url[64];
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);

    assert_int_equal(bind(listener, (struct sockaddr *)&address, sizeof address), 0);
    assert_int_equal(listen(listener, 50), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &size), 0);

    snprintf(client_url, sizeof client_url, "etcd://127.0.0.1:%d", ntohs(address.sin_port));
    pawl_client *client = open_client(client_url, TTL_MS);
    assert_int_equal(try_and_release(client, "n", &error), PAWL_EUNREACHABLE);
    assert_true(accept_pending(listener) > 0);

    pawl_close(client);
    assert_true(accept_pending(listener) <= 1);
    close(listener);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH_ONE_MEMBER(test_delayed_release_does_not_affect_next_grant),
        WITH_ONE_MEMBER(test_key_is_not_reused_after_a_retried_release),
        WITH_ONE_MEMBER(test_cancel_racing_with_grant_reports_true_outcome),
        WITH_ONE_MEMBER(test_cancel_during_lease_creation_leaves_no_lease),
        cmocka_unit_test(test_unconfirmed_lease_needs_no_key_cleanup),
        WITH_ONE_MEMBER(test_key_of_a_wait_that_ended_in_an_outage_is_deleted),
        WITH_ONE_MEMBER(test_key_that_appears_after_its_release_is_deleted),
        WITH_ONE_MEMBER(test_kill_during_acquire_leaves_no_permanent_key),
    };
    return RUN("etcd: cleanup", tests);
}
