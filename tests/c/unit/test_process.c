/* Tests of fork detection. */
#include "os/process.h"
#include "os/random.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>
#include <cmocka.h>

static void test_identity_is_stable_within_a_process(void **data) {
    (void)data;
    assert_int_equal(process_id(), getpid());
    assert_int_equal(process_id(), getpid());
    assert_true(process_nonce() != 0);
    assert_true(process_nonce() == process_nonce());
}

static void test_forked_child_gets_a_new_identity(void **data) {
    (void)data;
    unsigned char before[16];
    unsigned char after[16];
    uint64_t nonce = process_nonce();
    pid_t parent = process_id();
    int pipes[2];
    int status;
    random_bytes(before, sizeof before); /* fills the buffer that the child inherits */
    assert_int_equal(pipe(pipes), 0);

    pid_t child = fork();
    if (child == 0) {
        unsigned char bytes[16];
        random_bytes(bytes, sizeof bytes);
        bool ok = process_id() == getpid() && process_id() != parent && process_nonce() != nonce &&
                  write(pipes[1], bytes, sizeof bytes) == sizeof bytes;
        _exit(ok ? 0 : 1);
    }

    unsigned char child_bytes[16];
    random_bytes(after, sizeof after);
    assert_int_equal(read(pipes[0], child_bytes, sizeof child_bytes), sizeof child_bytes);
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);

    /* The two would be equal if the child had used the inherited buffer. */
    assert_memory_not_equal(child_bytes, after, sizeof after);
    assert_int_equal(process_id(), parent);

    close(pipes[0]);
    close(pipes[1]);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_identity_is_stable_within_a_process),
        cmocka_unit_test(test_forked_child_gets_a_new_identity),
    };
    return cmocka_run_group_tests_name("process", tests, NULL, NULL);
}
