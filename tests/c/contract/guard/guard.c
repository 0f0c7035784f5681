/* Tests the behaviour that all guard stores share (see docs/concepts.md) through the public API. */
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/contract/guard/fixture.h"
#include <fcntl.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <cmocka.h>

#define MAX_TOKEN INT64_C(9007199254740991) /* 2^53 - 1 */
#define DAY_US INT64_C(86400000000)

static bool is_directory(void) {
    return !is_service() && !is_memory();
}

static void assert_error_contains(const char *part) {
    if (!strstr(error.message, part)) fail_msg("'%s' does not contain '%s'", error.message, part);
}

static void test_put_accepts_equal_or_higher_tokens(void **data) {
    (void)data;
    pawl_guard_record *record = NULL;

    assert_int_equal(pawl_guard_get(guard, "balance", &record, &error), PAWL_GNORECORD);
    assert_null(record);
    assert_int_equal(pawl_guard_reset(guard, "balance", 5, NULL, &error), PAWL_GNORECORD);

    assert_int_equal(put("balance", 7, "1000"), PAWL_OK);
    assert_record("balance", 7, "1000");
    assert_int_equal(put("balance", 7, "1001"), PAWL_OK);
    assert_int_equal(put("balance", 8, ""), PAWL_OK);
    assert_record("balance", 8, "");

    assert_int_equal(put("balance", 7, "1500"), PAWL_GSTALE);
    assert_int_equal(error.code, PAWL_GSTALE);
    assert_error_contains("stale token 7 from worker 1; current is 8, written by worker 1");
    assert_error_contains("Nothing was changed.");
    assert_record("balance", 8, "");

    assert_int_equal(pawl_guard_get(guard, "balance", &record, &error), PAWL_OK);
    assert_string_equal(record->lock, "acct");
    assert_string_equal(record->writer, "worker 1");
    assert_int_equal(record->rule, PAWL_RULE_GE);
    assert_true(llabs(record->at_ms / 1000 - (int64_t)time(NULL)) < 60);
    pawl_guard_free(record);
}

/* Guarantees: guard-1 */
static void test_rejections_have_distinct_codes_and_change_nothing(void **data) {
    (void)data;
    assert_int_equal(put("r", 7, "data"), PAWL_OK);
    pawl_guard_record *before;
    pawl_guard_record *after;
    assert_int_equal(pawl_guard_get(guard, "r", &before, &error), PAWL_OK);

    pawl_guard_write write = make_write("r", 9);
    write.writer = "intruder";
    write.lock = "other";
    assert_int_equal(pawl_guard_put(guard, &write, "x", 1, &error), PAWL_GWRONGLOCK);
    assert_error_contains("belongs to lock 'acct', not 'other'");
    assert_int_equal(pawl_guard_seal(guard, &write, &error), PAWL_GWRONGLOCK);
    write.token = 5; /* Tokens of different locks are not comparable, so this one is not stale. */
    assert_int_equal(pawl_guard_put(guard, &write, "x", 1, &error), PAWL_GWRONGLOCK);
    assert_int_equal(pawl_guard_seal(guard, &write, &error), PAWL_GWRONGLOCK);
    assert_int_equal(put("r", 0, "x"), PAWL_GNOTOKEN);
    assert_int_equal(put("r", -1, "x"), PAWL_GBADTOKEN);
    assert_int_equal(put("r", MAX_TOKEN, "x"), PAWL_GBADTOKEN);
    assert_error_contains("9007199254740991");
    assert_int_equal(put("r", (int64_t)time(NULL) * 1000000 + DAY_US + 60000000, "x"),
                     PAWL_GBADTOKEN);
    assert_int_equal(seal("r", MAX_TOKEN), PAWL_GBADTOKEN);
    assert_int_equal(put("r", 6, "x"), PAWL_GSTALE);
    assert_int_equal(seal("r", 6), PAWL_GSTALE);
    assert_int_equal(seal("r", 0), PAWL_GNOTOKEN);
    assert_int_equal(seal("r", -1), PAWL_GBADTOKEN);

    assert_record("r", 7, "data");
    assert_int_equal(pawl_guard_get(guard, "r", &after, &error), PAWL_OK);
    assert_string_equal(after->lock, before->lock);
    assert_string_equal(after->writer, before->writer);
    assert_int_equal(after->at_ms, before->at_ms);
    pawl_guard_free(before);
    pawl_guard_free(after);

    /* A refused first write creates no record. */
    assert_int_equal(put("new", 0, "x"), PAWL_GNOTOKEN);
    assert_int_equal(put("new", MAX_TOKEN, "x"), PAWL_GBADTOKEN);
    assert_int_equal(pawl_guard_get(guard, "new", &after, &error), PAWL_GNORECORD);

    assert_int_equal(put("r", (int64_t)time(NULL) * 1000000 + DAY_US - 60000000, "y"), PAWL_OK);

    write = make_write("r", MAX_TOKEN);
    write.flags = PAWL_GUARD_ACCEPT_JUMP;
    assert_int_equal(pawl_guard_put(guard, &write, "z", 1, &error), PAWL_OK);
    assert_record("r", MAX_TOKEN, "z");
}

