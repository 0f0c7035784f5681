/* The contract of the system layer. ./check --portable runs it on the other implementation. */
#include "os/clock.h"
#include "os/poller.h"
#include "os/socket.h"
#include "os/thread.h"
#include "tests/c/lib/timing.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>
#include <cmocka.h>

enum { HANG_MS = 20000, N_TIMERS = 300, N_THREADS = 100 };

static int64_t after_ms(int64_t ms) {
    return clock_after_ms(clock_now_ns(), ms);
}

static bool is_readable(int fd) {
    return clock_wait_fd(fd, POLLIN, 0, -1) == 1;
}

static bool becomes_readable(int fd) {
    return clock_wait_fd(fd, POLLIN, after_ms(HANG_MS), -1) == 1;
}

static int count_entries(const char *path) {
    DIR *dir = opendir(path);
    int n = 0;
    while (readdir(dir))
        n++;
    closedir(dir);
    return n;
}

/* --- wakeups, timers and sets --- */

static void test_one_drain_clears_any_number_of_signals(void **state) {
    (void)state;
    int fd = poller_open_wakeup();
    assert_true(fcntl(fd, F_GETFD) & FD_CLOEXEC);
    poller_drain(fd);
    assert_false(is_readable(fd));

    for (int i = 0; i < 100000; i++) /* more than a pipe holds */
        poller_signal(fd);
    assert_true(is_readable(fd));
    poller_drain(fd);
    assert_false(is_readable(fd));
    poller_close(&fd);
}

static void test_set_is_readable_while_a_member_is(void **state) {
    (void)state;
    int set = poller_open_set();
    int wakeup = poller_open_wakeup();
    int timer = poller_open_timer();
    poller_signal(wakeup);
    assert_true(poller_add_input(set, wakeup) && poller_add_input(set, timer));
    assert_false(poller_add_input(set, -1));
    assert_true(is_readable(set));

    poller_fire_timer(timer);
    poller_drain(wakeup);
    assert_true(is_readable(set));
    poller_arm_timer(timer, INT64_MAX);
    assert_false(is_readable(set));
    poller_arm_timer(timer, after_ms(1));
    assert_true(becomes_readable(set));

    poller_close(&set);
    set = poller_open_set(); /* reuses the number */
    poller_signal(wakeup);
    assert_false(is_readable(set));
    poller_close(&set);
    poller_close(&wakeup);
    poller_close(&timer);
}

/* The thread count also shows that the library can be unloaded. */
static void test_many_timers_fire_on_time_and_leave_nothing_behind(void **state) {
    (void)state;
    int n_fds = count_entries("/proc/self/fd");
    int n_threads = count_entries("/proc/self/task");
    int timers[N_TIMERS];
    int64_t at_ns[N_TIMERS];
    for (int i = 0; i < N_TIMERS; i++) {
        timers[i] = poller_open_timer();
        poller_arm_timer(timers[i], after_ms(10 * HANG_MS));
        at_ns[i] = after_ms(i % 30);
        if (i % 2) poller_arm_timer(timers[i], at_ns[i]);
    }
    assert_true(count_entries("/proc/self/fd") <= n_fds + 2 * N_TIMERS + 2);
    assert_true(count_entries("/proc/self/task") <= n_threads + 1);

    for (int i = 1; i < N_TIMERS; i += 2)
        assert_true(becomes_readable(timers[i]) && clock_now_ns() >= at_ns[i]);
    for (int i = 0; i < N_TIMERS; i++) {
        assert_int_equal(is_readable(timers[i]), i % 2);
        poller_close(&timers[i]);
    }

    assert_int_equal(count_entries("/proc/self/fd"), n_fds);
    int64_t until_ns = after_ms(HANG_MS); /* /proc lists a joined thread a little longer */
    while (count_entries("/proc/self/task") > n_threads)
        assert_true(clock_now_ns() < until_ns);
}

static void test_open_fails_cleanly_without_descriptors(void **state) {
    (void)state;
    int n_fds = count_entries("/proc/self/fd");
    struct rlimit original;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &original), 0);

    int fd = -1;
    for (rlim_t limit = 0; fd < 0; limit++) {
        setrlimit(RLIMIT_NOFILE, &(struct rlimit){limit, original.rlim_max});
        fd = poller_open_timer();
        int errnum = errno;
        setrlimit(RLIMIT_NOFILE, &original);
        assert_true(fd >= 0 || errnum == EMFILE);
    }
    poller_close(&fd);
    assert_int_equal(count_entries("/proc/self/fd"), n_fds);
}

static atomic_uint stop;

static void *use_layer_until_stopped(void *data) {
    while (!stop) {
        int timer = poller_open_timer();
        poller_arm_timer(timer, after_ms(1));
        thread_park(&stop, 0);
        poller_close(&timer);
    }
    return data;
}

static bool child_has_its_own_timers(int inherited) {
    alarm(HANG_MS / 1000);
    poller_close(&inherited);
    thread_park(&stop, 0);

    int timer = poller_open_timer();
    poller_arm_timer(timer, after_ms(1));
    bool fired = becomes_readable(timer);
    poller_close(&timer);
    return fired;
}

static void test_fork_at_any_time_disturbs_neither_process(void **state) {
    (void)state;
#ifdef __SANITIZE_THREAD__
    skip_unless(false, "the thread sanitizer confuses child and parent threads");
#endif
    int fired = poller_open_timer();
    poller_fire_timer(fired);
    pthread_t thread;
    assert_true(thread_start(&thread, use_layer_until_stopped, NULL));

    for (int i = 0; i < 30; i++) {
        int status;
        pid_t child = fork();
        if (child == 0) _exit(!child_has_its_own_timers(fired));
        assert_int_equal(waitpid(child, &status, 0), child);
        assert_int_equal(status, 0);
    }

    stop = 1;
    thread_join(thread);
    assert_true(is_readable(fired));
    poller_close(&fired);
}

