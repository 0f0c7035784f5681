/* Tests of waiting: fairness under contention, cancellation, dead waiters and shared locks.
 * PAWL_TEST_FULL makes them run longer. */
#include "backends/file/lockfile.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/system/file/contenders.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum { PROCESSES = 200 };

/* Waiter threads must also start in a program that has large thread-local variables. */
__attribute__((used)) static _Thread_local char large_variable[64 * 1024];

static bool is_full_run(void) {
    return getenv("PAWL_TEST_FULL") != NULL;
}

/* --- Contention --- */

static struct shared_stats {
    atomic_int ready;
    atomic_int inside;
    atomic_int overlaps;
    atomic_int token_regressions;
    atomic_int failed;
    atomic_int handovers;
    _Atomic int64_t stop_ns;
    _Atomic uint64_t token;
    int last_holder; /* the index of the previous holder */
    int grants[PROCESSES];
} *stats;

static void critical_section(int self, uint64_t token) {
    int64_t now = clock_now_ns();
    if (atomic_fetch_add(&stats->inside, 1) != 0) stats->overlaps++;
    if (token && token <= stats->token) stats->token_regressions++;
    if (token) stats->token = token;
    if (now < stats->stop_ns) {
        stats->grants[self]++;
        if (stats->last_holder != self && stats->last_holder >= 0) stats->handovers++;
    }

    stats->last_holder = self;
    poll(NULL, 0, 1); /* simulated work */
    atomic_fetch_sub(&stats->inside, 1);
}

static void backend_worker(int self) {
    struct contender contender;
    contender_open(&contender, dir, "backend");
    stats->ready++;

    while (clock_now_ns() < stats->stop_ns) {
        if (!contender_wait(&contender)) {
            stats->failed++;
            return;
        }
        critical_section(self, contender.grant.token);
        contender_release(&contender);
    }
}

static void library_worker(int self) {
    char url[100];
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    pawl_lock *lock;

    snprintf(url, sizeof url, "file:%s", dir);
    if (pawl_open(url, NULL, &client, &error)) stats->failed++;
    stats->ready++;

    while (!stats->failed && clock_now_ns() < stats->stop_ns) {
        if (pawl_acquire(client, "library", NULL, &lock, &error)) {
            fprintf(stderr, "# %s\n", error.message);
            stats->failed++;
            return;
        }
        critical_section(self, (uint64_t)pawl_token(lock));
        if (pawl_release(lock, 10000, &error)) stats->failed++;
    }
    pawl_close(client);
}

struct result {
    int grants;
    int min_grants;
    int max_grants;
    int handovers;
    double wakeups; /* voluntary context switches per grant */
};

static int64_t children_wakeups(void) {
    struct rusage usage;
    getrusage(RUSAGE_CHILDREN, &usage);
    return usage.ru_nvcsw;
}