static void test_largest_tokens_compare_exactly(void **data) {
    (void)data;
    pawl_guard_write write = make_write("r", MAX_TOKEN - 1);

    write.flags = PAWL_GUARD_ACCEPT_JUMP;
    assert_int_equal(pawl_guard_put(guard, &write, "a", 1, &error), PAWL_OK);
    assert_record("r", MAX_TOKEN - 1, "a");
    assert_int_equal(put("r", MAX_TOKEN - 2, "b"), PAWL_GSTALE);
    assert_error_contains("current is 9007199254740990");
    assert_int_equal(put("r", MAX_TOKEN, "c"), PAWL_OK);
    assert_int_equal(put("r", MAX_TOKEN - 1, "d"), PAWL_GSTALE);
    write.token = MAX_TOKEN + 1;
    assert_int_equal(pawl_guard_put(guard, &write, "e", 1, &error), PAWL_GBADTOKEN);
    assert_record("r", MAX_TOKEN, "c");
}

static void test_seal_stops_the_old_holder_before_the_new_one_writes(void **data) {
    (void)data;
    assert_int_equal(put("acct", 7, "old"), PAWL_OK);
    assert_int_equal(seal("acct", 8), PAWL_OK);
    assert_record("acct", 8, "old");
    assert_int_equal(put("acct", 7, "zombie"), PAWL_GSTALE);
    assert_error_contains("current is 8, sealed by worker 1");
    assert_record("acct", 8, "old");
    assert_int_equal(put("acct", 8, "new"), PAWL_OK);
    assert_int_equal(seal("acct", 8), PAWL_OK);
    assert_record("acct", 8, "new");
    assert_int_equal(seal("fresh", 10), PAWL_OK);
    assert_record("fresh", 10, NULL);
    assert_int_equal(put("fresh", 9, "x"), PAWL_GSTALE);
}

static void test_reset_sets_token_and_records_its_writer(void **data) {
    (void)data;
    assert_int_equal(put("r", 100, "data"), PAWL_OK);
    assert_int_equal(pawl_guard_reset(guard, "r", 50, "ana", &error), PAWL_OK);
    assert_record("r", 50, "data");
    assert_int_equal(put("r", 49, "x"), PAWL_GSTALE);
    assert_error_contains("current is 50, sealed by ana");

    pawl_guard_write other = make_write("r", 60);
    other.lock = "other";
    assert_int_equal(pawl_guard_put(guard, &other, "x", 1, &error), PAWL_GWRONGLOCK);
    assert_int_equal(put("r", 51, "new"), PAWL_OK);

    assert_int_equal(pawl_guard_reset(guard, "r", 200, NULL, &error), PAWL_OK);
    assert_int_equal(put("r", 199, "x"), PAWL_GSTALE);

    assert_int_equal(pawl_guard_reset(guard, "r", 0, NULL, &error), PAWL_EINVALID);
    assert_int_equal(pawl_guard_reset(guard, "r", MAX_TOKEN + 1, NULL, &error), PAWL_EINVALID);
}

static void test_gt_rule_rejects_repeated_writes(void **data) {
    (void)data;
    pawl_guard_write write = make_write("once", 7);

    write.rule = PAWL_RULE_GT;
    assert_int_equal(pawl_guard_seal(guard, &write, &error), PAWL_OK);
    assert_int_equal(put("once", 7, "a"), PAWL_OK);
    assert_int_equal(put("once", 7, "b"), PAWL_GSTALE);
    assert_error_contains("allows one write per token");
    assert_record("once", 7, "a");
    assert_int_equal(seal("once", 8), PAWL_OK);
    assert_int_equal(put("once", 8, "c"), PAWL_OK);
    assert_int_equal(put("once", 8, "d"), PAWL_GSTALE);
    assert_record("once", 8, "c");

    write.rule = PAWL_RULE_GE;
    write.token = 9;
    assert_int_equal(pawl_guard_put(guard, &write, "x", 1, &error), PAWL_EINVALID);
    assert_error_contains("rule of this resource from gt to ge");
}

