/* Tests fork, descriptor exhaustion and locks that outlive their process. */
#include "pawl_private.h"
#include "tests/c/contract/calls.h"

#ifdef _WIN32
NEEDS_POSIX(test_forked_child_cannot_affect_parent_lock)
NEEDS_POSIX(test_forked_child_can_close_a_subscribed_client)
NEEDS_POSIX(test_forked_child_can_use_new_or_unused_client)
NEEDS_POSIX(test_release_works_at_descriptor_limit)
NEEDS_POSIX(test_ttl_lock_has_no_holding_descriptors)
NEEDS_POSIX(test_inherited_descriptors_keep_lock_after_holder_dies)
#else
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

enum { CHILD_KILLED = 98, CHILD_TIMED_OUT = 99 };

/* Runs `body` in a child process and returns its exit status. */
static int run_in_child(int (*body)(void *), void *data) {
    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        _exit(body(data));
    }

    int status = 0;

    for (int64_t deadline_ms = call_now_ms() + AWAIT_MS; waitpid(pid, &status, WNOHANG) == 0;) {
        if (call_now_ms() > deadline_ms) {
            kill(pid, SIGKILL);
            waitpid(pid, &status, 0);
            return CHILD_TIMED_OUT;
        }
        poll(NULL, 0, 2);
    }
    return WIFEXITED(status) ? WEXITSTATUS(status) : CHILD_KILLED;
}

struct inherited {
    pawl_client *client;
    pawl_lock *lock;
};

static int use_in_child(void *data) {
    struct inherited *inherited = data;
    pawl_lock *lock = NULL;
    pawl_event event = PAWL_EVENT_INIT;

    if (pawl_check(inherited->lock) != PAWL_ELOST || pawl_remaining_ms(inherited->lock) > 0)
        return 1;
    if (pawl_acquire(inherited->client, "forked2", NULL, &lock, NULL) != PAWL_EINVALID) return 2;
    if (pawl_acquire_async(inherited->client, "forked2", NULL, NULL, &lock, NULL) != PAWL_EINVALID)
        return 3;
    if (pawl_release(inherited->lock, 100, NULL) != PAWL_EINVALID) return 4;
    if (pawl_verify(inherited->lock, 100, NULL) != PAWL_EINVALID) return 5;
    if (pawl_event_fd(inherited->client) >= 0 || pawl_lost_fd(inherited->lock) >= 0) return 6;
    if (pawl_next_event(inherited->client, &event) != 0) return 7;
    pawl_close(inherited->client);
    return 0;
}

static int close_in_child(void *data) {
    pawl_close(((struct inherited *)data)->client);
    return 0;
}

/* Guarantees: all-12 */
static void test_forked_child_cannot_affect_parent_lock(void **state) {
    struct suite *suite = *state;
    struct inherited inherited = {.client = call_open(suite)};
    pawl_client *other = call_open(suite);

    inherited.lock = call_acquire(inherited.client, "forked", 0);
    assert_int_equal(run_in_child(use_in_child, &inherited), 0);
    assert_int_equal(run_in_child(close_in_child, &inherited), 0);

    assert_int_equal(pawl_check(inherited.lock), PAWL_OK);
    assert_int_equal(pawl_verify(inherited.lock, AWAIT_MS, NULL), PAWL_OK);
    assert_int_equal(call_try(other, "forked"), PAWL_EBUSY);

    call_release(inherited.lock);
    assert_int_equal(call_try(other, "forked"), PAWL_OK);

    pawl_close(inherited.client);
    pawl_close(other);
}

static int close_after_fork_in_child(void *client) {
    pawl_close(client);
    return 0;
}

/* A waiter joins the service's queue only after its client has subscribed. */
static void test_forked_child_can_close_a_subscribed_client(void **state) {
    struct suite *suite = *state;
    pawl_client *holder = call_open(suite);
    pawl_client *client = call_open(suite);
    pawl_lock *held = call_acquire(holder, "forked-waiter", 0);
    pawl_lock *waiting = call_acquire_async(client, "forked-waiter", AWAIT_MS);
    call_await_entries(holder, "forked-waiter", 2);

    assert_int_equal(run_in_child(close_after_fork_in_child, client), 0);
    assert_int_equal(call_count_entries(holder, "forked-waiter"), 2);

    call_release(held);
    call_expect_events(client, 1, PAWL_EVENT_GRANTED, PAWL_OK);
    call_release(waiting);
    pawl_close(client);
    pawl_close(holder);
}

#if !defined(__SANITIZE_THREAD__)
static int open_in_child(void *data) {
    pawl_client *client = call_open(data);
    int code = call_try(client, "before-fork");
    pawl_close(client);
    return code;
}

static int use_early_in_child(void *data) {
    pawl_lock *lock = NULL;
    pawl_client *client = data;
    int code = pawl_acquire(client, "early", NULL, &lock, NULL);
    if (code == PAWL_OK) code = pawl_release(lock, AWAIT_MS, NULL);
    /* The child owns the client now, so this call also stops the worker thread. */
    pawl_close(client);
    return code;
}

/* Each process waits for the other's lock, so they must not share an owner ID or a channel. */
static int take_turns(void *data) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = AWAIT_MS;
    int code = PAWL_OK;
    for (int i = 0; i < 10 && code == PAWL_OK; i++) {
        pawl_lock *lock;
        code = pawl_acquire(data, "turns", &options, &lock, NULL);
        poll(NULL, 0, 5);
        if (code == PAWL_OK) code = pawl_release(lock, AWAIT_MS, NULL);
    }
    pawl_close(data);
    return code;
}

