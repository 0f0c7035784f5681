/* Tests that a holder detects a broken connection within the TTL, and that pauses and clock
 * jumps do not cause a loss. */
#include "lab/harness/proxy.h"
#include "lab/harness/skew.h"
#include "pawl_private.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/postgresql/locking.h"
#include <arpa/inet.h>
#include <dirent.h>
#include <linux/filter.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static struct proxy *proxy;
static char proxy_url[128];

static int group_setup(void **state) {
    primary.preload = skew_library();
    sql_settings = "max_prepared_transactions = 4\n";
    return sql_group_setup(state);
}

static int setup(void **state) {
    (void)state;
    proxy = proxy_start(primary.port);
    snprintf(proxy_url, sizeof proxy_url, "postgresql://postgres@127.0.0.1:%d/postgres",
             proxy_port(proxy));
    return 0;
}

static int teardown(void **state) {
    (void)state;
    proxy_stop(proxy);
    return 0;
}

/* Returns the server process that holds the lock. */
static pid_t find_holder_backend(const char *name) {
    char *text = server_sql(primary.port,
                            "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted "
                            "AND (classid::int8 << 32 | objid::int8) = hashtextextended('%s', 0)",
                            name);
    pid_t pid = text ? (pid_t)strtol(text, NULL, 10) : 0;
    free(text);
    assert_true(pid > 0);
    return pid;
}

/* The filter discards packets before TCP can acknowledge them. */
static bool drop_incoming_packets(int fd) {
    struct sock_filter drop = {BPF_RET | BPF_K, 0, 0, 0};
    struct sock_fprog program = {1, &drop};
    return setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof program) == 0;
}

/* Duplicates the server process's end of a connection. Returns -1 if that is not permitted. */
static int duplicate_server_socket(pid_t pid, int client_fd) {
    struct sockaddr_in client_address;
    struct sockaddr_in peer_address;
    socklen_t size = sizeof client_address;
    char path[64];
    assert_int_equal(getsockname(client_fd, (struct sockaddr *)&client_address, &size), 0);

    int pid_fd = (int)syscall(SYS_pidfd_open, pid, 0);
    int found = -1;
    snprintf(path, sizeof path, "/proc/%d/fd", (int)pid);
    DIR *directory = pid_fd < 0 ? NULL : opendir(path);
    for (struct dirent *entry; directory && found < 0 && (entry = readdir(directory));) {
        int fd = *entry->d_name == '.'
                     ? -1
                     : (int)syscall(SYS_pidfd_getfd, pid_fd, atoi(entry->d_name), 0);
        size = sizeof peer_address;
        if (fd >= 0 && getpeername(fd, (struct sockaddr *)&peer_address, &size) == 0 &&
            peer_address.sin_family == AF_INET && peer_address.sin_port == client_address.sin_port)
            found = fd;
        else if (fd >= 0)
            close(fd);
    }

    if (directory) closedir(directory);
    if (pid_fd >= 0) close(pid_fd);
    return found;
}

/* Both ends stop receiving packets, and neither gets a FIN or RST. Returns false if a stall of
 * this process hid the order of the loss and the next grant. */
static bool observe_loss_before_grant(void *unused) {
    (void)unused;
    enum { TTL_MS = 3000, STALL_MS = 400 };
    pawl_client *holder = open_client(primary.url, TTL_MS);
    pawl_client *contender = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "vanished");
    pawl_lock *next = acquire_async(contender, "vanished");
    int client_fds[8];
    assert_int_equal(pawl_holding_fds(held, client_fds, 8), 1);

    int server_fd = duplicate_server_socket(find_holder_backend("vanished"), client_fds[0]);
    if (server_fd < 0) {
        print_message("# cannot access the server's socket\n");
        pawl_release(held, 10000, NULL);
        pawl_close(holder);
        pawl_close(contender);
        skip();
    }

    struct pollfd pollfd[] = {{.fd = pawl_event_fd(contender), .events = POLLIN},
                              {.fd = pawl_lost_fd(held), .events = POLLIN}};
    int64_t active_start = active_clock_ns();
    int64_t start_ns = clock_now_ns();
    assert_true(drop_incoming_packets(client_fds[0]) && drop_incoming_packets(server_fd));
    close(server_fd);
    assert_true(poll(pollfd, 2, 20000) > 0);
    bool loss_came_first = pollfd[0].revents == 0;
    assert_true(lost_within(held, 20000));

    assert_int_equal(poll(pollfd, 1, 20000), 1);
    assert_true(active_elapsed_ms(active_start) <= TTL_MS + 2000);
    wait_for_grant(contender);
    pawl_release(held, 0, NULL);
    release(next);

    pawl_close(contender);
    pawl_close(holder);

    bool stalled = ms_since(start_ns) - active_elapsed_ms(active_start) >= STALL_MS;
    assert_true(loss_came_first || stalled);
    return loss_came_first;
}