static void test_install_can_be_repeated(void **data) {
    (void)data;
    assert_int_equal(pawl_guard_install(guard, &error), PAWL_OK);
    assert_int_equal(put("r", 7, "a"), PAWL_OK);
    assert_int_equal(pawl_guard_install(guard, &error), PAWL_OK);
    assert_record("r", 7, "a");
}

static void test_unusual_names_and_large_data_round_trip(void **data) {
    (void)data;
    char longest[513];
    char other[513];

    memset(longest, '/', 512);
    longest[512] = 0;
    strcpy(other, longest);
    other[511] = 'x';
    const char *names[] = {".",
                           "..",
                           "../../escape",
                           "a/b",
                           "a%2Fb",
                           "a",
                           "a.record",
                           "a.lock",
                           ".a",
                           "a.new",
                           ".pawl-guard",
                           "%%",
                           "\xC3\xA9t\xC3\xA9 \xE2\x82\xAC",
                           "new\nline",
                           "A",
                           "a b",
                           "a.",
                           longest,
                           other,
                           "'; DROP TABLE pawl_guard; --"};
    size_t n = sizeof names / sizeof *names;
    for (size_t i = 0; i < n; i++)
        if (put(names[i], (int64_t)i + 1, names[i]))
            fail_msg("put %s: %s", names[i], error.message);
    for (size_t i = 0; i < n; i++)
        assert_record(names[i], (int64_t)i + 1, names[i]);

    static const char *const bad[] = {"", "\xC3", "\xED\xA0\x80", "\xF5\x80\x80\x80", "\xC0\x80"};
    for (size_t i = 0; i < sizeof bad / sizeof *bad; i++)
        assert_int_equal(put(bad[i], 1, "x"), PAWL_EINVALID);

    char too_long[514];
    memset(too_long, 'a', 513);
    too_long[513] = 0;
    assert_int_equal(put(too_long, 1, "x"), PAWL_EINVALID);
    assert_int_equal(put("a", 0, "x"), PAWL_GNOTOKEN);

    /* No name escaped from the store. */
    if (is_directory()) assert_int_equal(count_dir_entries(temp_dir), 1);

    size_t length = 1 << 20;
    char *big = malloc(length);
    for (size_t i = 0; i < length; i++)
        big[i] = (char)(i * 7);
    pawl_guard_write write = make_write("big", 1);
    assert_int_equal(pawl_guard_put(guard, &write, big, length, &error), PAWL_OK);
    assert_int_equal(seal("big", 2), PAWL_OK); /* A seal may have to copy the data. */
    pawl_guard_record *record = NULL;
    assert_int_equal(pawl_guard_get(guard, "big", &record, &error), PAWL_OK);
    assert_int_equal(record->length, length);
    assert_memory_equal(record->data, big, length);
    pawl_guard_free(record);
    free(big);
}

/* While one writer has entered the resource, others wait. Their tokens are then checked against the
 * token of that writer. */
static void test_enter_blocks_other_writers(void **data) {
    (void)data;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;

    options.wait_ms = 30;
    pawl_guard *second = NULL;
    assert_int_equal(pawl_guard_open(url, &options, &second, &error), PAWL_OK);
    assert_int_equal(put("r", 7, "a"), PAWL_OK);
    pawl_guard_write write = make_write("r", 6);
    pawl_guard_write later = make_write("r", 9);
    if (is_service()) {
        assert_int_equal(pawl_guard_enter(guard, &write, &error), PAWL_EUNSUPPORTED);
        assert_error_contains("cannot block other writers");
        assert_int_equal(pawl_guard_fd(guard), -1);
        pawl_guard_leave(guard);
        assert_record("r", 7, "a");
        pawl_guard_close(second);
        skip(); /* The remaining checks need pawl_guard_enter. */
    }

    assert_int_equal(pawl_guard_enter(guard, &write, &error), PAWL_GSTALE);

    write.token = 8;
    if (pawl_guard_enter(guard, &write, &error)) fail_msg("enter: %s", error.message);
    assert_int_equal(put("r", 8, "x"), PAWL_EINVALID);
    assert_int_equal(pawl_guard_put(second, &later, "b", 1, &error), PAWL_ETIMEOUT);
    assert_int_equal(pawl_guard_fd(guard) >= 0, is_directory());

    pawl_guard_leave(guard);
    assert_int_equal(pawl_guard_fd(guard), -1);
    later.token = 7;
    assert_int_equal(pawl_guard_put(second, &later, "b", 1, &error), PAWL_GSTALE);
    later.token = 9;
    assert_int_equal(pawl_guard_put(second, &later, "b", 1, &error), PAWL_OK);
    pawl_guard_close(second);
    assert_record("r", 9, "b");
}

