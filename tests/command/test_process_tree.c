/* Tests that ending a job neither wastes the time before the lock expires nor depends on the job
 * being scheduled. This program replaces libc functions, to observe the order of events and to
 * imitate other kernels. */
#include "cli/supervisor/process_tree.h"
#include "os/clock.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/pidfd.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

enum { PROCESSES = 70, CHAIN_LENGTH = 3, TIMEOUT_MS = 30000 };

static int sigterms_sent;
static int deepest_fd = -1; /* pidfd of the last process of a chain */
static bool slept_before_killing;
static bool old_kernel; /* has neither pidfds nor lists of children */

int access(const char *path, int mode) {
    if (!strstr(path, "/children")) return faccessat(AT_FDCWD, path, mode, 0);
    return old_kernel ? -1 : 0;
}

static int open_list_of_children(pid_t parent) {
    int fd = memfd_create("children", MFD_CLOEXEC);
    DIR *proc = opendir("/proc");
    for (struct dirent *entry; (entry = readdir(proc));) {
        pid_t pid = atoi(entry->d_name);
        if (pid > 0 && process_inspect(pid).parent == parent) dprintf(fd, "%d ", (int)pid);
    }

    closedir(proc);
    lseek(fd, 0, SEEK_SET);
    return fd;
}

/* Emulates the lists of children, if this kernel was built without them. */
int open(const char *path, int flags, ...) {
    int fd = openat(AT_FDCWD, path, flags, 0600);
    if (fd >= 0 || old_kernel || !strstr(path, "/children")) return fd;
    return open_list_of_children(atoi(path + strlen("/proc/")));
}

int pidfd_open(pid_t pid, unsigned flags) {
    errno = ENOSYS;
    return old_kernel ? -1 : (int)syscall(SYS_pidfd_open, pid, flags);
}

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

static pid_t start_child(void) {
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) idle();
    return pid;
}

static void start_children(void) {
    for (int i = 0; i < PROCESSES; i++)
        start_child();
}

