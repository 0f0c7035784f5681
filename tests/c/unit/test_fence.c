/* The arguments and errors of pawl_fence.h. The statements run on real servers in other tests. */
#include "pawl_fence.h"
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>
#include <cmocka.h>

#define COUNT(array) (sizeof(array) / sizeof *(array))

static const char *const dialects[] = {"postgresql", "mysql", "mariadb", "sqlite", "h2"};

static pawl_grant make_grant(const char *lock, int64_t token, const char *backend) {
    return (pawl_grant){sizeof(pawl_grant), lock, token, backend};
}

static void test_refuses_bad_arguments(void **state) {
    (void)state;
    static const struct {
        const char *lock;
        int64_t token;
        const char *backend;
        int code;
    } cases[] = {
        {NULL, 1, "file", PAWL_EINVALID},
        {"", 1, "file", PAWL_EINVALID},
        {"\xff", 1, "file", PAWL_EINVALID},
        {"a", 1, "x'); --", PAWL_EINVALID},
        {"a", 1, "", PAWL_EINVALID},
        {"a", 1, NULL, PAWL_EINVALID},
        {"a", 0, "file", PAWL_ENOTOKEN},
        {"a", -1, "file", PAWL_EBADTOKEN},
        {"a", INT64_C(1) << 53, "file", PAWL_EBADTOKEN},
    };
    char **strings;

    for (size_t i = 0; i < COUNT(cases); i++) {
        pawl_grant grant = make_grant(cases[i].lock, cases[i].token, cases[i].backend);
        assert_int_equal(pawl_fence_sql("sqlite", &grant, &strings, NULL), cases[i].code);
        assert_int_equal(pawl_seal_sql("mysql", &grant, PAWL_SEAL_STRICT, &strings, NULL),
                         cases[i].code);
        assert_int_equal(pawl_seal_lua(&grant, PAWL_SEAL_STRICT, &strings, NULL), cases[i].code);
        assert_int_equal(pawl_fence_lua("", &grant, &strings, NULL), cases[i].code);
    }
    assert_int_equal(pawl_install_sql("oracle", &strings, NULL), PAWL_EINVALID);
}

/* Libraries look for placeholders in a statement, and quote it in their errors. */
static void test_statements_look_like_no_placeholder_or_refusal(void **state) {
    (void)state;
    pawl_grant grant = make_grant("pawl: stale token ' :a ? $1 %s {x} \\", 7, "redis+unix");

    for (size_t i = 0; i < 2 * COUNT(dialects); i++) {
        char **strings;
        int code = i % 2 ? pawl_fence_sql(dialects[i / 2], &grant, &strings, NULL)
                         : pawl_seal_sql(dialects[i / 2], &grant, PAWL_SEAL_STRICT, &strings, NULL);
        assert_int_equal(code, PAWL_OK);
        assert_non_null(*strings);
        for (char **statement = strings; *statement; statement++) {
            assert_null(strpbrk(*statement, ":?$%{\\;"));
            assert_int_equal(pawl_fence_classify(*statement, NULL), PAWL_OK);
        }
        pawl_fence_free(strings);
    }
}

static void test_lua_keeps_the_shebang_and_the_hash_slot(void **state) {
    (void)state;
    static const char *const keys[][2] = {
        {"orders", "pawl_fence:{orders}"},
        {"{orders}", "pawl_fence::{orders}"},
        {"order:{7}", "pawl_fence::order:{7}"},
    };

    for (size_t i = 0; i < COUNT(keys); i++) {
        pawl_grant grant = make_grant(keys[i][0], 7, "file");
        char **strings;
        assert_int_equal(pawl_fence_lua("#!lua\nreturn 1", &grant, &strings, NULL), PAWL_OK);
        assert_memory_equal(strings[0], "#!lua\ndo ", 9);
        assert_string_equal(strrchr(strings[0], ' '), " 1");
        assert_ptr_equal(strchr(strings[0], '\n'), strrchr(strings[0], '\n'));
        assert_int_equal(pawl_fence_classify(strings[0], NULL), PAWL_OK);
        assert_string_equal(strings[1], keys[i][1]);
        assert_null(strings[3]);
        pawl_fence_free(strings);
    }
}

static void test_classifies_wrapped_errors(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    const char *wrapped =
        "Failed query\nERROR: pawl: stale token 1 for lock 'a'\nCONTEXT: PL/pgSQL";

    assert_int_equal(pawl_fence_classify(wrapped, &error), PAWL_ESTALE);
    assert_string_equal(error.message, "stale token 1 for lock 'a'");
    assert_int_equal(pawl_fence_classify("deadlock detected", &error), PAWL_OK);
    assert_int_equal(pawl_fence_classify(NULL, &error), PAWL_OK);
}