static void test_foreign_content_is_not_overwritten(void **data) {
    (void)data;
    if (is_memory()) skip();
    static const char text[] = "unrelated content";
    char *stored;

    assert_int_equal(put("other", 1, "x"), PAWL_OK);
    foreign_write(text);
    assert_int_equal(put("r", 5, "x"), PAWL_EUNSAFE);
    assert_error_contains(foreign_location());
    pawl_guard_record *record = NULL;
    assert_int_equal(pawl_guard_get(guard, "r", &record, &error), PAWL_EUNSAFE);
    assert_non_null(stored = foreign_read());
    assert_string_equal(stored, text);
    free(stored);
}

/* The error names the unresponsive server, and an open guard reconnects after a restart. */
static void test_guard_recovers_after_service_outage(void **data) {
    (void)data;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    pawl_guard_write write = make_write("r", 8);
    pawl_guard *short_wait = NULL;

    options.wait_ms = 150;
    assert_int_equal(put("r", 7, "old"), PAWL_OK);
    assert_int_equal(pawl_guard_open(url, &options, &short_wait, &error), PAWL_OK);

    service_signal(SIGSTOP);
    assert_int_equal(pawl_guard_put(short_wait, &write, "new", 3, &error), PAWL_EUNREACHABLE);
    assert_error_contains("127.0.0.1");
    service_signal(SIGCONT);
    pawl_guard_close(short_wait);
    assert_record("r", 7, "old");

    service_restart(); /* This closes the connection but keeps the data. */
    assert_int_equal(put("r", 9, "new"), PAWL_OK);
    assert_record("r", 9, "new");
    assert_int_equal(put("r", 8, "old"), PAWL_GSTALE);
}

static void test_stale_error_explains_change_of_service(void **data) {
    (void)data;
    pawl_guard_write write = make_write("r", 9);

    write.service = "redis";
    assert_int_equal(pawl_guard_put(guard, &write, "a", 1, &error), PAWL_OK);
    write.token = 8;
    assert_int_equal(pawl_guard_put(guard, &write, "b", 1, &error), PAWL_GSTALE);
    if (strstr(error.message, "another service")) fail_msg("%s", error.message);

    write.service = "etcd";
    assert_int_equal(pawl_guard_put(guard, &write, "b", 1, &error), PAWL_GSTALE);
    assert_error_contains("moved from another service (redis: to etcd:)");
    assert_error_contains("pawl token advance URL --to 9");

    pawl_guard_record *record = NULL;
    assert_int_equal(pawl_guard_get(guard, "r", &record, &error), PAWL_OK);
    assert_string_equal(record->service, "redis");
    pawl_guard_free(record);

    write.service = "a name that is longer than a scheme";
    assert_int_equal(pawl_guard_put(guard, &write, "b", 1, &error), PAWL_EINVALID);
}

static int put_from(const char *service, int64_t token) {
    pawl_guard_write write = make_write("r", token);
    write.service = service;
    return pawl_guard_put(guard, &write, service, strlen(service), &error);
}

