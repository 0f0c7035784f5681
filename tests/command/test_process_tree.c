/* Tests that ending a job neither wastes the time before the lock expires nor depends on the job
 * being scheduled. This program replaces two libc functions to observe the order of events. */
#include "cli/supervisor/process_tree.h"
#include "os/clock.h"
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/pidfd.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

enum { PROCESSES = 50, TIMEOUT_MS = 30000 };

static int sigterms_sent;
static int deepest_fd = -1; /* pidfd of the last process of a chain */
static bool slept_before_killing;

int pidfd_send_signal(int fd, int sig, siginfo_t *info, unsigned flags) {
    sigterms_sent += sig == SIGTERM;
    return (int)syscall(SYS_pidfd_send_signal, fd, sig, info, flags);
}

int sigtimedwait(const sigset_t *set, siginfo_t *info, const struct timespec *timeout) {
    struct pollfd deepest = {.fd = deepest_fd, .events = POLLIN};
    if (deepest_fd >= 0 && !slept_before_killing)
        slept_before_killing = poll(&deepest, 1, TIMEOUT_MS) != 1;
    return (int)syscall(SYS_rt_sigtimedwait, set, info, timeout, NSIG / 8);
}

static _Noreturn void idle(void) {
    alarm(300); /* in case the test crashes */
    pause();
    _exit(0);
}

static void start_children(void) {
    for (int i = 0; i < PROCESSES; i++) {
        pid_t pid = fork();
        assert_true(pid >= 0);
        if (pid == 0) idle();
    }
}

/* Starts processes that are each the parent of the next. Returns the pid of the last one. */
static pid_t start_chain(void) {
    int ready[2];
    pid_t deepest;
    assert_int_equal(pipe(ready), 0);

    if (fork() == 0) {
        for (int i = 0; i < 20; i++)
            if (fork() != 0) idle();
        deepest = getpid();
        if (write(ready[1], &deepest, sizeof deepest) < 0) _exit(1);
        idle();
    }

    assert_int_equal(read(ready[0], &deepest, sizeof deepest), sizeof deepest);
    close(ready[0]);
    close(ready[1]);
    return deepest;
}

static int kill_all(void **state) {
    (void)state;
    struct tree_kill_result result;
    while (!tree_kill(0, &result))
        continue;
    sigterms_sent = 0;
    return 0;
}

static void test_sigterm_skips_zombies(void **state) {
    (void)state;
    siginfo_t info;
    pid_t zombie = fork();
    if (zombie == 0) _exit(0);
    assert_int_equal(waitid(P_PID, (id_t)zombie, &info, WEXITED | WNOWAIT), 0);
    start_children();

    tree_terminate(getpid(), INT64_MAX);
    assert_int_equal(sigterms_sent, PROCESSES);
}

/* Guarantees: run-3 */
static void test_sigterm_does_not_delay_sigkill(void **state) {
    (void)state;
    start_children();

    tree_terminate(getpid(), clock_now_ns());
    assert_in_range(sigterms_sent, 1, PROCESSES / 2);
}

/* Guarantees: run-3 */
static void test_sigkill_reaches_every_level_without_waiting(void **state) {
    if (access("/proc/thread-self/children", F_OK)) skip();
    deepest_fd = pidfd_open(start_chain(), 0);
    assert_true(deepest_fd >= 0);

    kill_all(state);
    assert_false(slept_before_killing);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_sigterm_skips_zombies, kill_all),
        cmocka_unit_test_teardown(test_sigterm_does_not_delay_sigkill, kill_all),
        cmocka_unit_test_teardown(test_sigkill_reaches_every_level_without_waiting, kill_all),
    };
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    return cmocka_run_group_tests_name("process_tree", tests, NULL, NULL);
}