/* Guarantees: pg-6 */
static void test_holder_detects_a_partition_before_the_lock_is_freed(void **state) {
    (void)state;
    assert_true(poll_until(observe_loss_before_grant, NULL, 30000));
}

/* If the client's kernel gave up first, it would answer the server's retransmission after about
 * 3 s with a reset. */
/* Guarantees: pg-5 */
static void test_a_one_way_partition_frees_no_lock_early(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 3900);
    pawl_client *contender = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "assured");
    int fd;
    assert_int_equal(pawl_holding_fds(held, &fd, 1), 1);

    int64_t start_ns = clock_now_ns();
    int64_t assured_ms = pawl_assured_ms(held);
    assert_true(drop_incoming_packets(fd));
    assert_int_not_equal(pawl_verify(held, 100, NULL), PAWL_OK);

    pawl_lock *next = acquire_within(contender, "assured", 60000);
    assert_in_range(ms_since(start_ns), assured_ms > 0 ? assured_ms : 0, INT32_MAX);
    release(next);
    pawl_close(contender);
    pawl_close(holder);
}

static void wait_until_paused(pid_t child) {
    int status;
    assert_int_equal(waitpid(child, &status, WUNTRACED), child);
    assert_true(WIFSTOPPED(status));
}

static void resume_and_assert_success(pid_t child) {
    int status;
    kill(child, SIGCONT);
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
}

static int unacknowledged_bytes(int fd) {
    int count = 0;
    ioctl(fd, TIOCOUTQ, &count);
    return count;
}

/* The server would free the lock while the holder waits for the ping's reply. */
static void test_a_resumed_holder_detects_a_partition_without_a_ping(void **state) {
    (void)state;
#ifdef PORTABLE_LAYER
    skip_unless(false, "the portable layer cannot see failed keepalives");
#endif
    enum { TTL_MS = 4000 };
    pid_t holder = fork();
    if (holder == 0) {
        pawl_lock *lock = acquire_now(open_client(primary.url, TTL_MS), "resumed");
        int fd;
        if (pawl_holding_fds(lock, &fd, 1) != 1 || !drop_incoming_packets(fd)) _exit(2);

        int kept_fd = dup(fd);
        int before = unacknowledged_bytes(kept_fd);
        raise(SIGSTOP);
        _exit(lost_within(lock, 30000) && unacknowledged_bytes(kept_fd) <= before ? 0 : 1);
    }

    wait_until_paused(holder);
    poll(NULL, 0, TTL_MS * 3 / 4);
    resume_and_assert_success(holder);
    wait_for_holders(0);
}

/* Guarantees: pg-2 */
static void test_a_paused_holder_keeps_its_lock(void **state) {
    (void)state;
    pid_t holder = fork();
    if (holder == 0) {
        pawl_lock *lock = acquire_now(open_client(primary.url, 3000), "paused");
        raise(SIGSTOP);
        _exit(pawl_check(lock) == PAWL_OK && pawl_verify(lock, 5000, NULL) == PAWL_OK ? 0 : 1);
    }

    /* The pause is longer than TTL + 2 s. */
    wait_until_paused(holder);
    pawl_client *contender = open_client(primary.url, 0);
    assert_times_out(contender, "paused", 6000);

    resume_and_assert_success(holder);
    release(acquire_within(contender, "paused", 5000));
    pawl_close(contender);
}

/* ThreadSanitizer aborts if a thread of the child gets the ID of a thread of the parent. */
static void skip_under_thread_sanitizer(void) {
#if defined(__SANITIZE_THREAD__)
    skip();
#endif
}

static pid_t waiter;
static pid_t waiter_backend;

/* Resumes the waiter and returns false if the signal arrived between two waiting statements. */
static bool pause_while_queued(void *unused) {
    (void)unused;
    kill(waiter, SIGSTOP);
    waiter_backend = (pid_t)sql_try_int(
        &primary, "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND NOT granted");
    if (waiter_backend <= 0) kill(waiter, SIGCONT);
    return waiter_backend > 0;
}

