/* Tests the token counter against power failures, reboots, clock changes, restores and damage.
 *
 * To simulate a power failure, the tests replace counter_io and record every write since the
 * last sync. The file is then reset to any one of those states, because the kernel may write a
 * page back at any time. */
#include "backends/file/token.h"
#include "base/token.h"
#include "os/clock.h"
#include "tests/c/lib/xorshift.h"
#include "tests/c/system/file/contenders.h"
#include <errno.h>
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum { MAX_PENDING = 64 };

static struct {
    char disk[COUNTER_SIZE];                 /* the contents at the last sync */
    char pending[MAX_PENDING][COUNTER_SIZE]; /* later writes, oldest first */
    int n_pending;
    int64_t wall_us;
    int64_t uptime_us;
    bool skip_sync;
    bool sync_fails;
    int write_errno;
    uint64_t random;
} sim;

static uint64_t random_below(uint64_t limit) {
    return (xorshift_next(&sim.random) >> 33) % limit;
}

static ssize_t simulated_write(int fd, const void *data, size_t size, off_t offset) {
    if (sim.write_errno) {
        errno = sim.write_errno;
        return -1;
    }
    assert_true(offset == 0 && size == COUNTER_SIZE && sim.n_pending < MAX_PENDING);
    memcpy(sim.pending[sim.n_pending++], data, size);
    return pwrite(fd, data, size, offset);
}

static int simulated_sync(int fd) {
    if (sim.sync_fails) {
        errno = EIO;
        return -1;
    }
    if (sim.skip_sync) return 0;
    assert_int_equal(pread(fd, sim.disk, COUNTER_SIZE, 0), COUNTER_SIZE);
    sim.n_pending = 0;
    return 0;
}

static int64_t virtual_wall(void) {
    return sim.wall_us;
}

static int64_t virtual_uptime(void) {
    return sim.uptime_us * 1000;
}

static int64_t no_correction(void) {
    return 0;
}

static void pass_time(int64_t us) {
    sim.wall_us += us;
    sim.uptime_us += us;
}

static const struct counter_io simulated_disk = {simulated_write, simulated_sync, virtual_wall,
                                                 virtual_uptime, no_correction};
static const struct counter_io virtual_clocks = {pwrite, fdatasync, virtual_wall, virtual_uptime,
                                                 no_correction};
static struct counter_io real_io;

#define START_US INT64_C(1790000000000000)

static int setup(void **state) {
    real_io = counter_io;
    memset(&sim, 0, sizeof sim);
    sim.wall_us = START_US;
    return dir_setup(state);
}

static int teardown(void **state) {
    counter_io = real_io;
    return dir_teardown(state);
}

/* A nonzero `boot` selects a fake boot ID. */
static struct file_directory *open_directory(int boot) {
    struct file_directory *directory;
    pawl_error error = PAWL_ERROR_INIT;
    if (directory_open(dir, false, &directory, &error)) fail_msg("%s", error.message);
    if (boot)
        snprintf(directory->boot_id, sizeof directory->boot_id, "00000000-0000-0000-0000-%012d",
                 boot);
    return directory;
}

static uint64_t next_token(struct file_directory *directory) {
    uint64_t token = 0;
    pawl_error error = PAWL_ERROR_INIT;
    if (counter_next_token(directory, default_deadline(), &token, &error) != OP_OK)
        fail_msg("%s", error.message);
    return token;
}

static int advance(struct file_directory *directory, uint64_t to) {
    pawl_error error = PAWL_ERROR_INIT;
    struct token_info tokens;
    return counter_get_or_advance(directory, true, to, default_deadline(), &tokens, &error) == OP_OK
               ? PAWL_OK
               : error.code;
}

/* Resets the file to the last synced state or to a random later one. */
static void cut_power(void) {
    const char *path = in_dir(COUNTER_FILE);
    int keep = (int)random_below((uint64_t)sim.n_pending + 1);
    const char *content = keep ? sim.pending[keep - 1] : sim.disk;

    int fd = open(path, O_WRONLY | O_CLOEXEC);
    assert_true(fd >= 0);
    assert_int_equal(pwrite(fd, content, COUNTER_SIZE, 0), COUNTER_SIZE);

    close(fd);
    memmove(sim.disk, content, COUNTER_SIZE);
    sim.n_pending = 0;
}

