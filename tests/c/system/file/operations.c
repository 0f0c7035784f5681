/* The results of the file: backend's single operations. */
#include "backends/file/lock.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/system/file/contenders.h"
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

#define OPS file_backend.lock

/* `named` has the URL file:DIR, and `plain` has the URL file:. Both want the lock "job". */
static struct contender named, plain;
static int n_fds;

static int count_fds(void) {
    int count = 0;
    for (int fd = 0; fd < 256; fd++)
        count += fcntl(fd, F_GETFD) >= 0;
    return count;
}

static int set_up(void **state) {
    if (dir_setup(state) || chdir(dir)) return -1;
    n_fds = count_fds();
    contender_open(&named, dir, "job");
    contender_open(&plain, "", "job");
    return directory_open(dir, false, &plain.conn->dir, NULL); /* instead of the default one */
}

static int tear_down(void **state) {
    contender_close(&named);
    contender_close(&plain);
    return chdir("/") || dir_teardown(state) || count_fds() != n_fds ? -1 : 0;
}

static void acquire_path(const char *path) {
    plain.request.name = path;
    plain.request.name_len = strlen(path);
    assert_int_equal(contender_acquire(&plain, false), OP_OK);
}

static void test_name_of_a_likely_lock_file_is_ambiguous(void **state) {
    static const char *const ambiguous[] = {"a.lock", "a.b.lck", "a.pid", ".",
                                            "..",     "sub/",    "LOCKED"};
    static const char *const clear[] = {"job",      "a.lock.d", "a.m",       "none/",
                                        "lock",     "empty",    "full-lock", "fifo-lock",
                                        "./a.lock", "sub",      "a"};
    (void)state;
    assert_int_equal(shell("mkdir sub; mkfifo fifo-lock; touch LOCKED empty; echo >full-lock"), 0);

    for (size_t i = 0; i < sizeof ambiguous / sizeof *ambiguous; i++) {
        assert_int_equal(OPS->check_name(plain.backend, ambiguous[i], &plain.error), PAWL_EINVALID);
        assert_non_null(strstr(plain.error.message, "as flock(1) does, or use the URL file:DIR"));
        assert_int_equal(OPS->check_name(named.backend, ambiguous[i], NULL), PAWL_OK);
    }
    for (size_t i = 0; i < sizeof clear / sizeof *clear; i++)
        assert_int_equal(OPS->check_name(plain.backend, clear[i], NULL), PAWL_OK);
}

static void test_only_a_path_has_an_identity_and_no_slots(void **state) {
    struct lock_identity identity = {0};
    struct stat file;
    (void)state;
    assert_int_equal(OPS->identify(plain.backend, "job", &identity, NULL), PAWL_OK);
    assert_int_equal(OPS->identify(named.backend, "./job", &identity, NULL), PAWL_OK);
    assert_false(identity.has_key);
    assert_int_equal(OPS->check_slots(plain.backend, "job", NULL), PAWL_OK);
    assert_int_equal(OPS->check_slots(named.backend, "./job", NULL), PAWL_OK);

    assert_int_equal(OPS->identify(plain.backend, "./job", &identity, NULL), PAWL_OK);
    assert_int_equal(stat("job", &file), 0);
    assert_true(identity.has_key && !identity.is_estimate);
    assert_true(identity.key[0] == file.st_ino && identity.key[1] == (uint64_t)file.st_dev);
    assert_int_not_equal(OPS->identify(plain.backend, "./none/job", &identity, NULL), PAWL_OK);

    assert_int_equal(OPS->check_slots(plain.backend, "./job", &plain.error), PAWL_EUNSUPPORTED);
    assert_non_null(strstr(plain.error.message, "a path has no slots"));
}

static void test_record_is_beside_the_real_file(void **state) {
    struct record_location location = {.name = "job"};
    char real_dir[PATH_MAX], name[PATH_MAX];
    (void)state;
    assert_int_equal(contender_acquire(&named, false), OP_OK);
    assert_false(OPS->resolve_name(&named.grant, name));
    assert_int_equal(OPS->locate_record(&named.grant, &location, NULL), PAWL_OK);
    assert_string_equal(location.directory, dir);
    assert_string_equal(location.name, "job");

    assert_int_equal(shell("mkdir sub links; touch sub/real; ln -s ../sub/real links/a"), 0);
    assert_non_null(realpath("sub", real_dir));
    acquire_path("./links/a");
    assert_true(OPS->resolve_name(&plain.grant, name));
    assert_string_equal(name + strlen(real_dir), "/real");
    assert_int_equal(OPS->locate_record(&plain.grant, &location, NULL), PAWL_OK);
    assert_string_equal(location.directory, real_dir);
    assert_string_equal(location.name, "real");

    assert_int_equal(shell("rm -r sub links"), 0);
    assert_int_not_equal(OPS->locate_record(&plain.grant, &location, NULL), PAWL_OK);
}