/* A paused waiter is granted the lock. Then its session is terminated and another client
 * acquires the lock. When the waiter resumes, it must not trust the old reply in its socket. */
static void test_an_unread_grant_of_a_terminated_session_is_discarded(void **state) {
    (void)state;
    skip_under_thread_sanitizer();
    int from_child[2];
    int64_t token = 0;
    assert_int_equal(pipe(from_child), 0);
    pawl_client *holder = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "unread");
    pawl_lock *lock;
    waiter = fork();
    if (waiter == 0) {
        bool ok = acquire(open_client(primary.url, 0), "unread", 30000, &lock) == PAWL_OK;
        token = ok ? pawl_token(lock) : -1;
        ok = ok && pawl_check(lock) == PAWL_OK && pawl_verify(lock, 5000, NULL) == PAWL_OK;
        _exit(write(from_child[1], &token, sizeof token) == sizeof token && ok ? 0 : 1);
    }

    assert_true(poll_until(pause_while_queued, NULL, 60000));
    release(held);

    /* An idle backend has sent its reply. */
    sql_wait_until(&primary, "SELECT state = 'idle' FROM pg_stat_activity WHERE pid = %d",
                   (int)waiter_backend);
    free(server_sql(primary.port, "SELECT pg_terminate_backend(%d)", (int)waiter_backend));
    assert_ok(acquire(holder, "unread", 10000, &lock));
    int64_t later = pawl_token(lock);
    release(lock);

    resume_and_assert_success(waiter);
    assert_int_equal(read(from_child[0], &token, sizeof token), sizeof token);
    assert_true(token > later);

    pawl_close(holder);
    close(from_child[0]);
    close(from_child[1]);
}

/* The proxy closes its connection to the server but keeps the client's connection open. */
/* Guarantees: pg-4 */
static void test_a_half_open_connection_is_detected_within_the_ttl(void **state) {
    (void)state;
    pawl_client *holder = open_client(proxy_url, 6000);
    pawl_client *contender = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "half");
    pawl_lock *lock;

    int64_t active_start = active_clock_ns();
    proxy_half_open(proxy);
    assert_ok(acquire(contender, "half", 10000, &lock));
    assert_true(lost_within(held, 10000));
    assert_true(active_elapsed_ms(active_start) <= 6000);
    assert_int_equal(pawl_release(held, 10000, NULL), PAWL_ELOST);
    release(lock);

    pawl_close(holder);
    pawl_close(contender);
}

/* The proxy keeps both connections open, so the server still holds the lock. */
/* Guarantees: pg-4 pg-6 */
static void test_dropped_traffic_is_detected_within_the_ttl(void **state) {
    (void)state;
    pawl_client *holder = open_client(proxy_url, 6000);
    pawl_client *contender = open_client(primary.url, 0);
    pawl_lock *held = acquire_now(holder, "dropped");
    pawl_lock *lock;

    int64_t start = active_clock_ns();
    proxy_drop(proxy, PROXY_TO_SERVER, true);
    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    assert_true(lost_within(held, 10000));
    assert_true(active_elapsed_ms(start) <= 6000);
    assert_busy(contender, "dropped");

    pawl_release(held, 0, NULL);
    pawl_close(holder);
    proxy_drop(proxy, PROXY_TO_SERVER, false);
    proxy_drop(proxy, PROXY_TO_CLIENT, false);
    assert_ok(acquire(contender, "dropped", 10000, &lock));
    release(lock);
    pawl_close(contender);
}

static void use_up_descriptors(void) {
    struct rlimit limit;
    getrlimit(RLIMIT_NOFILE, &limit);
    limit.rlim_cur = 256;
    setrlimit(RLIMIT_NOFILE, &limit);
    while (dup(STDERR_FILENO) >= 0)
        continue;
}

/* After giving up on a connection, the client must leave its session open until the release. */
static void test_a_holder_at_the_descriptor_limit_frees_no_lock_early(void **state) {
    (void)state;
    skip_under_thread_sanitizer();
    pid_t holder = fork();
    if (holder == 0) {
        pawl_lock *lock = acquire_within(open_client(proxy_url, 3000), "limit", 30000);
        pawl_lost_fd(lock);
        use_up_descriptors();
        raise(SIGSTOP);

        bool lost = lost_within(lock, 30000);
        poll(NULL, 0, 200); /* the client disconnects */
        raise(SIGSTOP);
        _exit(lost ? 0 : 1);
    }

    wait_until_paused(holder);
    proxy_drop(proxy, PROXY_TO_CLIENT, true);
    kill(holder, SIGCONT);
    wait_until_paused(holder);

    pawl_client *contender = open_client(primary.url, 0);
    pawl_lock *lock;
    int code = acquire(contender, "limit", 0, &lock);
    resume_and_assert_success(holder);
    pawl_close(contender);
    assert_int_equal(code, PAWL_EBUSY);
}