static void assert_refused_in_secret(int code, const pawl_error *error) {
    assert_int_equal(code, PAWL_EINVALID);
    assert_non_null(strstr(error->message, "connection string"));
    assert_null(strstr(error->message, "hunter"));
    assert_null(strstr(error->node, "hunter"));
}

static void test_a_connection_string_is_neither_a_path_nor_a_name(void **state) {
    (void)state;
    static const char *const strings[] = {
        "host=db password=hunter2",    "host = db password = hunter2",
        "Server=db;Pwd=hunter2",       "jdbc:postgresql://db/app?user=a&password=hunter2",
        "redis://:hunter2@db",         "postgresql:/app:hunter2@db/app",
        "mysql://app:hunter/2@db/app", "app:hunter2@tcp(db:3306)/app",
    };
    const pawl_grant grant = {sizeof grant, "a", 1, "mem"};
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    pawl_draft *draft;
    pawl_lock *lock;
    assert_int_equal(pawl_open("mem:secrets", NULL, &client, NULL), PAWL_OK);

    for (size_t i = 0; i < sizeof strings / sizeof *strings; i++) {
        char path[128] = "/srv/";
        strcat(path, strings[i]);
        assert_refused_in_secret(pawl_seal_directory(path, &grant, PAWL_SEAL_STRICT, NULL, &error),
                                 &error);
        assert_refused_in_secret(pawl_draft_open(path, &grant, NULL, &draft, &error), &error);
        assert_refused_in_secret(pawl_acquire(client, strings[i], NULL, &lock, &error), &error);
    }

    static const char *const names[] = {"user:ana@example.com", "reset-password=7", "redis:shard=3",
                                        "https://example.com:443/@ana"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        assert_int_equal(pawl_acquire(client, names[i], NULL, &lock, NULL), PAWL_OK);
        assert_int_equal(pawl_release(lock, PAWL_FOREVER, NULL), PAWL_OK);
    }
    pawl_close(client);
}

static void test_a_failed_or_published_draft_can_only_be_closed(void **state) {
    (void)state;
    char directory[] = "/tmp/pawl-draft-XXXXXX";
    pawl_grant grant = make_grant("a", 7, "file");
    pawl_draft *drafts[3];
    assert_non_null(mkdtemp(directory));
    assert_int_equal(chdir(directory), 0);
    for (size_t i = 0; i < COUNT(drafts); i++) {
        assert_int_equal(pawl_draft_open("file", &grant, NULL, &drafts[i], NULL), PAWL_OK);
        assert_int_equal(pawl_draft_write(drafts[i], "abc", i + 1, NULL), PAWL_OK);
    }

    /* The first draft is refused, the second is published, and the third runs out of space. */
    assert_int_equal(pawl_draft_publish(drafts[0], NULL), PAWL_EINVALID);
    assert_int_equal(pawl_seal_directory(".", &grant, PAWL_SEAL_STRICT, NULL, NULL), PAWL_OK);
    assert_int_equal(pawl_draft_publish(drafts[1], NULL), PAWL_OK);

    struct rlimit limit;
    signal(SIGXFSZ, SIG_IGN);
    getrlimit(RLIMIT_FSIZE, &limit);
    setrlimit(RLIMIT_FSIZE, &(struct rlimit){4, limit.rlim_max});
    int code = pawl_draft_write(drafts[2], "def", 3, NULL);
    setrlimit(RLIMIT_FSIZE, &limit);
    assert_int_equal(code, PAWL_EDENIED);

    for (size_t i = 0; i < COUNT(drafts); i++) {
        assert_int_equal(pawl_draft_write(drafts[i], "x", 1, NULL), PAWL_EINVALID);
        assert_int_equal(pawl_draft_publish(drafts[i], NULL), PAWL_EINVALID);
        pawl_draft_close(drafts[i]);
    }

    struct stat file;
    assert_int_equal(stat("file", &file), 0);
    assert_int_equal(file.st_size, 2);
    assert_int_equal(system("rm -r file .pawl-fences"), 0);
    assert_int_equal(chdir("/"), 0);
    assert_int_equal(rmdir(directory), 0); /* no draft is left */
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_refuses_bad_arguments),
        cmocka_unit_test(test_statements_look_like_no_placeholder_or_refusal),
        cmocka_unit_test(test_lua_keeps_the_shebang_and_the_hash_slot),
        cmocka_unit_test(test_a_connection_string_is_neither_a_path_nor_a_name),
        cmocka_unit_test(test_classifies_wrapped_errors),
        cmocka_unit_test(test_a_failed_or_published_draft_can_only_be_closed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
