/* Tests pawl and util-linux flock(1) on the same lock file. */
#include "os/clock.h"
#include "tests/c/system/file/contenders.h"
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

/* A running `flock OPTION DIR/x cat`. It echoes `in` to `out` once it holds the lock. */
struct flock_process {
    pid_t pid;
    int in;
    int out;
};

static struct flock_process start_flock(const char *option) {
    int in[2], out[2];
    char path[100];
    struct flock_process process;

    snprintf(path, sizeof path, "%s/x", dir);
    assert_int_equal(pipe2(in, O_CLOEXEC) | pipe2(out, O_CLOEXEC), 0);
    process.pid = fork();
    if (process.pid == 0) {
        dup2(in[0], 0);
        dup2(out[1], 1);
        execlp("flock", "flock", option, path, "cat", (char *)NULL);
        _exit(127);
    }

    close(in[0]);
    close(out[1]);
    process.in = in[1];
    process.out = out[0];
    assert_int_equal(write(process.in, "x", 1), 1);
    return process;
}

/* Returns whether the process acquires the lock within `ms` milliseconds. */
static bool flock_acquires(struct flock_process *process, int64_t ms) {
    return clock_wait_fd(process->out, POLLIN, clock_after_ms(clock_now_ns(), ms), -1) == 1;
}

static void stop_flock(struct flock_process *process) {
    int status;
    close(process->in);
    assert_int_equal(waitpid(process->pid, &status, 0), process->pid);
    assert_int_equal(status, 0);
    close(process->out);
}

static int try_flock(const char *option) {
    return shell("flock -n %s %s/x true", option, dir);
}

/* Guarantees: file-4 */
static void test_pawl_and_flock_exclude_each_other(void **state) {
    (void)state;
    struct contender contender;
    contender_open(&contender, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    assert_int_equal(try_flock("-x"), 1);
    assert_int_equal(try_flock("-s"), 1);

    contender_release(&contender);
    assert_int_equal(try_flock("-x"), 0);
    struct flock_process other = start_flock("-x");
    assert_true(flock_acquires(&other, 10000));
    assert_int_equal(contender_acquire(&contender, false), OP_REJECTED);

    contender.request.shared = true;
    assert_int_equal(contender_acquire(&contender, false), OP_REJECTED);
    stop_flock(&other);
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    contender_close(&contender);
}

static void test_pawl_and_flock_share_a_read_lock(void **state) {
    (void)state;
    struct contender contender;
    contender_open(&contender, dir, "x");
    contender.request.shared = true;
    struct flock_process other = start_flock("-s");
    assert_true(flock_acquires(&other, 10000));
    assert_int_equal(contender_acquire(&contender, false), OP_OK);

    stop_flock(&other);
    assert_int_equal(try_flock("-s"), 0);
    assert_int_equal(try_flock("-x"), 1);

    contender_release(&contender);
    assert_int_equal(try_flock("-x"), 0);
    contender_close(&contender);
}

static void test_pawl_and_flock_wait_for_each_other(void **state) {
    (void)state;
    struct contender contender;
    contender_open(&contender, dir, "x");
    struct flock_process other = start_flock("-x");
    assert_true(flock_acquires(&other, 10000));
    assert_int_equal(contender_acquire(&contender, true), OP_REJECTED);

    stop_flock(&other);
    assert_true(contender_wait(&contender));
    other = start_flock("-x");
    assert_false(flock_acquires(&other, 200));

    contender_release(&contender);
    assert_true(flock_acquires(&other, 10000));
    stop_flock(&other);
    contender_close(&contender);
}

static void test_file_created_by_flock_keeps_inode_and_mode(void **state) {
    (void)state;
    char path[100];
    struct stat before, after;
    struct contender contender;

    snprintf(path, sizeof path, "%s/x", dir);
    mode_t mask = umask(022);
    assert_int_equal(try_flock("-x"), 0);

    umask(mask);
    assert_int_equal(stat(path, &before), 0);
    contender_open(&contender, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    assert_int_equal(try_flock("-x"), 1);

    contender_release(&contender);
    assert_int_equal(stat(path, &after), 0);
    assert_int_equal(after.st_ino, before.st_ino);
    assert_int_equal(after.st_mode, before.st_mode);
    assert_int_equal(try_flock("-x"), 0); /* the file now contains pawl's records */
    contender_close(&contender);
}

/* pawl and flock acquire the lock in loops. mkdir fails if two holders overlap. */
/* Guarantees: file-4 */
static void test_pawl_and_flock_never_overlap_under_contention(void **state) {
    (void)state;
    enum { ROUNDS = 60 };
    int status;

    for (int i = 0; i < 4; i++) {
        if (fork() > 0) continue;
        if (i % 2)
            _exit(shell("i=0; while [ $i -lt %d ]; do flock %s/x sh -c 'mkdir %s/in && rmdir "
                        "%s/in' || exit 1; "
                        "i=$((i+1)); done",
                        ROUNDS, dir, dir, dir));
        char marker[100];
        struct contender contender;
        snprintf(marker, sizeof marker, "%s/in", dir);
        contender_open(&contender, dir, "x");
        for (int round = 0; round < 3 * ROUNDS; round++) {
            if (!contender_wait(&contender) || mkdir(marker, 0700) != 0 || rmdir(marker) != 0)
                _exit(1);
            contender_release(&contender);
        }
        _exit(0);
    }

    for (int i = 0; i < 4; i++) {
        assert_true(wait(&status) > 0);
        assert_int_equal(status, 0);
    }
}

int main(void) {
#define TEST(f) cmocka_unit_test_setup_teardown(f, dir_setup, dir_teardown)
    const struct CMUnitTest tests[] = {
        TEST(test_pawl_and_flock_exclude_each_other),
        TEST(test_pawl_and_flock_share_a_read_lock),
        TEST(test_pawl_and_flock_wait_for_each_other),
        TEST(test_file_created_by_flock_keeps_inode_and_mode),
        TEST(test_pawl_and_flock_never_overlap_under_contention),
    };
    if (shell("flock --version >/dev/null 2>&1") != 0) {
        printf("1..0 # SKIP flock is not installed\n");
        return 0;
    }
    return cmocka_run_group_tests_name("flock", tests, NULL, NULL);
}