/* Guarantees: guard-2 */
static void test_local_token_is_refused_after_a_server_token(void **data) {
    (void)data;
    int64_t token = clock_wall_us(); /* Redis has a fast path for tokens of this length. */
    assert_int_equal(put_from("file", token), PAWL_OK);
    assert_int_equal(put_from("mem", token + 1), PAWL_OK);
    assert_int_equal(put_from("redis", token + 2), PAWL_OK);
    assert_int_equal(put("r", token + 3, "unknown"), PAWL_OK); /* This write names no service. */

    assert_int_equal(put_from("mem", token), PAWL_GWRONGLOCK);
    assert_int_equal(put_from("file", token + 9), PAWL_GWRONGLOCK);
    assert_error_contains("from a file: lock");
    assert_error_contains("the redis: lock");
    assert_error_contains("pawl guard reset");

    pawl_guard_write write = make_write("r", token + 9);
    write.service = "file";
    assert_int_equal(pawl_guard_seal(guard, &write, &error), PAWL_GWRONGLOCK);
    assert_record("r", token + 3, "unknown");
    assert_int_equal(put_from("etcd", token + 4), PAWL_OK);

    assert_int_equal(pawl_guard_reset(guard, "r", token + 4, NULL, &error), PAWL_OK);
    assert_int_equal(pawl_guard_seal(guard, &write, &error), PAWL_OK);
    assert_int_equal(put_from("file", token + 9), PAWL_OK);
}

/* A file size limit simulates a full disk. */
static void test_failed_write_leaves_the_old_record(void **data) {
    (void)data;
    if (is_memory()) skip();
    size_t length = 1 << 20;
    char *big = calloc(1, length);

    assert_non_null(big);
    assert_int_equal(put("r", 7, "old"), PAWL_OK);
    pid_t pid = fork();
    if (pid == 0) { /* Only the child gets the limit. */
        struct rlimit limit = {100000, 100000};
        pawl_guard_write write = make_write("r", 8);
        pawl_guard *full = NULL;
        signal(SIGXFSZ, SIG_IGN);
        if (setrlimit(RLIMIT_FSIZE, &limit) || pawl_guard_open(url, NULL, &full, NULL)) _exit(1);
        int code = pawl_guard_put(full, &write, big, length, &error);
        bool names_path = strstr(error.message, temp_dir) != NULL;
        write.token = 9;
        /* The guard must still be usable. */
        int next = pawl_guard_put(full, &write, "small", 5, NULL);
        pawl_guard_close(full);
        _exit(code == PAWL_EUNREACHABLE && names_path && next == PAWL_OK ? 0 : 2);
    }

    int status;
    waitpid(pid, &status, 0);
    free(big);
    assert_int_equal(status, 0);
    assert_record("r", 9, "small");
    assert_int_equal(put("r", 8, "x"), PAWL_GSTALE);
}

static void test_forked_child_can_use_only_an_unused_guard(void **data) {
    (void)data;
    if (is_memory()) skip();
    assert_int_equal(put("r", 7, "a"), PAWL_OK);
    pid_t pid = fork();
    if (pid == 0) {
        bool refused = put("r", 8, "b") == PAWL_EINVALID && strstr(error.message, "fork");
        pawl_guard_close(guard);
        _exit(refused ? 0 : 1);
    }

    int status;
    waitpid(pid, &status, 0);
    assert_int_equal(status, 0);
    assert_int_equal(put("r", 8, "c"), PAWL_OK);
    assert_record("r", 8, "c");

    /* This guard is opened before the fork and first used in the child. */
    pawl_guard *unused = NULL;
    assert_int_equal(pawl_guard_open(url, NULL, &unused, &error), PAWL_OK);
    if ((pid = fork()) == 0) {
        pawl_guard_write write = make_write("r", 9);
        _exit(pawl_guard_put(unused, &write, "d", 1, NULL));
    }

    waitpid(pid, &status, 0);
    assert_int_equal(status, 0);
    pawl_guard_close(unused);
    assert_record("r", 9, "d");
}

static void test_open_handle_refuses_a_replaced_store(void **data) {
    (void)data;
    if (!is_directory()) skip();
    assert_int_equal(put("r", 7, "a"), PAWL_OK);

    char command[160];
    snprintf(command, sizeof command, "cd %s && mkdir old && mv set* old && cp -a old/* .",
             temp_dir);
    assert_int_equal(system(command), 0);

    pawl_guard *old_handle = guard;
    assert_int_equal(pawl_guard_open(url, NULL, &guard, &error), PAWL_OK);
    assert_int_equal(seal("r", 8), PAWL_OK);

    pawl_guard_write stale = make_write("r", 7);
    assert_int_equal(pawl_guard_enter(old_handle, &stale, &error), PAWL_EUNSAFE);
    assert_error_contains("replaced");
    pawl_guard_close(old_handle);
    assert_record("r", 8, "a");
}