static void test_busy_reply_depends_on_the_queue(void **state) {
    struct contender other;
    (void)state;
    contender_open(&other, dir, "job");
    assert_int_equal(contender_acquire(&named, false), OP_OK);
    assert_int_equal(named.grant.remaining_ms, -1);

    /* A request stays in the queue once it has joined it. */
    for (int i = 0; i < 3; i++) {
        assert_int_equal(contender_acquire(&other, i == 1), OP_REJECTED);
        assert_string_equal(other.busy.holder, named.request.holder_info);
        assert_int_equal(other.busy.retry_after_ms, i ? 2000 : 10);
        assert_int_equal(other.busy.queued, i > 0);
        assert_true(i ? other.busy.wake_fd > 2 : other.busy.wake_fd == -1);
    }

    contender_release(&named);
    assert_true(contender_wait(&other));
    assert_null(other.request.priv);
    contender_close(&other);
}

static void test_record_has_the_token_and_the_time(void **state) {
    struct listed_record listed;
    time_t before = time(NULL);
    (void)state;
    assert_int_equal(contender_acquire(&named, false), OP_OK);
    assert_int_equal(contender_list(&named, "job", &listed, 1), 1);
    assert_int_equal(listed.record.token, named.grant.token);
    assert_in_range(listed.record.since_ms / 1000, before, time(NULL) + 1);
}

static enum op_result run_call(call_submit_fn *submit, struct call call) {
    blocking_pipeline(&file_backend, &named.conn, submit, &call, 1, default_deadline());
    return call.result;
}

static void test_grant_is_valid_until_its_release_or_removal(void **state) {
    struct call call = {.grant = &named.grant};
    (void)state;
    for (int is_removed = 0; is_removed <= 1; is_removed++) {
        assert_int_equal(contender_acquire(&named, false), OP_OK);
        if (is_removed) assert_int_equal(unlink("job"), 0);
        assert_int_equal(run_call(OPS->verify, call), is_removed ? OP_REJECTED : OP_OK);
        assert_int_equal(run_call(OPS->release, call), is_removed ? OP_REJECTED : OP_OK);

        assert_int_equal(run_call(OPS->verify, call), OP_REJECTED);
        assert_int_equal(run_call(OPS->release, call), OP_REJECTED);
        contender_release(&named);
    }
}

static void test_scan_finds_the_held_slots(void **state) {
    static const char *const names[] = {"s#0", "s#2", "s#4", "s#5"};
    struct contender holders[4];
    struct slot_set expected = {0};
    struct slot_scan *scan = test_calloc(1, sizeof *scan + sizeof "s");
    (void)state;
    strcpy(scan->name, "s");
    scan->n_slots = 4;
    slot_set_add(&expected, TURNSTILE_SLOT);
    slot_set_add(&expected, 4);

    for (int i = 0; i < 4; i++) {
        contender_open(&holders[i], dir, names[i]);
        assert_int_equal(contender_acquire(&holders[i], false), OP_OK);
    }
    contender_release(&holders[1]);
    assert_int_equal(run_call(OPS->scan, (struct call){.scan = scan}), OP_OK);
    assert_memory_equal(&scan->held, &expected, sizeof expected);

    assert_int_equal(shell("rm -r %s", dir), 0);
    assert_int_equal(run_call(OPS->scan, (struct call){.scan = scan}), OP_FAILED);
    for (int i = 0; i < 4; i++)
        contender_close(&holders[i]);
    test_free(scan);
}

int main(void) {
#define TEST(function) cmocka_unit_test_setup_teardown(function, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_name_of_a_likely_lock_file_is_ambiguous),
        TEST(test_only_a_path_has_an_identity_and_no_slots),
        TEST(test_record_is_beside_the_real_file),
        TEST(test_busy_reply_depends_on_the_queue),
        TEST(test_record_has_the_token_and_the_time),
        TEST(test_grant_is_valid_until_its_release_or_removal),
        TEST(test_scan_finds_the_held_slots),
    };
    return cmocka_run_group_tests_name("file_operations", tests, NULL, NULL);
}