/* Guarantees: pg-4 */
static void test_reconnecting_does_not_restore_a_lost_lock(void **state) {
    (void)state;
    pawl_client *holder = open_client(proxy_url, 0);
    pawl_lock *held = acquire_now(holder, "reconnect");
    proxy_cut(proxy, false);
    assert_true(lost_within(held, 10000));
    pawl_lock *other = NULL;

    /* Acquiring another lock makes the client reconnect. */
    assert_ok(acquire(holder, "other", 10000, &other));
    assert_int_equal(pawl_check(held), PAWL_ELOST);
    assert_int_equal(pawl_verify(held, 10000, NULL), PAWL_ELOST);
    pawl_client *contender = open_client(primary.url, 0);
    pawl_lock *next;

    /* The new connection does not hold the lost lock. */
    assert_ok(acquire(contender, "reconnect", 10000, &next));
    pawl_close(contender);
    assert_int_equal(pawl_release(held, 10000, NULL), PAWL_ELOST);
    release(other);
    pawl_close(holder);
}

static void assert_timeout_spares_other_locks(const char *key_mode) {
    pawl_client *holder = open_client(url_with(proxy_url, "key=%s", key_mode), 30000);
    pawl_client *contender = open_client(url_with(primary.url, "key=%s", key_mode), 0);
    pawl_lock *first = acquire_now(holder, "1/spared");
    pawl_lock *second;
    pawl_lock *lock;

    proxy_freeze(proxy, true);
    assert_int_equal(acquire(holder, "1/late", 200, &second), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_check(first), PAWL_OK);
    proxy_freeze(proxy, false);

    /* The server grants the delayed request, and the client releases that lock. */
    assert_ok(acquire(contender, "1/late", 10000, &lock));
    assert_ok(pawl_verify(first, 5000, &last_error));
    release(lock);

    proxy_freeze(proxy, true);
    assert_int_equal(pawl_release(first, 200, &last_error), PAWL_EUNREACHABLE);
    proxy_freeze(proxy, false);
    assert_ok(acquire(contender, "1/spared", 10000, &lock));

    /* The retried release has not affected the new holder. */
    assert_busy(holder, "1/spared");
    release(lock);
    release(acquire_now(holder, "1/spared"));

    pawl_close(holder);
    pawl_close(contender);
}

/* Guarantees: pg-7 */
static void test_a_timed_out_request_does_not_affect_other_locks(void **state) {
    (void)state;
    assert_timeout_spares_other_locks("hashtextextended");
    assert_timeout_spares_other_locks("int4x2");
}

static int64_t server_time_s(void) {
    return sql_server_int(&primary, "SELECT extract(epoch FROM clock_timestamp())::int8");
}

/* Guarantees: pg-2 */
static void test_server_clock_jumps_do_not_affect_locks_or_tokens(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 4000);
    pawl_client *contender = open_client(primary.url, 0);
    static const int64_t steps_ms[] = {3600000, -3600000, 0};
    pawl_lock *held = acquire_now(holder, "clock");
    pawl_lock *lock;
    int64_t token = pawl_token(held);
    for (size_t i = 0; i < sizeof steps_ms / sizeof *steps_ms; i++) {
        int64_t before = server_time_s();
        skew_set(&primary, steps_ms[i]);

        /* Confirm that the server's clock has jumped. */
        assert_true(llabs(server_time_s() - before) > 1800);
        assert_times_out(contender, "clock", 1500);
        assert_ok(pawl_verify(held, 5000, &last_error));
        release(held);
        assert_ok(acquire(contender, "clock", 10000, &lock));
        assert_true(pawl_token(lock) > token);
        token = pawl_token(lock);
        release(lock);
        assert_ok(acquire(holder, "clock", 10000, &held));
        assert_true(pawl_token(held) > token);
    }
    release(held);

    pawl_close(holder);
    pawl_close(contender);
}