static void test_relative_path_is_resolved_at_open(void **data) {
    (void)data;
    if (!is_directory()) skip();
    assert_int_equal(seal("r", 8), PAWL_OK);
    pawl_guard_close(guard);

    char relative[64];
    char elsewhere[] = "elsewhere.XXXXXX";
    int original = open(".", O_PATH | O_CLOEXEC);
    snprintf(relative, sizeof relative, "%s:%s", store, strrchr(url, '/') + 1);
    assert_int_equal(chdir(temp_dir), 0);
    assert_int_equal(pawl_guard_open(relative, NULL, &guard, &error), PAWL_OK);
    assert_non_null(mkdtemp(elsewhere));
    assert_int_equal(chdir(elsewhere), 0);

    int code = put("r", 7, "stale");
    assert_int_equal(fchdir(original), 0);
    close(original);
    assert_int_equal(code, PAWL_GSTALE);
}

static void test_leave_admits_writers_despite_forked_child(void **data) {
    (void)data;
    if (!is_directory()) skip();
    pawl_guard_write write = make_write("r", 7);
    assert_int_equal(pawl_guard_enter(guard, &write, &error), PAWL_OK);
    pid_t child = fork();
    assert_true(child >= 0);
    if (child == 0) _exit(pause());

    pawl_guard_leave(guard);
    int code = seal("r", 8);
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
    assert_int_equal(code, PAWL_OK);
}

static void (*before_next_rename)(void);

/* Replaces the function in libpawl, to interrupt a dir: write at its last step. */
__attribute__((visibility("default"))) int renameat(int from_dir, const char *from, int to_dir,
                                                    const char *to) {
    void (*interrupt)(void) = before_next_rename;
    if (interrupt) {
        before_next_rename = NULL;
        interrupt();
    }
    return (int)syscall(SYS_renameat2, from_dir, from, to_dir, to, 0);
}

static void change_store_and_write(const char *change) {
    char command[160];
    snprintf(command, sizeof command, "cd %s && %s", temp_dir, change);
    assert_int_equal(system(command), 0);

    pawl_guard *other;
    pawl_guard_write write = make_write("r", 8);
    assert_int_equal(pawl_guard_open(url, NULL, &other, NULL), PAWL_OK);
    assert_int_equal(pawl_guard_put(other, &write, "new", 3, NULL), PAWL_OK);
    pawl_guard_close(other);
}

static void remove_lock_file_and_write(void) {
    change_store_and_write("rm set/r.lock");
}

static void replace_directory_and_write(void) {
    change_store_and_write("mv set old && cp -a old set");
}

static void test_paused_write_fails_if_its_lock_file_was_removed(void **data) {
    (void)data;
    if (!is_directory()) skip();
    assert_int_equal(mkdir(url + strlen("dir:"), S_ISVTX | 0700), 0);

    before_next_rename = remove_lock_file_and_write;
    assert_int_equal(put("r", 7, "old"), PAWL_EUNREACHABLE);
    assert_record("r", 8, "new");
}

static void test_paused_write_fails_if_its_directory_was_replaced(void **data) {
    (void)data;
    if (!is_directory()) skip();

    before_next_rename = replace_directory_and_write;
    assert_int_equal(put("r", 7, "old"), PAWL_EUNSAFE);
}

static void test_invalid_arguments_are_refused(void **data) {
    (void)data;
    pawl_guard *opened = NULL;

    assert_int_equal(pawl_guard_open("nothing:x", NULL, &opened, &error), PAWL_EINVALID);
    assert_error_contains("dir: mem: redis:");
    assert_error_contains("redis+sentinel: postgresql: postgres: mysql: etcd: etcds:");
    assert_int_equal(pawl_guard_open("dir:", NULL, &opened, &error), PAWL_EINVALID);

    char unknown[256];
    snprintf(unknown, sizeof unknown, "%s%cmode=fast", url, strchr(url, '?') ? '&' : '?');
    assert_int_equal(pawl_guard_open(unknown, NULL, &opened, &error), PAWL_EINVALID);
    assert_error_contains("mode");
    assert_null(opened);

    pawl_guard_write write = make_write("r", 1);
    write.lock = NULL;
    assert_int_equal(pawl_guard_put(guard, &write, "", 0, &error), PAWL_EINVALID);
    write = make_write("r", 1);
    write.flags = 8;
    assert_int_equal(pawl_guard_put(guard, &write, "", 0, &error), PAWL_EINVALID);
    write.flags = 0;
    write.rule = 9;
    assert_int_equal(pawl_guard_put(guard, &write, "", 0, NULL), PAWL_EINVALID);

    pawl_guard_close(NULL);
    assert_string_equal(pawl_guard_rule_name(PAWL_RULE_GT), "gt");
    assert_null(pawl_guard_rule_name(9));
}

