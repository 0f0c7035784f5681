/* Tests the detection of nested locks. */
#include "cli/supervisor/state.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

static void check_nesting(const char *outer, const char *inner, bool same) {
    struct run_options held = {.common.url = (char *)outer, .name = "n"};
    struct run_options requested = {.common.url = (char *)inner, .name = "n"};
    int64_t token = 0;

    char *chain = nested_chain(&held, getpid(), &(struct run_result){.token = 7});
    assert_non_null(chain);
    setenv("PAWL_ENCLOSING", chain, 1);
    if (nested_conflict(&requested, &token) != same)
        fail_msg("%s inside %s: expected %s", inner, outer, same ? "a conflict" : "no conflict");
    assert_int_equal(token, same ? 7 : 0);

    unsetenv("PAWL_ENCLOSING");
    free(chain);
}

static void test_the_same_url_conflicts(void **state) {
    (void)state;
    static const char *const same[][2] = {
        {"redis://h", "redis://h"},
        {"redis://h", "valkey://h"},
        {"redis://u:old@h", "redis://u:new@h"},
        {"file:/", "file:/../"},
    };

    for (size_t i = 0; i < sizeof same / sizeof *same; i++) {
        check_nesting(same[i][0], same[i][1], true);
        check_nesting(same[i][1], same[i][0], true);
    }
}

static void test_different_namespaces_do_not_conflict(void **state) {
    (void)state;
    static const char *const other[][2] = {
        {"redis://h", "redis://h:6380"},
        {"redis://h", "redis://h/1"},
        {"redis://h", "redis://h?prefix=x:"},
        {"redis+sentinel://a,b/m", "redis+sentinel://a,b/k"},
        {"redis+sentinel://a,b/m", "redis://a,b/m"},
        {"redlock://a,b,c", "redlock://a,b,d"},
        {"postgresql://h/d", "postgresql://h/e"},
        {"postgresql://h/d", "postgresql://h/d?advisory-key=int8"},
        {"postgresql://h?dbname=a", "postgresql://h?dbname=b"},
        {"postgresql://h?password=x&dbname=a", "postgresql://h?password=x&dbname=b"},
        {"mysql://h/d?password=x&unix_socket=/a", "mysql://h/d?password=x&unix_socket=/b"},
        {"postgresql://h/d?port=1", "postgresql://h/d?port=2"},
        {"postgresql://a@h", "postgresql://b@h"},
        {"postgresql://h/d", "postgresql://h/d?lease=on"},
        {"etcd://a", "etcd://a?prefix=/jobs/"},
        {"file:/", "file:/tmp"},
    };

    for (size_t i = 0; i < sizeof other / sizeof *other; i++) {
        check_nesting(other[i][0], other[i][1], false);
        check_nesting(other[i][1], other[i][0], false);
    }
}

static void test_conflict_requires_same_name_and_exclusive_mode(void **state) {
    (void)state;
    int64_t token = 0;
    struct run_options held = {.common.url = "redis://h", .name = "n", .shared = true};
    struct run_options requested = {.common.url = "redis://h", .name = "m"};

    char *chain = nested_chain(&held, getpid(), &(struct run_result){.token = 7});
    setenv("PAWL_ENCLOSING", chain, 1);
    assert_false(nested_conflict(&requested, &token));
    requested.name = "n";
    assert_true(nested_conflict(&requested, &token));
    requested.shared = true;
    assert_false(nested_conflict(&requested, &token));

    unsetenv("PAWL_ENCLOSING");
    free(chain);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_same_url_conflicts),
        cmocka_unit_test(test_different_namespaces_do_not_conflict),
        cmocka_unit_test(test_conflict_requires_same_name_and_exclusive_mode),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