static int fork_and_take_turns(void *data) {
    pid_t pid = fork();
    int code = take_turns(data);
    if (pid == 0 || code) return code;

    int status;
    return waitpid(pid, &status, 0) == pid && WIFEXITED(status) ? WEXITSTATUS(status)
                                                                : CHILD_KILLED;
}

/* Guarantees: all-12 */
static void test_forked_child_can_use_new_or_unused_client(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pawl_client *unused = call_open(suite);

    call_release(call_acquire(client, "before-fork", 0));
    assert_int_equal(run_in_child(open_in_child, suite), PAWL_OK);

    /* A client that was not used before the fork shares nothing with the parent. */
    assert_int_equal(run_in_child(use_early_in_child, unused), PAWL_OK);
    assert_int_equal(run_in_child(fork_and_take_turns, unused), PAWL_OK);

    call_release(call_acquire(client, "before-fork", 0));
    pawl_close(unused);
    pawl_close(client);
}

#endif

/* The worker thread may not be running yet, and starting it would need a descriptor. */
static void test_release_works_at_descriptor_limit(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pawl_client *other = call_open(suite);
    pawl_lock *lock = call_acquire(client, "no-descriptor", 0);
    struct rlimit original;
    struct rlimit exhausted;

    assert_int_equal(getrlimit(RLIMIT_NOFILE, &original), 0);
    exhausted = (struct rlimit){3, original.rlim_max};
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &exhausted), 0);
    int code = pawl_release(lock, 0, NULL);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &original), 0);
    assert_int_equal(code, PAWL_OK);

    int64_t deadline_ms = call_now_ms() + AWAIT_MS;
    while ((code = call_try(other, "no-descriptor")) == PAWL_EBUSY && call_now_ms() < deadline_ms)
        poll(NULL, 0, 5);
    assert_int_equal(code, PAWL_OK);

    pawl_close(client);
    pawl_close(other);
}

static void test_ttl_lock_has_no_holding_descriptors(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pawl_lock *lock = call_acquire(client, "fds", 0);
    int fds[8];
    assert_int_equal(pawl_holding_fds(lock, fds, 8), 0);
    call_release(lock);
    pawl_close(client);
}

struct handover {
    struct suite *suite;
    int ready_pipe[2]; /* The grandchild writes a byte when it has the descriptors. */
    int exit_pipe[2];  /* The grandchild exits when the test closes this pipe. */
};

/* Acquires the lock, forks a child that keeps its descriptors, and waits to be killed. */
static int hold_and_die(void *data) {
    struct handover *handover = data;
    pawl_client *client = call_open(handover->suite);
    pawl_lock *lock = call_acquire(client, "inherited", 0);
    int fds[8];
    int n = pawl_holding_fds(lock, fds, 8);

    if (n < 1 || n > 8) return 1;
    for (int i = 0; i < n; i++)
        fds[i] = fcntl(fds[i], F_DUPFD_CLOEXEC, 3);

    if (fork() == 0) {
        char byte = 'h';
        prctl(PR_SET_PDEATHSIG, 0);
        pawl_close(client);
        close(handover->exit_pipe[1]);
        (void)!write(handover->ready_pipe[1], &byte, 1);
        (void)!read(handover->exit_pipe[0], &byte, 1);
        _exit(0);
    }

    call_readable(handover->exit_pipe[0], AWAIT_MS);
    return 2;
}

static void test_inherited_descriptors_keep_lock_after_holder_dies(void **state) {
    struct suite *suite = *state;
    struct handover handover = {.suite = suite};
    pawl_client *other = call_open(suite);
    char byte;

    assert_int_equal(pipe(handover.ready_pipe) | pipe(handover.exit_pipe), 0);
    pid_t pid = fork();
    if (pid == 0) {
        close(handover.exit_pipe[1]);
        _exit(hold_and_die(&handover));
    }

    assert_true(call_readable(handover.ready_pipe[0], AWAIT_MS));
    assert_int_equal(read(handover.ready_pipe[0], &byte, 1), 1);

    kill(pid, SIGKILL);
    waitpid(pid, NULL, 0);
    assert_int_equal(call_try(other, "inherited"), PAWL_EBUSY);

    close(handover.exit_pipe[1]);
    call_release(call_acquire(other, "inherited", AWAIT_MS));

    close(handover.ready_pipe[0]);
    close(handover.ready_pipe[1]);
    close(handover.exit_pipe[0]);
    pawl_close(other);
}
#endif

const struct contract_case process_cases[] = {
    CASE(test_forked_child_cannot_affect_parent_lock, ALWAYS),
    CASE(test_forked_child_can_close_a_subscribed_client, NOTIFIER),
#if !defined(__SANITIZE_THREAD__) /* ThreadSanitizer confuses child and parent threads. */
    CASE(test_forked_child_can_use_new_or_unused_client, ALWAYS),
#endif
    CASE(test_release_works_at_descriptor_limit, ALWAYS),
    CASE(test_ttl_lock_has_no_holding_descriptors, LEASE_PER_LOCK),
    CASE(test_inherited_descriptors_keep_lock_after_holder_dies, DESCRIPTORS),
    {0},
};
