/* Tests that the fence of a directory survives crashes and simulated power cuts.
 *
 * One test kills a writer at each of its system calls. In the other, fifty writers use random
 * tokens and are killed at random. They record their progress in shared memory, so that it outlives
 * them.
 *
 * With the argument "files" or "dirs", these flushes are disabled, and the tests must detect a
 * loss. PAWL_TEST_FULL=1 runs 20 rounds. */
#include "pawl_private.h"
#include "tests/c/lib/powercut.h"
#include <inttypes.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/ptrace.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <cmocka.h>

enum { WRITERS = 50, KILLS = 40, STEPS_PER_KILL = 10, POWER_CUTS = 4, FIRST_TOKEN = 1000 };
#define LOCK "acct/../1"

static const char *injected_fault;
static unsigned seed;
static char base[] = "/tmp/pawl-crash-XXXXXX";
static int step_pipe[2]; /* Writers send one byte for each completed request. */

static struct shared {
    _Atomic int64_t tried;    /* the highest token sent */
    _Atomic int64_t accepted; /* the highest token accepted by a write or a seal */
    _Atomic int64_t written;  /* the highest token accepted by a write */
    _Atomic long stale;
    _Atomic int failed;
    char failure[800];
} *shared;

static void raise_to(_Atomic int64_t *maximum, int64_t value) {
    int64_t current = *maximum;
    while (current < value && !atomic_compare_exchange_weak(maximum, &current, value)) {
    }
}

static void report_violation(int64_t token, const char *text) {
    if (atomic_exchange(&shared->failed, 1) == 0)
        snprintf(shared->failure, sizeof shared->failure, "token %" PRId64 ": %s", token, text);
}

/* Writes the token into root/data, or only seals. A new token seals before it writes. */
static void request(int64_t token, bool is_seal) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_fence_options options = {sizeof options, 60000, "writer"};
    pawl_grant grant = {sizeof grant, LOCK, token, "file"};
    int64_t before = shared->accepted;
    char content[24];
    snprintf(content, sizeof content, "%" PRId64 ".", token);

    raise_to(&shared->tried, token);
    int code = PAWL_OK;
    if (is_seal || token > before)
        code = pawl_seal_directory("root", &grant, PAWL_SEAL_REPEATABLE, &options, &error);
    if (!code && !is_seal)
        code = pawl_fenced_replace(content, strlen(content), "root/data", &grant, &options, &error);

    if (code == PAWL_OK) {
        if (token < before) report_violation(token, "it was accepted after a higher one");
        raise_to(&shared->accepted, token);
        if (!is_seal) raise_to(&shared->written, token);
    } else if (code != PAWL_ESTALE || token >= shared->tried) {
        report_violation(token, error.message);
    }
    shared->stale += code == PAWL_ESTALE;
}

static void begin_round(bool has_fence) {
    memset(shared, 0, sizeof *shared);
    assert_int_equal(system("rm -rf root shadow out* && mkdir root shadow"), 0);
    if (has_fence) request(FIRST_TOKEN, false);

    powercut_begin("root", "shadow");
    if (injected_fault)
        powercut_disable_flushes(strcmp(injected_fault, "files") == 0
                                     ? POWERCUT_FILES_NOT_FLUSHED
                                     : POWERCUT_DIRECTORIES_NOT_FLUSHED);
}

static int remember_token(const pawl_fence_entry *fence, void *data) {
    *(int64_t *)data = fence->token ? fence->token : -1;
    return 0;
}

/* Returns a description of what the directory has lost, or NULL. */
static const char *find_loss(const char *directory) {
    pawl_store *store;
    int64_t fence = 0, data = 0;
    assert_int_equal(pawl_store_open(directory, 60000, &store, NULL), PAWL_OK);
    assert_int_equal(pawl_store_list(store, LOCK, remember_token, &fence, NULL), PAWL_OK);
    pawl_store_close(store);

    char path[64], end = 0;
    snprintf(path, sizeof path, "%s/data", directory);
    FILE *file = fopen(path, "re");
    bool is_partial = file && (fscanf(file, "%" SCNd64 "%c", &data, &end) != 2 || end != '.');
    if (file) fclose(file);

    if (is_partial) return "the file is partially written";
    if (fence < shared->accepted) return "the fence is damaged, or has lost an accepted token";
    if (data < shared->written) return "an accepted write is lost";
    if (data > fence) return "the file is newer than its fence";

    pawl_grant next = {sizeof next, LOCK, shared->tried + 1, "file"};
    return pawl_seal_directory(directory, &next, PAWL_SEAL_STRICT, NULL, NULL)
               ? "the next holder is refused"
               : NULL;
}