/* Resets the counter to its unused state and installs the simulated disk. */
static void reset_simulation(void) {
    static char unused[COUNTER_SIZE];
    const char *path = in_dir(COUNTER_FILE);
    sim.n_pending = 0;
    sim.sync_fails = false;
    counter_io = real_io;
    if (access(path, F_OK) != 0) {
        struct file_directory *directory = open_directory(1);
        pawl_error error = PAWL_ERROR_INIT;
        struct token_info tokens;
        /* Reading the counter creates its file. */
        assert_int_equal(
            counter_get_or_advance(directory, false, 0, default_deadline(), &tokens, &error),
            OP_OK);
        assert_int_equal(pread(directory->counter.fd, unused, COUNTER_SIZE, 0), COUNTER_SIZE);
        directory_close(directory);
    } else
        write_file(path, unused, COUNTER_SIZE);
    memcpy(sim.disk, unused, COUNTER_SIZE);
    counter_io = simulated_disk;
}

/* Runs a random sequence of faults. Returns whether the tokens rose throughout. */
static bool run_history(uint64_t seed) {
    enum { POWER_FAILURE, KILL_BEFORE_SYNC, CLOCK_FORWARD, CLOCK_BACK };
    sim.random = seed * 2654435761u + 1;
    sim.wall_us = START_US;
    reset_simulation();
    int boot = 1;
    uint64_t last = 0;
    uint64_t token;
    struct file_directory *directory = open_directory(boot);
    bool rising = true;

    for (int i = 0; i < 40 && rising; i++) {
        pawl_error error = PAWL_ERROR_INIT;
        switch (random_below(8)) {
        case POWER_FAILURE: /* the clock may be set back after the reboot */
            cut_power();
            directory_close(directory);
            directory = open_directory(++boot);
            if (random_below(4) == 0) sim.wall_us -= (int64_t)random_below(7200) * 1000000;
            break;
        case KILL_BEFORE_SYNC:
            sim.sync_fails = true;
            if (counter_next_token(directory, default_deadline(), &token, &error) == OP_OK) {
                rising = token > last;
                last = token;
            }
            sim.sync_fails = false;
            directory_close(directory);
            directory = open_directory(boot);
            break;
        case CLOCK_FORWARD:
            sim.wall_us += (int64_t)random_below(UINT64_C(600000000));
            break;
        case CLOCK_BACK:
            sim.wall_us -= (int64_t)random_below(3600) * 1000000;
            break;
        default:
            /* Syncs are rare, so the list of pending writes could overflow. */
            if (sim.n_pending > MAX_PENDING - 4) break;
            token = next_token(directory);
            rising = token > last;
            last = token;
            sim.wall_us += (int64_t)random_below(1000);
        }
    }

    directory_close(directory);
    return rising;
}

static int history_count(void) {
    return getenv("PAWL_TEST_FULL") ? 10000 : 1000;
}

/* Guarantees: file-5 */
static void test_tokens_rise_across_power_failures(void **state) {
    (void)state;
    for (int i = 0; i < history_count(); i++)
        if (!run_history((uint64_t)i)) fail_msg("seed %d: a token did not rise", i);
}

static void test_simulation_detects_a_missing_sync(void **state) {
    (void)state;
    int found = 0;
    int n = history_count() / 4;
    sim.skip_sync = true;
    for (int i = 0; i < n; i++)
        found += !run_history((uint64_t)i);
    printf("# %d of %d histories fail without the sync\n", found, n);
    assert_true(found > n / 100);
}