/* Starts processes that are each the parent of the next. Returns the pid of the last one. */
static pid_t start_chain(int length) {
    int ready[2];
    pid_t deepest;
    assert_int_equal(pipe(ready), 0);

    if (fork() == 0) {
        for (int i = 1; i < length; i++)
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
    old_kernel = false;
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
    deepest_fd = pidfd_open(start_chain(21), 0);
    assert_true(deepest_fd >= 0);

    kill_all(state);
    assert_false(slept_before_killing);
}

static int await_signal(pid_t pid) {
    int status;
    assert_true(waitpid(pid, &status, 0) > 0);
    return WTERMSIG(status);
}

static void test_signals_reach_every_level_on_any_kernel(void **state) {
    for (int is_old = 0; is_old <= 1; is_old++) {
        old_kernel = is_old;
        start_chain(CHAIN_LENGTH);
        pid_t stopped = start_child();
        kill(stopped, SIGSTOP);
        assert_int_equal(waitpid(stopped, NULL, WUNTRACED), stopped);

        int64_t estimate_ns = tree_terminate(getpid(), INT64_MAX);
        assert_int_equal(estimate_ns, (CHAIN_LENGTH + 1) * 100000);
        for (int i = 0; i < CHAIN_LENGTH + 1; i++)
            assert_int_equal(await_signal(-1), SIGTERM);

        pid_t deepest = start_chain(CHAIN_LENGTH);
        kill_all(state);
        assert_int_equal(process_inspect(deepest).state, 0);
    }
}

static void test_group_gets_its_signal_once_and_others_get_sigterm(void **state) {
    (void)state;
    for (int delivered = 0; delivered <= 1; delivered++) {
        signal(SIGHUP, SIG_IGN);
        pid_t ignoring = start_child();
        signal(SIGHUP, SIG_DFL);
        pid_t member = start_child();
        pid_t outsider = start_child();
        assert_int_equal(setpgid(outsider, 0), 0);

        tree_pass_signal(getpid(), (struct job_signal){SIGHUP, getpgrp(), delivered}, INT64_MAX);
        assert_int_equal(await_signal(ignoring), SIGTERM);
        assert_int_equal(await_signal(outsider), SIGTERM);
        if (delivered) kill(member, SIGKILL);
        assert_int_equal(await_signal(member), delivered ? SIGKILL : SIGHUP);
    }
}

static void test_kill_reports_the_status_of_the_leader(void **state) {
    (void)state;
    siginfo_t info;
    struct tree_kill_result result;
    pid_t leader = fork();
    if (leader == 0) _exit(7);
    assert_int_equal(waitid(P_PID, (id_t)leader, &info, WEXITED | WNOWAIT), 0);
    start_child();

    tree_kill(leader, &result);
    assert_int_equal(WEXITSTATUS(result.leader_status), 7);
    assert_int_equal(result.survivor_pid, 0);
    tree_kill(leader, &result);
    assert_int_equal(result.leader_status, -1);
}

static void test_description_has_only_whole_entries(void **state) {
    (void)state;
    char text[200], expected[200];
    prctl(PR_SET_NAME, "a) b");
    pid_t first = start_child();
    pid_t second = start_child();
    tree_describe(getpid(), text, sizeof text);
    snprintf(expected, sizeof expected, "a) b (pid %d), a) b (pid %d)", first, second);
    assert_string_equal(text, expected);

    start_children();
    tree_describe(getpid(), text, sizeof text);
    assert_true(strlen(text) < sizeof text - 1);
}

static void test_queued_signal_keeps_its_value_on_any_kernel(void **state) {
    sigset_t set;
    (void)state;
    sigemptyset(&set);
    sigaddset(&set, SIGUSR1);
    sigprocmask(SIG_BLOCK, &set, NULL);

    for (int is_old = 0; is_old <= 1; is_old++) {
        siginfo_t sent = {.si_signo = SIGUSR1, .si_code = SI_QUEUE}, received;
        struct process self;
        old_kernel = is_old;
        sent.si_value.sival_int = 7;
        assert_true(process_open(getpid(), &self));
        process_signal(self, SIGUSR1, &sent);
        process_close(self);

        assert_int_equal(sigtimedwait(&set, &received, &(struct timespec){0}), SIGUSR1);
        assert_int_equal(received.si_value.sival_int, 7);
        assert_int_equal(sigtimedwait(&set, &received, &(struct timespec){0}), -1);
    }
}

static void test_reaped_process_is_not_found_on_any_kernel(void **state) {
    struct process process;
    pid_t pid = start_child();
    assert_true(process_inspect(pid).start_ticks > 0);
    kill_all(state);

    for (int is_old = 0; is_old <= 1; is_old++) {
        old_kernel = is_old;
        assert_false(process_open(pid, &process));
    }
    assert_false(process_ignores_signal(pid, SIGHUP));
}

static int count_fds(void) {
    int count = 0;
    for (int fd = 0; fd < 1024; fd++)
        count += fcntl(fd, F_GETFD) >= 0;
    return count;
}

/* The supervisor reserves only a few descriptors to find the processes of its job. */
static void test_no_descriptor_stays_open(void **state) {
    int before = count_fds();
    for (int is_old = 0; is_old <= 1; is_old++) {
        old_kernel = is_old;
        start_child();
        tree_terminate(getpid(), INT64_MAX);
        start_child();
        kill_all(state);
    }
    assert_int_equal(count_fds(), before);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_sigterm_skips_zombies, kill_all),
        cmocka_unit_test_teardown(test_sigterm_does_not_delay_sigkill, kill_all),
        cmocka_unit_test_teardown(test_sigkill_reaches_every_level_without_waiting, kill_all),
        cmocka_unit_test_teardown(test_signals_reach_every_level_on_any_kernel, kill_all),
        cmocka_unit_test_teardown(test_group_gets_its_signal_once_and_others_get_sigterm, kill_all),
        cmocka_unit_test_teardown(test_kill_reports_the_status_of_the_leader, kill_all),
        cmocka_unit_test_teardown(test_description_has_only_whole_entries, kill_all),
        cmocka_unit_test_teardown(test_queued_signal_keeps_its_value_on_any_kernel, kill_all),
        cmocka_unit_test_teardown(test_reaped_process_is_not_found_on_any_kernel, kill_all),
        cmocka_unit_test_teardown(test_no_descriptor_stays_open, kill_all),
    };
    alarm(60); /* kill_all never returns if it cannot find a process */
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    return cmocka_run_group_tests_name("process_tree", tests, NULL, NULL);
}