/* --- threads --- */

struct sleeper {
    pthread_t thread;
    atomic_uint flag;
    atomic_bool interrupted;
};

static void *park_until_flag(void *data) {
    struct sleeper *sleeper = data;
    while (!sleeper->flag)
        if (!thread_park(&sleeper->flag, -1)) sleeper->interrupted = true;
    return NULL;
}

static void handle_signal(int number) {
    (void)number;
}

static void test_signals_interrupt_every_parked_thread_without_descriptors(void **state) {
    (void)state;
    static struct sleeper sleepers[N_THREADS];
    int n_fds = count_entries("/proc/self/fd");
    struct sigaction action = {.sa_handler = handle_signal, .sa_flags = SA_RESTART};
    assert_int_equal(sigaction(SIGUSR1, &action, NULL), 0);
    for (int i = 0; i < N_THREADS; i++)
        assert_int_equal(pthread_create(&sleepers[i].thread, NULL, park_until_flag, &sleepers[i]),
                         0);

    /* A signal can arrive before the thread has parked. */
    int64_t until_ns = after_ms(HANG_MS);
    for (int i = 0; i < N_THREADS; i++) {
        while (!sleepers[i].interrupted) {
            assert_true(clock_now_ns() < until_ns);
            pthread_kill(sleepers[i].thread, SIGUSR1);
            poll(NULL, 0, 1);
        }
    }
    assert_int_equal(count_entries("/proc/self/fd"), n_fds);

    for (int i = N_THREADS - 1; i >= 0; i--) {
        sleepers[i].flag = 1;
        thread_unpark(&sleepers[i].flag);
        pthread_join(sleepers[i].thread, NULL);
    }
}

static void *use_half_a_megabyte(void *data) {
    char buffer[512 * 1024];
    explicit_bzero(buffer, sizeof buffer);
    *(bool *)data = true;
    return NULL;
}

static void test_threads_get_more_than_the_default_stack_of_musl(void **state) {
    (void)state;
#ifdef __SANITIZE_THREAD__
    skip_unless(false, "the thread sanitizer keeps its own state on the stack");
#endif
    pthread_attr_t small;
    pthread_attr_init(&small);
    pthread_attr_setstacksize(&small, 128 * 1024);
    pthread_setattr_default_np(&small);
    pthread_attr_destroy(&small);

    pthread_t thread;
    bool finished = false;
    assert_true(thread_start(&thread, use_half_a_megabyte, &finished));
    thread_join(thread);
    assert_true(finished);
}

/* --- sockets --- */

/* PostgreSQL sends an error before it closes a session. */
static void test_hangup_is_reported_behind_unread_data(void **state) {
    (void)state;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof address;
    int listener = socket_open(AF_INET);
    assert_int_equal(bind(listener, (struct sockaddr *)&address, size), 0);
    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &size), 0);

    int fd = socket_open(AF_INET);
    assert_true(fcntl(fd, F_GETFD) & FD_CLOEXEC);
    assert_true(fcntl(fd, F_GETFL) & O_NONBLOCK);
    assert_true(connect(fd, (struct sockaddr *)&address, size) == 0 || errno == EINPROGRESS);
    assert_true(becomes_readable(listener));
    int peer = accept(listener, NULL, NULL);

    struct pollfd entry = {.fd = fd, .events = socket_hangup_events()};
    assert_int_equal(write(peer, "E", 1), 1);
    assert_true(becomes_readable(fd));
    poll(&entry, 1, 0);
    assert_int_equal(entry.revents & ~POLLIN, 0);

    close(peer);
    int64_t until_ns = after_ms(HANG_MS);
    while (poll(&entry, 1, HANG_MS) == 0 || entry.revents == POLLIN)
        assert_true(clock_now_ns() < until_ns);
    close(fd);
    close(listener);
}

static void test_gnu_string_functions(void **state) {
    (void)state;
    char text[] = "a@b\xff@c";
    assert_ptr_equal(memrchr(text, '@', 6), text + 4);
    assert_ptr_equal(memrchr(text, 0xff, 4), text + 3);
    assert_ptr_equal(memrchr(text, 'a', 1), text);
    assert_null(memrchr(text, '@', 1));
    assert_ptr_equal(strchrnul(text, '@'), text + 1);
    assert_ptr_equal(strchrnul(text, '?'), text + 6);
    assert_ptr_equal(mempcpy(text, "xy", 2), text + 2);

    explicit_bzero(text + 1, 2);
    assert_memory_equal(text, "x\0\0\xff", 4);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_one_drain_clears_any_number_of_signals),
        cmocka_unit_test(test_set_is_readable_while_a_member_is),
        cmocka_unit_test(test_many_timers_fire_on_time_and_leave_nothing_behind),
        cmocka_unit_test(test_open_fails_cleanly_without_descriptors),
        cmocka_unit_test(test_fork_at_any_time_disturbs_neither_process),
        cmocka_unit_test(test_signals_interrupt_every_parked_thread_without_descriptors),
        cmocka_unit_test(test_threads_get_more_than_the_default_stack_of_musl),
        cmocka_unit_test(test_hangup_is_reported_behind_unread_data),
        cmocka_unit_test(test_gnu_string_functions),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