/* Runs for at least `ms`, and on a slow machine until there have been `handovers`. */
static struct result contend(void (*worker)(int), int processes, int ms, int handovers) {
    stats = mmap(NULL, sizeof *stats, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    assert_true(stats != MAP_FAILED);
    stats->last_holder = -1;
    stats->stop_ns = INT64_MAX;
    int64_t before = children_wakeups();

    for (int i = 0; i < processes; i++)
        if (fork() == 0) {
            worker(i);
            _exit(0);
        }

    while (stats->ready < processes)
        sched_yield();
    memset(stats->grants, 0, sizeof stats->grants);
    stats->handovers = 0;

    poll(NULL, 0, ms);
    for (; stats->handovers < handovers && ms < 120000; ms += 100)
        poll(NULL, 0, 100);
    stats->stop_ns = clock_now_ns();

    for (int i = 0, status; i < processes; i++) {
        assert_true(wait(&status) > 0);
        assert_int_equal(status, 0);
    }

    struct result result = {.min_grants = stats->grants[0],
                            .max_grants = stats->grants[0],
                            .handovers = stats->handovers};

    for (int i = 0; i < processes; i++) {
        int n = stats->grants[i];
        result.grants += n;
        if (n < result.min_grants) result.min_grants = n;
        if (n > result.max_grants) result.max_grants = n;
    }

    result.wakeups = (double)(children_wakeups() - before) / result.grants;
    printf(
        "# %d processes, %d ms: %d grants, %d to %d each, %d handovers, %.1f wakeups per grant\n",
        processes, ms, result.grants, result.min_grants, result.max_grants, result.handovers,
        result.wakeups);
    assert_int_equal(stats->overlaps, 0);
    assert_int_equal(stats->token_regressions, 0);
    assert_int_equal(stats->failed, 0);
    assert_true(result.handovers >= handovers);

    munmap(stats, sizeof *stats);
    return result;
}

/* The run is long enough to outweigh the turns that a stalled process has missed. */
static void assert_fair(void (*worker)(int), int processes) {
    if (!lockfile_can_block()) processes /= 5; /* waiters poll, so a handover takes milliseconds */
    int handovers = lockfile_can_block() ? 4000 : 800;
    struct result result = contend(worker, processes, is_full_run() ? 15000 : 0, handovers);
    assert_true(result.max_grants < 3 * result.min_grants);

    /* A release that woke every waiter would cost one wakeup per process. */
    if (lockfile_can_block()) assert_true(result.wakeups < processes / 2.0);
}

/* Guarantees: file-1 */
static void test_contending_processes_get_exclusive_and_fair_access(void **state) {
    (void)state;
    assert_fair(backend_worker, PROCESSES);
}

static void test_public_api_is_fair_under_contention(void **state) {
    (void)state;
    assert_fair(library_worker, 50);
}

/* --- Cancellation and queue order --- */

static void *release_in_thread(void *contender) {
    contender_release(contender);
    return NULL;
}

static void spin_us(int64_t us) {
    for (int64_t end = clock_now_ns() + us * 1000; clock_now_ns() < end;)
        continue;
}

static void test_cancel_racing_with_grant_frees_lock(void **state) {
    (void)state;
    struct contender holder, waiter, other;
    int granted = 0;
    int rounds = is_full_run() ? 30000 : 3000;

    contender_open(&holder, dir, "x");
    contender_open(&waiter, dir, "x");
    contender_open(&other, dir, "x");

    for (int i = 0; i < rounds; i++) {
        pthread_t thread;
        bool concurrent = i % 2;
        waiter.request.shared = i % 3 == 0;
        assert_int_equal(contender_acquire(&holder, false), OP_OK);
        assert_int_equal(contender_acquire(&waiter, true), OP_REJECTED);
        if (concurrent)
            assert_int_equal(pthread_create(&thread, NULL, release_in_thread, &holder), 0);
        else
            contender_release(&holder);
        spin_us(random_between(0, concurrent ? 120 : 60));
        struct pollfd wake = {.fd = waiter.busy.wake_fd, .events = POLLIN};
        granted += poll(&wake, 1, i == 0 ? 30000 : 0); /* the grant wins at least one round */
        contender_cancel(&waiter);
        assert_null(waiter.request.priv);
        if (concurrent) pthread_join(thread, NULL);
        if (contender_acquire(&other, false) != OP_OK)
            fail_msg("round %d: the cancelled waiter kept the lock", i);
        contender_release(&other);
    }

    printf("# %d of %d waiters had the lock when they were cancelled\n", granted, rounds);
    assert_true(granted > 0);
    contender_close(&holder);
    contender_close(&waiter);
    contender_close(&other);
}

static void test_cancel_frees_lock_despite_forked_child(void **state) {
    (void)state;
    struct contender holder, waiter, other;
    int keep_alive[2], status;
    char byte;

    assert_int_equal(pipe2(keep_alive, O_CLOEXEC), 0);
    contender_open(&holder, dir, "x");
    contender_open(&waiter, dir, "x");
    contender_open(&other, dir, "x");
    assert_int_equal(contender_acquire(&holder, false), OP_OK);
    assert_int_equal(contender_acquire(&waiter, true), OP_REJECTED);

    pid_t child = fork(); /* the child inherits the waiter's descriptor */
    if (child == 0) {
        close(keep_alive[1]);
        _exit(read(keep_alive[0], &byte, 1) == 0 ? 0 : 1);
    }

    contender_release(&holder);
    assert_int_equal(clock_wait_fd(waiter.busy.wake_fd, POLLIN, default_deadline().at_ns, -1), 1);
    contender_cancel(&waiter);
    assert_int_equal(contender_acquire(&other, false), OP_OK);

    close(keep_alive[1]);
    close(keep_alive[0]);
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);

    contender_close(&holder);
    contender_close(&waiter);
    contender_close(&other);
}

/* A waiter forks a child, which closes the inherited client and keeps running. The waiter then
 * acquires the lock and is killed. The lock must become free. */
