/* Tests of fork detection. */
#include "os/process.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/wait.h>
#include <unistd.h>
#include <cmocka.h>

static void test_identity_is_stable_within_a_process(void **data) {
    (void)data;
    assert_int_equal(process_id(), getpid());
    assert_int_equal(process_id(), getpid());
}

static void test_forked_child_gets_a_new_identity(void **data) {
    (void)data;
    pid_t parent = process_id();
    int status;

    pid_t child = fork();
    if (child == 0) _exit(process_id() == getpid() ? 0 : 1);

    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
    assert_int_equal(process_id(), parent);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_identity_is_stable_within_a_process),
        cmocka_unit_test(test_forked_child_gets_a_new_identity),
    };
    return cmocka_run_group_tests_name("process", tests, NULL, NULL);
}