/* The jump delays the server's lock_timeout by an hour. */
/* Guarantees: pg-2 */
static void test_a_waiter_is_granted_after_the_server_clock_jumps_back(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 0);
    pawl_client *contender = open_client(primary.url, 3000);
    pawl_lock *held = acquire_now(holder, "back");
    pawl_lock *lock = acquire_async(contender, "back");
    wait_for_waiters(1);

    skew_set(&primary, -3600000);
    release(held);
    wait_for_grant(contender);
    release(lock);
    skew_set(&primary, 0);

    pawl_close(holder);
    pawl_close(contender);
}

static void assert_lost_with_message(pawl_lock *lock, const char *fragment) {
    assert_true(lost_within(lock, 20000));
    assert_int_equal(pawl_release(lock, 0, &last_error), PAWL_ELOST);
    if (!strstr(last_error.message, fragment))
        fail_msg("'%s' does not contain '%s'", last_error.message, fragment);
}

static void test_break_frees_the_lock_or_names_the_remaining_holder(void **state) {
    (void)state;
    pawl_client *holder = open_client(primary.url, 0);
    pawl_client *contender = open_client(primary.url, 0);
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    char pid[32];
    pawl_lock *held = acquire_now(holder, "stuck");
    pawl_lock *lock;
    assert_ok(pawl_break(contender, "stuck", 0, 20000, &result, &last_error));
    assert_true(result.was_held);
    release(acquire_now(contender, "stuck"));
    assert_lost_with_message(held, "terminating connection due to administrator command (57P01)");

    /* A stopped backend cannot handle the termination signal. */
    held = acquire_now(holder, "stuck");
    pid_t stopped = find_holder_backend("stuck");
    kill(stopped, SIGSTOP);
    int code = pawl_break(contender, "stuck", 0, 1500, &result, &last_error);
    pawl_error error = last_error;
    int busy = acquire(contender, "stuck", 0, &lock);
    kill(stopped, SIGCONT);
    assert_int_equal(code, PAWL_ETIMEOUT);
    assert_int_equal(busy, PAWL_EBUSY);
    snprintf(pid, sizeof pid, "process %d ", (int)stopped);
    assert_non_null(strstr(error.message, pid));
    assert_lost_with_message(held, "57P01");

    /* A prepared transaction has no session to terminate. */
    PGconn *conn = sql_connect(primary.port, "");
    sql_exec(conn, "BEGIN; SELECT pawl.lock('twophase'); PREPARE TRANSACTION 'it''s'");
    assert_int_equal(pawl_break(contender, "twophase", 0, 5000, &result, &last_error), PAWL_EBUSY);
    assert_non_null(strstr(last_error.message, "ROLLBACK PREPARED 'it''s'"));
    assert_int_equal(acquire(contender, "twophase", 0, &lock), PAWL_EBUSY);
    assert_non_null(strstr(last_error.message, "a prepared transaction"));
    assert_sql_fails(conn, "BEGIN; SELECT pawl.lock('twophase', '1ms')", "55P03",
                     "Held by the prepared transaction 'it''s'.");
    sql_exec(conn, "ROLLBACK");
    sql_exec(conn, "ROLLBACK PREPARED 'it''s'");
    release(acquire_now(contender, "twophase"));

    PQfinish(conn);
    pawl_close(holder);
    pawl_close(contender);
}

int main(void) {
    sql_require_server();
    const struct CMUnitTest tests[] = {
#define PROXY_TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
        PROXY_TEST(test_holder_detects_a_partition_before_the_lock_is_freed),
        PROXY_TEST(test_a_one_way_partition_frees_no_lock_early),
        PROXY_TEST(test_a_resumed_holder_detects_a_partition_without_a_ping),
        PROXY_TEST(test_a_paused_holder_keeps_its_lock),
        PROXY_TEST(test_an_unread_grant_of_a_terminated_session_is_discarded),
        PROXY_TEST(test_a_half_open_connection_is_detected_within_the_ttl),
        PROXY_TEST(test_dropped_traffic_is_detected_within_the_ttl),
        PROXY_TEST(test_a_holder_at_the_descriptor_limit_frees_no_lock_early),
        PROXY_TEST(test_reconnecting_does_not_restore_a_lost_lock),
        PROXY_TEST(test_a_timed_out_request_does_not_affect_other_locks),
        PROXY_TEST(test_break_frees_the_lock_or_names_the_remaining_holder),
        PROXY_TEST(test_server_clock_jumps_do_not_affect_locks_or_tokens),
        PROXY_TEST(test_a_waiter_is_granted_after_the_server_clock_jumps_back),
    };
    return cmocka_run_group_tests_name("postgresql loss", tests, group_setup, sql_group_teardown);
}