/* The first power cut loses everything that was not flushed, and the others a random part. */
static const char *end_round(void) {
    powercut_end();
    if (shared->failed) fail_msg("%s", shared->failure);

    for (int cut = 0; cut < POWER_CUTS; cut++) {
        char out[16];
        snprintf(out, sizeof out, "out%d", cut);
        assert_true(powercut_restore("root", "shadow", out, cut ? (uint64_t)rand_r(&seed) + 1 : 0));
        const char *loss = find_loss(out);
        if (loss) return loss;
    }
    return find_loss("root");
}

static void expect(const char *loss) {
    if (injected_fault && !loss) fail_msg("the injected fault caused no detectable loss");
    if (!injected_fault && loss) fail_msg("%s", loss);
}

/* Kills a writer before its system call number `step`. Returns false if it has fewer. */
static bool crash_at(int step) {
    int status;
    pid_t pid = fork();
    if (pid == 0) {
        if (ptrace(PTRACE_TRACEME, 0, NULL, NULL) != 0) _exit(1);
        raise(SIGSTOP);
        request(FIRST_TOKEN + 1, false);
        _exit(0);
    }

    /* The writer stops before and after each call. */
    for (int stops = 0; waitpid(pid, &status, 0) == pid && WIFSTOPPED(status); stops++) {
        if (stops == 2 * step + 1)
            kill(pid, SIGKILL);
        else
            ptrace(PTRACE_SYSCALL, pid, NULL, NULL);
    }
    if (WIFEXITED(status)) assert_int_equal(shared->written, FIRST_TOKEN + 1);
    return WIFSIGNALED(status);
}

/* Guarantees: fence-15 */
static void test_a_write_survives_a_crash_at_each_step(void **state) {
    (void)state;
    const char *loss = NULL;
    for (int has_fence = 0; has_fence <= 1 && !loss; has_fence++) {
        int step = injected_fault ? 1000000 : 0; /* a finished write shows a missing flush */
        for (bool has_crashed = true; has_crashed && !loss; step++) {
            begin_round(has_fence);
            has_crashed = crash_at(step);
            loss = end_round();
        }
        print_message("# %s write: %d steps\n", has_fence ? "a later" : "the first", step);
    }
    expect(loss);
}

/* Tokens follow the last write. If they followed the last seal, new seals would refuse every write.
 */
static pid_t start_writer(void) {
    pid_t pid = fork();
    for (unsigned own_seed = (unsigned)getpid(); pid == 0;) {
        request(shared->written + rand_r(&own_seed) % 3 - 1, rand_r(&own_seed) % 8 == 0);
        if (write(step_pipe[1], "", 1) < 0) _exit(1);
    }
    return pid;
}

static void stop_writer(pid_t pid) {
    kill(pid, SIGKILL);
    waitpid(pid, NULL, 0);
}

/* Starts the writers, kills and replaces them one at a time, and finally kills them all. */
static void run_writers(void) {
    pid_t pids[WRITERS];
    bool has_progress = true;
    assert_int_equal(pipe(step_pipe), 0);
    for (int i = 0; i < WRITERS; i++)
        pids[i] = start_writer();

    for (int step = 1; step <= KILLS * STEPS_PER_KILL && has_progress; step++) {
        char byte;
        has_progress = poll(&(struct pollfd){step_pipe[0], POLLIN, 0}, 1, 60000) == 1 &&
                       read(step_pipe[0], &byte, 1) == 1;
        if (step % STEPS_PER_KILL) continue;

        int victim = rand_r(&seed) % WRITERS;
        stop_writer(pids[victim]);
        pids[victim] = start_writer();
    }

    for (int i = 0; i < WRITERS; i++)
        stop_writer(pids[i]);
    close(step_pipe[0]);
    close(step_pipe[1]);
    assert_true(has_progress && shared->stale > 0 && shared->written > FIRST_TOKEN);
}

/* Guarantees: fence-15 */
static void test_concurrent_writes_survive_crashes(void **state) {
    (void)state;
    for (int round = 0; round < (getenv("PAWL_TEST_FULL") ? 20 : 1); round++) {
        begin_round(true);
        run_writers();
        expect(end_round());
    }
}

int main(int argc, char **argv) {
    const char *seed_text = getenv("PAWL_TEST_SEED");
    seed = seed_text ? (unsigned)strtoul(seed_text, NULL, 10) : (unsigned)time(NULL);
    injected_fault = argc > 1 ? argv[1] : NULL;
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED || !mkdtemp(base) || chdir(base) != 0) return 1;
    print_message("# PAWL_TEST_SEED=%u\n", seed);

    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_write_survives_a_crash_at_each_step),
        cmocka_unit_test(test_concurrent_writes_survive_crashes),
    };
    int failed = injected_fault ? _cmocka_run_group_tests(injected_fault, tests, 1, NULL, NULL)
                                : cmocka_run_group_tests(tests, NULL, NULL);
    return system("rm -rf root shadow out*") || rmdir(base) || failed;
}