static void test_child_forked_during_wait_does_not_keep_lock(void **state) {
    (void)state;
    struct contender holder, other;
    int keep_alive[2], progress[2], status;
    char byte;

    assert_int_equal(pipe2(keep_alive, O_CLOEXEC) | pipe2(progress, O_CLOEXEC), 0);
    contender_open(&holder, dir, "x");
    assert_int_equal(contender_acquire(&holder, false), OP_OK);

    pid_t parent = fork();
    if (parent == 0) {
        struct contender waiter;
        close(keep_alive[1]);
        contender_open(&waiter, dir, "x");
        if (contender_acquire(&waiter, true) != OP_REJECTED) _exit(1);
        if (fork() == 0) {
            file_backend.conn->disconnect(waiter.conn, CLOSE_FORKED);
            file_backend.conn->close(waiter.backend, true);
            if (write(progress[1], "c", 1) != 1) _exit(1);
            _exit(read(keep_alive[0], &byte, 1) == 0 ? 0 : 1);
        }
        if (!contender_wait(&waiter) || write(progress[1], "p", 1) != 1) _exit(1);
        pause();
    }

    assert_int_equal(read(progress[0], &byte, 1), 1);
    assert_int_equal(byte, 'c');
    contender_release(&holder);
    assert_int_equal(read(progress[0], &byte, 1), 1);
    assert_int_equal(byte, 'p');

    kill(parent, SIGKILL);
    assert_int_equal(waitpid(parent, &status, 0), parent);
    contender_close(&holder);
    contender_open(&other, dir, "x");
    assert_int_equal(contender_acquire(&other, false), OP_OK);

    contender_close(&other);
    close(keep_alive[0]);
    close(keep_alive[1]);
    close(progress[0]);
    close(progress[1]);
}

static void test_cancel_unblocks_next_waiter(void **state) {
    (void)state;
    struct contender contender[4];
    for (int i = 0; i < 4; i++) {
        contender_open(contender + i, dir, "x");
        assert_int_equal(contender_acquire(contender + i, true), i == 0 ? OP_OK : OP_REJECTED);
    }

    contender_cancel(contender + 1);
    contender_release(contender);
    assert_true(contender_wait(contender + 2));
    assert_int_equal(contender_acquire(contender + 3, true), OP_REJECTED);

    contender_release(contender + 2);
    assert_true(contender_wait(contender + 3));
    for (int i = 0; i < 4; i++)
        contender_close(contender + i);
}

/* Forks a waiter that writes `number` to a pipe when it has queued, and again when it has the
 * lock. */
static pid_t fork_waiter(int number, int progress) {
    pid_t pid = fork();
    if (pid != 0) return pid;

    struct contender contender;
    char byte = (char)number;
    contender_open(&contender, dir, "x");
    if (contender_acquire(&contender, true) != OP_REJECTED || write(progress, &byte, 1) != 1 ||
        !contender_wait(&contender))
        _exit(1);
    if (write(progress, &byte, 1) != 1) _exit(1);
    contender_release(&contender);
    _exit(0);
}

static void test_dead_waiters_leave_the_queue(void **state) {
    (void)state;
    struct contender holder;
    pid_t pids[5];
    char byte;
    int progress[2], status;

    assert_int_equal(pipe2(progress, O_CLOEXEC), 0);
    contender_open(&holder, dir, "x");
    assert_int_equal(contender_acquire(&holder, false), OP_OK);

    for (int i = 0; i < 5; i++) {
        pids[i] = fork_waiter(i, progress[1]);
        assert_int_equal(read(progress[0], &byte, 1), 1);
        assert_int_equal(byte, i);
    }

    for (int i = 0; i < 4; i += 2) {
        kill(pids[i], SIGKILL);
        assert_int_equal(waitpid(pids[i], &status, 0), pids[i]);
    }

    contender_release(&holder);
    static const char order[] = {1, 3, 4};
    for (int i = 0; i < 3; i++) {
        assert_int_equal(read(progress[0], &byte, 1), 1);
        assert_int_equal(byte, order[i]);
        assert_int_equal(waitpid(pids[(int)byte], &status, 0), pids[(int)byte]);
        assert_int_equal(status, 0);
    }

    close(progress[0]);
    close(progress[1]);
    contender_close(&holder);
}

/* Guarantees: file-10 */
static void test_overlapping_readers_do_not_starve_writer(void **state) {
    (void)state;
    struct contender reader[2], writer;
    for (int i = 0; i < 2; i++) {
        contender_open(reader + i, dir, "x");
        reader[i].request.shared = true;
    }

    contender_open(&writer, dir, "x");
    assert_int_equal(contender_acquire(reader, false), OP_OK);
    assert_int_equal(contender_acquire(reader + 1, false), OP_OK);
    assert_int_equal(contender_acquire(&writer, true), OP_REJECTED);

    for (int i = 0; i < 2; i++) {
        contender_release(reader + i);
        /* The reader must queue after the writer, even while another reader holds the lock. */
        assert_int_equal(contender_acquire(reader + i, true), OP_REJECTED);
    }

    assert_true(contender_wait(&writer));
    contender_release(&writer);
    assert_true(contender_wait(reader + 1));
    assert_true(contender_wait(reader));

    for (int i = 0; i < 2; i++)
        contender_close(reader + i);
    contender_close(&writer);
}