static void test_error_names_an_unreachable_store(void **data) {
    (void)data;
    if (is_memory()) skip();
    pawl_guard *opened = NULL;

    char unreachable[128];
    snprintf(unreachable, sizeof unreachable,
             is_service() ? "%s://127.0.0.1:1/0" : "%s:%s/no/such/place", store, temp_dir);
    assert_int_equal(pawl_guard_open(unreachable, NULL, &opened, &error), PAWL_OK);
    pawl_guard_write write = make_write("r", 1);
    int code = pawl_guard_put(opened, &write, "", 0, &error);
    assert_true(code == PAWL_EUNREACHABLE || code == PAWL_EDENIED);
    assert_error_contains(is_service() ? "127.0.0.1" : "/no/such/place");
    pawl_guard_close(opened);
}

/* The store must produce the same results and records as a model built on guard_check. */
/* Guarantees: guard-1 */
static void test_random_operations_match_reference_model(void **data) {
    (void)data;
    const char *seed_text = getenv("PAWL_TEST_SEED");
    unsigned seed = seed_text ? (unsigned)strtoul(seed_text, NULL, 10) : (unsigned)time(NULL);
    struct mirror mirror[3] = {0};

    print_message("# PAWL_TEST_SEED=%u\n", seed);

    /* File stores run fewer steps because they flush every write. */
    for (int i = 0; i < (is_service() ? 1000 : 400); i++) {
        const char *difference = mirror_step(&mirror[rand_r(&seed) % 3], &seed);
        if (difference) fail_msg("step %d: %s", i, difference);
    }
}

int main(int argc, char **argv) {
    start_store(argc > 1 ? argv[1] : "dir");
#define GUARD_TEST(function) cmocka_unit_test_setup_teardown(function, set_up, tear_down)
    struct CMUnitTest tests[] = {
        GUARD_TEST(test_put_accepts_equal_or_higher_tokens),
        GUARD_TEST(test_rejections_have_distinct_codes_and_change_nothing),
        GUARD_TEST(test_largest_tokens_compare_exactly),
        GUARD_TEST(test_seal_stops_the_old_holder_before_the_new_one_writes),
        GUARD_TEST(test_reset_sets_token_and_records_its_writer),
        GUARD_TEST(test_gt_rule_rejects_repeated_writes),
        GUARD_TEST(test_install_can_be_repeated),
        GUARD_TEST(test_unusual_names_and_large_data_round_trip),
        GUARD_TEST(test_enter_blocks_other_writers),
        GUARD_TEST(test_foreign_content_is_not_overwritten),
        GUARD_TEST(test_stale_error_explains_change_of_service),
        GUARD_TEST(test_local_token_is_refused_after_a_server_token),
        GUARD_TEST(test_forked_child_can_use_only_an_unused_guard),
        GUARD_TEST(test_open_handle_refuses_a_replaced_store),
        GUARD_TEST(test_relative_path_is_resolved_at_open),
        GUARD_TEST(test_leave_admits_writers_despite_forked_child),
        GUARD_TEST(test_paused_write_fails_if_its_lock_file_was_removed),
        GUARD_TEST(test_paused_write_fails_if_its_directory_was_replaced),
        GUARD_TEST(test_invalid_arguments_are_refused),
        GUARD_TEST(test_error_names_an_unreachable_store),
        GUARD_TEST(test_random_operations_match_reference_model),
        GUARD_TEST(test_highest_token_wins_among_concurrent_writers),
        GUARD_TEST(test_concurrent_put_cannot_undo_a_seal),
        GUARD_TEST(test_threads_enter_one_at_a_time_until_a_seal),
        GUARD_TEST(test_busy_old_holder_cannot_starve_a_seal),
        GUARD_TEST(test_failed_write_leaves_the_old_record)};
    size_t last = sizeof tests / sizeof *tests - 1;
    if (is_service())
        tests[last] = (struct CMUnitTest)GUARD_TEST(test_guard_recovers_after_service_outage);
    int failures = cmocka_run_group_tests_name(store, tests, NULL, NULL);
    stop_store();
    return failures;
}
