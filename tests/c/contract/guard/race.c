/* Tests that the check and the write are one atomic step, by racing processes against each other.
 */
#include "tests/c/contract/guard/fixture.h"
#include <inttypes.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>
#include <cmocka.h>

enum { RACERS = 8, ROUNDS = 10, WAIT_MS = 60000 };

/* Exit statuses of a racer, in addition to the PAWL_ codes. */
enum { ACCEPTED_AFTER_HIGHER_TOKEN = 200, CANNOT_START };

/* Forks RACERS processes. Process i opens its own handle, waits until all have been forked, and
 * exits with race(i). */
static void start_racers(pid_t ret[RACERS], int (*race)(int i)) {
    int start[2];
    assert_int_equal(pipe(start), 0);

    for (int i = 0; i < RACERS; i++) {
        ret[i] = fork();
        assert_true(ret[i] >= 0);
        if (ret[i] > 0) continue;

        char byte;
        pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
        options.wait_ms = WAIT_MS;
        close(start[1]);
        if (pawl_guard_open(url, &options, &guard, NULL) || read(start[0], &byte, 1) != 0)
            _exit(CANNOT_START);
        _exit(race(i));
    }

    close(start[0]);
    close(start[1]);
}

static void assert_accepted_or_stale(const pid_t racers[RACERS]) {
    for (int i = 0; i < RACERS; i++) {
        int code = exit_status(racers[i]);
        if (code != PAWL_OK) assert_int_equal(code, PAWL_GSTALE);
    }
}

static int round_number;
static _Atomic int64_t *highest_accepted; /* shared with the racers */

/* Each round has higher tokens than the one before, and hands them out in another order. */
static int put_own_token(int i) {
    int64_t token = round_number * RACERS + (3 * i + round_number) % RACERS + 1;
    char data[24];
    snprintf(data, sizeof data, "%" PRId64, token);

    int64_t highest = atomic_load(highest_accepted);
    int code = put("r", token, data);
    if (code) return code;
    if (token < highest) return ACCEPTED_AFTER_HIGHER_TOKEN;

    while (highest < token && !atomic_compare_exchange_weak(highest_accepted, &highest, token)) {
    }
    return PAWL_OK;
}

/* Guarantees: guard-3 */
void test_highest_token_wins_among_concurrent_writers(void **state) {
    (void)state;
    if (is_memory()) skip();
    highest_accepted = mmap(NULL, sizeof *highest_accepted, PROT_READ | PROT_WRITE,
                            MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    assert_true(highest_accepted != MAP_FAILED);

    for (round_number = 0; round_number < ROUNDS; round_number++) {
        pid_t racers[RACERS];
        start_racers(racers, put_own_token);
        assert_accepted_or_stale(racers);

        int highest = (round_number + 1) * RACERS;
        char data[24];
        snprintf(data, sizeof data, "%d", highest);
        assert_int_equal(atomic_load(highest_accepted), highest);
        assert_record("r", highest, data);
    }

    munmap((void *)highest_accepted, sizeof *highest_accepted);
}

/* The data never changes, so a store that detects conflicts by comparing data would see none. */
static int put_twice_as_old_holder(int i) {
    (void)i;
    int code = put("r", round_number, "same");
    return code ? code : put("r", round_number, "same");
}

/* Guarantees: guard-3 */
void test_concurrent_put_cannot_undo_a_seal(void **state) {
    (void)state;
    if (is_memory()) skip();
    assert_int_equal(put("r", 1, "same"), PAWL_OK);

    for (round_number = 1; round_number <= ROUNDS; round_number++) {
        pid_t racers[RACERS];
        start_racers(racers, put_twice_as_old_holder);

        /* In every other round, one put delays the seal until the racers are active. */
        if (round_number % 2) assert_int_equal(put("r", round_number, "same"), PAWL_OK);
        assert_int_equal(seal("r", round_number + 1), PAWL_OK);
        assert_accepted_or_stale(racers);
        assert_record("r", round_number + 1, "same");
    }
}