/* On macOS, every flock also covers the bytes of the queue. On Linux, lockf(3) does. */
static void test_waiter_outlasts_a_program_that_locks_all_bytes(void **state) {
    (void)state;
    struct contender waiter, watcher;
    struct listed_record listed[4];
    contender_open(&waiter, dir, "x");
    contender_open(&watcher, dir, "x");
    assert_int_equal(contender_acquire(&waiter, false), OP_OK);
    contender_release(&waiter);

    int fd = open(in_dir("x"), O_RDWR | O_CLOEXEC);
    assert_int_equal(flock(fd, LOCK_EX | LOCK_NB), 0);
    assert_int_equal(fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}), 0);
    assert_int_equal(contender_acquire(&waiter, true), OP_REJECTED);

    /* The other program's lock must not revive the record of the previous holder. */
    assert_int_equal(contender_list(&watcher, "x", listed, 4), 0);

    close(fd);
    assert_true(contender_wait(&waiter));
    contender_close(&waiter);
    contender_close(&watcher);
}

static void test_flock_conflicts_by_mode_in_either_order(void **state) {
    (void)state;
    struct contender contender;
    contender_open(&contender, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    contender_release(&contender);
    int fd = open(in_dir("x"), O_RDWR | O_CLOEXEC);

    for (int modes = 0; modes < 4; modes++) {
        int operation = (modes & 1 ? LOCK_SH : LOCK_EX) | LOCK_NB;
        contender.request.shared = modes & 2;
        bool compatible = modes == 3;

        assert_int_equal(contender_acquire(&contender, false), OP_OK);
        assert_int_equal(flock(fd, operation) == 0, compatible);
        contender_release(&contender);

        assert_int_equal(flock(fd, operation), 0);
        assert_int_equal(contender_acquire(&contender, false), compatible ? OP_OK : OP_REJECTED);
        if (compatible) contender_release(&contender);
        assert_int_equal(flock(fd, LOCK_UN), 0);
    }
    close(fd);
    contender_close(&contender);
}

/* Returns the signals that are blocked in every thread other than the main thread. */
static uint64_t blocked_in_waiters(void) {
    uint64_t blocked = UINT64_MAX;
    int n = 0;
    DIR *tasks = opendir("/proc/self/task");

    for (struct dirent *entry; (entry = readdir(tasks));) {
        char path[300], line[200];
        if (*entry->d_name == '.' || atoi(entry->d_name) == getpid()) continue;
        snprintf(path, sizeof path, "/proc/self/task/%s/status", entry->d_name);
        FILE *file = fopen(path, "re");
        while (file && fgets(line, sizeof line, file)) {
            unsigned long long mask;
            if (sscanf(line, "SigBlk: %llx", &mask) == 1) {
                blocked &= mask;
                n++;
            }
        }
        if (file) fclose(file);
    }

    closedir(tasks);
    return n ? blocked : 0;
}

static void test_waiter_threads_block_signals(void **state) {
    (void)state;
    struct contender holder, waiter;
    contender_open(&holder, dir, "x");
    contender_open(&waiter, dir, "x");
    assert_int_equal(contender_acquire(&holder, false), OP_OK);
    assert_int_equal(contender_acquire(&waiter, true), OP_REJECTED);

    uint64_t blocked = blocked_in_waiters();
    static const int signals[] = {SIGHUP, SIGINT, SIGTERM, SIGCHLD, SIGUSR1, SIGALRM, SIGTSTP};
    for (size_t i = 0; i < sizeof signals / sizeof *signals; i++)
        assert_true(blocked >> (signals[i] - 1) & 1);
    contender_close(&holder);
    contender_close(&waiter);
}

int main(void) {
#define TEST(f) cmocka_unit_test_setup_teardown(f, dir_setup, dir_teardown)
    const struct CMUnitTest tests[] = {
        TEST(test_contending_processes_get_exclusive_and_fair_access),
        TEST(test_public_api_is_fair_under_contention),
        TEST(test_cancel_racing_with_grant_frees_lock),
        TEST(test_cancel_frees_lock_despite_forked_child),
        TEST(test_child_forked_during_wait_does_not_keep_lock),
        TEST(test_cancel_unblocks_next_waiter),
        TEST(test_dead_waiters_leave_the_queue),
        TEST(test_overlapping_readers_do_not_starve_writer),
        TEST(test_waiter_outlasts_a_program_that_locks_all_bytes),
        TEST(test_flock_conflicts_by_mode_in_either_order),
        TEST(test_waiter_threads_block_signals),
    };
    return cmocka_run_group_tests_name("file_waiting", tests, NULL, NULL);
}