/* Guarantees: file-5 */
static void test_no_token_is_issued_until_sync_succeeds(void **state) {
    (void)state;
    reset_simulation();
    struct file_directory *directory = open_directory(1);
    pawl_error error = PAWL_ERROR_INIT;
    uint64_t token;

    sim.sync_fails = true;
    assert_int_equal(counter_next_token(directory, default_deadline(), &token, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);
    assert_non_null(strstr(error.message, COUNTER_FILE));

    /* The failed call must not have marked its bound as synced. */
    assert_int_equal(counter_next_token(directory, default_deadline(), &token, &error), OP_FAILED);
    sim.sync_fails = false;
    assert_int_equal(counter_next_token(directory, default_deadline(), &token, &error), OP_OK);
    directory_close(directory);
}

/* Guarantees: file-2 */
static void test_tokens_rise_when_clock_steps_back(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    struct file_directory *directory = open_directory(0);
    uint64_t first = next_token(directory);
    uint64_t second;

    sim.wall_us -= INT64_C(86400) * 365 * 1000000;
    assert_true((second = next_token(directory)) > first);

    /* Even a clock in 1970 is harmless once the counter exists. */
    sim.wall_us = 1000000;
    assert_true(next_token(directory) > second);
    directory_close(directory);
}

static void test_new_counter_refuses_clock_before_2020(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    sim.wall_us = INT64_C(946684800000000); /* 2000-01-01 */
    struct file_directory *directory = open_directory(0);
    pawl_error error = PAWL_ERROR_INIT;
    uint64_t token;

    assert_int_equal(counter_next_token(directory, default_deadline(), &token, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNSAFE);
    assert_non_null(strstr(error.message, "2020"));
    assert_int_equal(advance(directory, 0), PAWL_EUNSAFE);

    sim.wall_us = START_US;
    assert_in_range(next_token(directory), START_US, START_US + 2);
    directory_close(directory);
}

static void test_reboots_do_not_push_tokens_ahead_of_clock(void **state) {
    (void)state;
    reset_simulation();
    struct file_directory *directory = open_directory(1);

    for (int i = 0; i < 200; i++) {
        sim.n_pending = 0;
        sim.wall_us += 600000000;
        assert_in_range(next_token(directory), START_US, sim.wall_us + 1);
        directory_close(directory);
        directory = open_directory(i + 2); /* reboot every ten minutes */
    }
    directory_close(directory);
}

static int64_t running_wall(void) {
    return sim.wall_us + clock_now_ns() / 1000;
}

/* Another user's next token is the current time, so this user's token must not be ahead of it. */
/* Guarantees: file-7 */
static void test_quick_reboot_keeps_tokens_of_users_in_order(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    counter_io.wall_us = running_wall;
    counter_io.sync = simulated_sync;

    for (int is_default = 0; is_default <= 1; is_default++) {
        struct file_directory *directory;
        assert_int_equal(chmod(dir, is_default ? 0700 : 01777), 0);
        assert_int_equal(directory_open(dir, is_default, &directory, NULL), PAWL_OK);
        uint64_t before = next_token(directory);

        directory->boot_id[0] = 'x';
        sim.wall_us += (int64_t)COUNTER_RESERVATION - 200000;
        uint64_t after = next_token(directory);
        assert_in_range(after, before + 1, running_wall());

        directory->boot_id[0] = 'y';
        sim.wall_us += (int64_t)COUNTER_RESERVATION - 200000;
        assert_int_equal(advance(directory, 0), PAWL_OK);
        uint64_t advanced = next_token(directory);
        assert_in_range(advanced, after + 1, running_wall());
        directory_close(directory);
    }
}

/* Guarantees: file-8 */
static void test_counter_ignores_large_clock_jump(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    struct file_directory *directory = open_directory(1);
    next_token(directory);

    pass_time(365 * TOKEN_DAY_US);
    int64_t true_us = sim.wall_us;
    sim.wall_us += 30 * TOKEN_DAY_US;
    assert_in_range(next_token(directory), true_us, true_us + 1);
    assert_int_equal(advance(directory, 0), PAWL_EUNSAFE);

    sim.wall_us = true_us;
    pass_time(365 * TOKEN_DAY_US);
    assert_int_equal(next_token(directory), sim.wall_us);
    directory_close(directory);
}

static void test_operator_can_confirm_clock_jump(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    struct file_directory *directory = open_directory(1);
    next_token(directory);

    sim.wall_us += 30 * TOKEN_DAY_US;
    assert_int_equal(advance(directory, (uint64_t)sim.wall_us), PAWL_OK);
    pass_time(TOKEN_DAY_US);
    assert_int_equal(next_token(directory), sim.wall_us);
    directory_close(directory);
}

/* The line with the boot time is not synced, so a crash can lose it. */
static void test_counter_ahead_of_the_clock_continues_without_boot_time(void **state) {
    (void)state;
    const char *path = in_dir(COUNTER_FILE);
    counter_io = virtual_clocks;
    struct file_directory *directory = open_directory(1);
    assert_int_equal(advance(directory, START_US + 4 * TOKEN_DAY_US), PAWL_OK);

    uint64_t last = next_token(directory);
    directory_close(directory);

    assert_int_equal(truncate(path, COUNTER_SIZE), 0);
    directory = open_directory(1);
    assert_int_equal(next_token(directory), last + 1);
    directory_close(directory);
}

/* --- Restores --- */

/* Guarantees: file-6 */
static void test_tokens_rise_after_restore_from_backup(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    struct file_directory *directory = open_directory(0);
    next_token(directory);
    assert_int_equal(shell("cp -a %s %s.backup", dir, dir), 0);

    uint64_t last = 0;
    for (int i = 0; i < 1000; i++)
        last = next_token(directory);
    const char *const commands[] = {
        /* Replace the directory. */
        "rm -r %1$s && cp -a %1$s.backup %1$s",
        /* Replace only the counter file. */
        "cp -a --remove-destination %1$s.backup/.pawl.tokens %1$s/",
        /* Replace the counter file and keep the old one under another name. */
        "mv %1$s/.pawl.tokens %1$s/.old && cp -a %1$s.backup/.pawl.tokens %1$s/",
        "mv %1$s %1$s.old && cp -a %1$s.backup %1$s && rm -r %1$s.old",
    };

    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        char command[600];
        snprintf(command, sizeof command, commands[i], dir);
        assert_int_equal(shell("%s", command), 0);
        sim.wall_us += 2000000;
        struct file_directory *fresh = open_directory(0);
        uint64_t token = next_token(fresh);
        if (token <= last)
            fail_msg("restore %zu: token %llu is not above %llu", i, (unsigned long long)token,
                     (unsigned long long)last);
        last = token;
        directory_close(fresh);
        directory->counter.path_checked_ns = 0; /* force a path check */
        token = next_token(directory);          /* this connection had the old files open */
        if (token <= last)
            fail_msg("restore %zu, existing connection: token %llu is not above %llu", i,
                     (unsigned long long)token, (unsigned long long)last);
        last = token;
    }

    directory_close(directory);
    shell("rm -r %s.backup", dir);
}

/* Moves the lock directory into a new one with the same path. */
static void replace_directory(void) {
    assert_int_equal(shell("d=%s && mv $d $d.old && mkdir -m 700 $d && mv $d.old $d/old", dir), 0);
}

static void assert_advance_reaches_new_connection(struct file_directory *existing) {
    assert_int_equal(advance(existing, START_US + TOKEN_HOUR_US), PAWL_OK);

    struct file_directory *fresh = open_directory(0);
    assert_true(next_token(fresh) > START_US + TOKEN_HOUR_US);
    directory_close(fresh);
}

static void test_advance_applies_to_a_replaced_directory(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    struct file_directory *existing = open_directory(0);
    next_token(existing);

    replace_directory();
    assert_advance_reaches_new_connection(existing);
    directory_close(existing);
}

static void test_advance_applies_to_a_replaced_counter(void **state) {
    (void)state;
    counter_io = virtual_clocks;
    struct file_directory *existing = open_directory(0);
    next_token(existing);

    assert_int_equal(shell("cd %s && mv .pawl.tokens .old && cp -a .old .pawl.tokens", dir), 0);
    existing->counter.path_checked_ns = INT64_MAX; /* no path check is due */
    assert_advance_reaches_new_connection(existing);
    directory_close(existing);
}

/* A client may release a lock on any of its connections, which then reuses the open file. */
static void test_older_connection_uses_the_counter_of_a_replaced_directory(void **state) {
    (void)state;
    struct contender older;
    struct contender newer;
    counter_io = virtual_clocks;
    contender_open(&older, dir, "job");
    replace_directory();

    contender_open(&newer, dir, "job");
    assert_int_equal(contender_acquire(&newer, false), OP_OK);
    uint64_t last = newer.grant.token;

    struct backend_conn *conn = newer.conn;
    newer.conn = older.conn;
    contender_release(&newer);
    newer.conn = conn;

    sim.wall_us -= 1000;
    assert_int_equal(contender_acquire(&older, false), OP_OK);
    assert_true(older.grant.token > last);
    contender_close(&older);
    contender_close(&newer);
}

/* Guarantees: file-6 */
static void test_tokens_rise_after_restore_in_place(void **state) {
    (void)state;
    const char *path = in_dir(COUNTER_FILE);
    size_t size;

    counter_io = virtual_clocks;
    struct file_directory *directory = open_directory(0);
    next_token(directory);
    char *backup = read_file(path, &size);
    uint64_t last = 0;

    for (int i = 0; i < 1000; i++) {
        pass_time(20);
        if (i == 500) assert_int_equal(advance(directory, 0), PAWL_OK);
        last = next_token(directory);
    }

    write_file(path, backup, size);
    sim.wall_us += 20;
    assert_true(next_token(directory) > last);

    directory_close(directory);
    free(backup);
}

/* --- Damage and I/O errors --- */

static void assert_refused_unchanged(struct file_directory *directory, const char *path,
                                     const char *content, size_t size, size_t offset) {
    uint64_t token;
    pawl_error error = PAWL_ERROR_INIT;

    write_file(path, content, size);
    if (counter_next_token(directory, default_deadline(), &token, &error) != OP_FAILED)
        fail_msg("a counter that is damaged at byte %zu was accepted", offset);
    assert_int_equal(error.code, PAWL_EUNSAFE);
    assert_non_null(strstr(error.message, "damaged"));
    assert_int_equal(advance(directory, 0), PAWL_EUNSAFE);

    size_t after_size;
    char *after = read_file(path, &after_size);
    assert_int_equal(after_size, size);
    assert_memory_equal(after, content, size);
    free(after);
}

static void test_damaged_counter_is_refused_unchanged(void **state) {
    (void)state;
    const char *path = in_dir(COUNTER_FILE);
    size_t size;
    struct file_directory *directory = open_directory(0);

    next_token(directory);
    char *good = read_file(path, &size);
    assert_true(size >= COUNTER_SIZE);

    size = COUNTER_SIZE; /* the part that the checksum covers */
    for (size_t i = 0; i < size; i++) {
        char bad[COUNTER_SIZE];
        memcpy(bad, good, size);
        bad[i] ^= 1;
        assert_refused_unchanged(directory, path, bad, size, i);
        assert_refused_unchanged(directory, path, good, i, i); /* truncated to i bytes */
    }

    /* A new connection must not mistake a zeroed file for the contents of its empty cache. */
    directory_close(directory);
    directory = open_directory(0);
    assert_refused_unchanged(directory, path, (char[COUNTER_SIZE]){0}, size, 0);

    write_file(path, good, size);
    next_token(directory);
    directory_close(directory);
    free(good);
}

static void test_full_disk_is_reported(void **state) {
    (void)state;
    reset_simulation();
    struct file_directory *directory = open_directory(1);
    uint64_t before = next_token(directory);
    uint64_t token;
    pawl_error error = PAWL_ERROR_INIT;

    sim.write_errno = ENOSPC;
    assert_int_equal(counter_next_token(directory, default_deadline(), &token, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EDENIED);
    assert_non_null(strstr(error.message, COUNTER_FILE));
    assert_non_null(strstr(error.message, "No space"));

    sim.write_errno = 0;
    assert_true(next_token(directory) > before);
    directory_close(directory);
}

static void test_wait_for_locked_counter_times_out_or_is_cancelled(void **state) {
    (void)state;
    const char *path = in_dir(COUNTER_FILE);
    struct file_directory *directory = open_directory(0);
    uint64_t token;
    pawl_error error = PAWL_ERROR_INIT;

    next_token(directory);

    int cancel[2];
    int fd = open(path, O_RDWR | O_CLOEXEC);
    assert_int_equal(pipe2(cancel, O_CLOEXEC), 0);
    assert_int_equal(flock(fd, LOCK_EX), 0);

    struct deadline deadline = {clock_after_ms(clock_now_ns(), 50), -1};
    assert_int_equal(counter_next_token(directory, deadline, &token, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);
    assert_int_equal(write(cancel[1], "x", 1), 1);
    assert_int_equal(
        counter_next_token(directory, (struct deadline){INT64_MAX, cancel[0]}, &token, &error),
        OP_FAILED);
    assert_int_equal(error.code, PAWL_ECANCELLED);

    close(fd);
    next_token(directory);
    close(cancel[0]);
    close(cancel[1]);
    directory_close(directory);
}

/* --- Concurrency --- */

enum { PROCESSES = 4, TOKENS_EACH = 5000 };

static int compare_tokens(const void *a, const void *b) {
    uint64_t left = *(const uint64_t *)a;
    uint64_t right = *(const uint64_t *)b;
    return left < right ? -1 : left > right;
}

/* Guarantees: file-5 */
static void test_concurrent_processes_get_unique_tokens(void **state) {
    (void)state;
    size_t bytes = PROCESSES * TOKENS_EACH * sizeof(uint64_t);
    uint64_t *tokens = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);

    assert_true(tokens != MAP_FAILED);
    for (int worker = 0; worker < PROCESSES; worker++) {
        if (fork() > 0) continue;
        struct file_directory *directory = open_directory(0);
        uint64_t *own_tokens = tokens + worker * TOKENS_EACH;
        uint64_t last = 0;
        for (int i = 0; i < TOKENS_EACH; i++) {
            own_tokens[i] = next_token(directory);
            if (own_tokens[i] <= last) _exit(1);
            last = own_tokens[i];
        }
        _exit(0);
    }

    for (int worker = 0; worker < PROCESSES; worker++) {
        int status;
        assert_true(wait(&status) > 0);
        assert_int_equal(status, 0);
    }

    qsort(tokens, PROCESSES * TOKENS_EACH, sizeof *tokens, compare_tokens);
    for (int i = 1; i < PROCESSES * TOKENS_EACH; i++)
        assert_true(tokens[i] > tokens[i - 1]);
    munmap(tokens, bytes);
}

int main(void) {
#define TEST(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(test_tokens_rise_across_power_failures),
        TEST(test_simulation_detects_a_missing_sync),
        TEST(test_no_token_is_issued_until_sync_succeeds),
        TEST(test_tokens_rise_when_clock_steps_back),
        TEST(test_new_counter_refuses_clock_before_2020),
        TEST(test_reboots_do_not_push_tokens_ahead_of_clock),
        TEST(test_quick_reboot_keeps_tokens_of_users_in_order),
        TEST(test_counter_ignores_large_clock_jump),
        TEST(test_operator_can_confirm_clock_jump),
        TEST(test_counter_ahead_of_the_clock_continues_without_boot_time),
        TEST(test_tokens_rise_after_restore_from_backup),
        TEST(test_advance_applies_to_a_replaced_directory),
        TEST(test_advance_applies_to_a_replaced_counter),
        TEST(test_older_connection_uses_the_counter_of_a_replaced_directory),
        TEST(test_tokens_rise_after_restore_in_place),
        TEST(test_damaged_counter_is_refused_unchanged),
        TEST(test_full_disk_is_reported),
        TEST(test_wait_for_locked_counter_times_out_or_is_cancelled),
        TEST(test_concurrent_processes_get_unique_tokens),
    };
    return cmocka_run_group_tests_name("file_tokens", tests, NULL, NULL);
}
