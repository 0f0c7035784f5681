/* Tests that accepted writes survive crashes. Fifty writers use random tokens and are killed at
 * random. File stores then suffer a simulated power cut. Servers are killed and restarted during
 * the writes. Writers record their progress in shared memory, so that it outlives them.
 *
 * Usage:
 *   guard_crash STORE             No accepted write may be lost.
 *   guard_crash STORE files|dirs  Disables these flushes. The test must detect a loss.
 *   guard_crash redis unsaved     Disables persistence. The test must detect a loss.
 *
 * PAWL_TEST_FULL=1 runs 20 rounds. */
#include "lab/harness/server.h"
#include "pawl_private.h"
#include "tests/c/lib/powercut.h"
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <cmocka.h>

enum { WRITERS = 50, KILLS = 40, STEPS = 600 /* operations per round */ };
#define BASE INT64_C(1596043852000000)

static const char *store = "dir";
static const char *injected_fault;
static struct server server;
static char service_url[192]; /* Empty for file stores. */

static bool is_service(void) {
    return *service_url;
}

struct shared {
    _Atomic int64_t tried;    /* The highest token sent. */
    _Atomic int64_t accepted; /* The highest token accepted by a put or a seal. */
    _Atomic int64_t written;  /* The highest token accepted by a put. */
    _Atomic long steps;
    _Atomic long stale;
    _Atomic int failed;
    char failure[800];
};

static struct shared *shared;
static int step_pipe[2]; /* Writers send one byte for each completed operation. */

static void raise_to(_Atomic int64_t *maximum, int64_t value) {
    int64_t current = atomic_load(maximum);
    while (current < value && !atomic_compare_exchange_weak(maximum, &current, value)) {
    }
}

static void report_violation(const char *format, int64_t first, int64_t second, const char *text) {
    if (atomic_exchange(&shared->failed, 1) == 0)
        snprintf(shared->failure, sizeof shared->failure, format, (long)first, (long)second, text);
}

static void guard_url(char *ret, size_t size, const char *directory) {
    if (is_service())
        snprintf(ret, size, "%s", service_url);
    else
        snprintf(ret, size, "dir:%s", directory);
}

static bool service_is_up(void *unused) {
    (void)unused;
    int fd = server_connect(server.port);
    if (fd >= 0) close(fd);
    return fd >= 0;
}

static void write_once(pawl_guard *guard, unsigned *seed, pid_t self) {
    char data[128];
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard_write request = PAWL_GUARD_WRITE_INIT;
    int64_t before = atomic_load(&shared->accepted);
    int64_t highest = before > BASE ? before : BASE;

    request.resource = "acct/../1";
    request.lock = "acct";
    request.token = highest + rand_r(seed) % 41 - 20;
    bool seal = rand_r(seed) % 8 == 0;
    int length = snprintf(data, sizeof data, "token %ld, writer %d, %0*d", (long)request.token,
                          (int)self, rand_r(seed) % 60 + 1, 0);

    raise_to(&shared->tried, request.token);
    int code = seal ? pawl_guard_seal(guard, &request, &error)
                    : pawl_guard_put(guard, &request, data, (size_t)length, &error);
    int64_t tried = atomic_load(&shared->tried);

    /* The server was killed, so the outcome is unknown. */
    if (code == PAWL_EUNREACHABLE && is_service()) {
        poll_until(service_is_up, NULL, 20000);
        return;
    }

    if (code == PAWL_OK) {
        if (request.token < before)
            report_violation("token %ld was accepted after token %ld%s", request.token, before, "");
        raise_to(&shared->accepted, request.token);
        if (!seal) raise_to(&shared->written, request.token);
    } else if (code == PAWL_GSTALE) {
        atomic_fetch_add(&shared->stale, 1);
        if (request.token >= tried)
            report_violation("%ld was stale, but none higher than %ld was tried%s", request.token,
                             tried, "");
    } else
        report_violation("token %ld: code %ld: %s", request.token, code, error.message);
    atomic_fetch_add(&shared->steps, 1);
    if (write(step_pipe[1], "", 1) < 0) _exit(1);
}

/* SIGKILL would leave PostgreSQL's child processes running. SIGQUIT stops all of them without a
 * checkpoint. */
static void kill_service(void) {
    server_kill(&server, strcmp(store, "postgresql") == 0 ? SIGQUIT : SIGKILL);
}

static pid_t start_writer(const char *url) {
    pid_t pid = fork();
    if (pid) return pid;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    pawl_guard *guard;
    options.wait_ms = 60000;
    if (pawl_guard_open(url, &options, &guard, NULL)) _exit(1);
    for (unsigned seed = (unsigned)getpid();;)
        write_once(guard, &seed, getpid());
}

static void wait_steps(long n) {
    char bytes[64];
    while (n > 0 && !atomic_load(&shared->failed)) {
        struct pollfd pollfd = {.fd = step_pipe[0], .events = POLLIN};
        if (poll(&pollfd, 1, 60000) != 1) fail_msg("the writers made no progress for a minute");
        ssize_t got = read(step_pipe[0], bytes, n < 64 ? (size_t)n : 64);
        if (got > 0) n -= got;
    }
}

/* Starts the writers, kills and replaces them one at a time, and finally kills them all. */
static void run_writers(const char *url, unsigned *seed) {
    pid_t pids[WRITERS];
    assert_int_equal(pipe2(step_pipe, O_CLOEXEC), 0);
    for (int i = 0; i < WRITERS; i++)
        pids[i] = start_writer(url);
    for (int kills = 1;
         kills <= (is_service() ? KILLS / 2 : KILLS) && !atomic_load(&shared->failed); kills++) {
        wait_steps(STEPS / KILLS);
        if (is_service() && kills % (getenv("PAWL_TEST_FULL") ? 8 : 12) == 0) {
            kill_service();
            server_restart(&server);
        }
        int target = rand_r(seed) % WRITERS;
        kill(pids[target], SIGKILL);
        waitpid(pids[target], NULL, 0);
        pids[target] = start_writer(url);
    }

    if (is_service()) kill_service(); /* The writers are still active here. */
    for (int i = 0; i < WRITERS; i++)
        kill(pids[i], SIGKILL);
    for (int i = 0; i < WRITERS; i++)
        waitpid(pids[i], NULL, 0);
    close(step_pipe[0]);
    close(step_pipe[1]);
}

/* Returns NULL if the stored record reflects every accepted write and the guard still works.
 * Otherwise returns a description of the failure. */
static const char *check_record(const char *directory) {
    static char failure[1024];
    char url[256];
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard *guard;
    pawl_guard_record *record = NULL;

    guard_url(url, sizeof url, directory);
    assert_int_equal(pawl_guard_open(url, NULL, &guard, &error), PAWL_OK);
    int64_t accepted = atomic_load(&shared->accepted);
    int64_t written = atomic_load(&shared->written);
    int64_t data_token = 0;
    int code = pawl_guard_get(guard, "acct/../1", &record, &error);
    *failure = 0;
    if (code)
        snprintf(failure, sizeof failure, "%s", error.message);
    else if (record->written && sscanf(record->data, "token %ld,", (long *)&data_token) != 1)
        snprintf(failure, sizeof failure, "the data is partially written");
    else if (record->token < accepted || record->token > atomic_load(&shared->tried) ||
             data_token < written || data_token > record->token)
        snprintf(failure, sizeof failure,
                 "the record has token %ld and data from token %ld; accepted %ld, written %ld",
                 (long)record->token, (long)data_token, (long)accepted, (long)written);
    else {
        pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
        write.resource = "acct/../1";
        write.lock = "acct";
        write.token = record->token - 1;
        if (pawl_guard_put(guard, &write, "x", 1, NULL) != PAWL_GSTALE)
            snprintf(failure, sizeof failure, "a stale write was accepted");

        /* On PostgreSQL an interrupted seal can raise the lock's fence above the record. */
        bool has_fence = strcmp(store, "postgresql") == 0;
        write.token = (has_fence ? atomic_load(&shared->tried) : record->token) + 1;
        if (pawl_guard_put(guard, &write, "x", 1, &error))
            snprintf(failure, sizeof failure, "cannot write with a higher token: %s",
                     error.message);
    }

    pawl_guard_free(record);
    pawl_guard_close(guard);
    return *failure ? failure : NULL;
}

static void remove_tree(const char *path) {
    char command[300];
    snprintf(command, sizeof command, "rm -rf '%s'", path);
    if (system(command) != 0) fail_msg("cannot remove %s", path);
}

static void first_write(const char *url) {
    pawl_guard *guard;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = "acct/../1";
    write.lock = "acct";
    write.token = BASE - 1000;
    assert_int_equal(pawl_guard_open(url, NULL, &guard, NULL), PAWL_OK);
    assert_int_equal(pawl_guard_put(guard, &write, "token 1,", 8, NULL), PAWL_OK);
    pawl_guard_close(guard);
}

/* Runs one round on a file store. Returns a description of the loss, or NULL if there was none. */
static const char *round_with_files(unsigned *seed) {
    char base[] = "/tmp/pawl-crash-XXXXXX";
    char root[64];
    char shadow[64];
    char out[64];
    char url[256];
    static char failure[1200];

    memset(shared, 0, sizeof *shared);
    assert_non_null(mkdtemp(base));
    snprintf(root, sizeof root, "%s/root", base);
    snprintf(shadow, sizeof shadow, "%s/shadow", base);
    mkdir(root, 0777);
    mkdir(shadow, 0777);
    guard_url(url, sizeof url, root);
    first_write(url);

    powercut_begin(root, shadow);
    if (injected_fault)
        powercut_disable_flushes(strcmp(injected_fault, "files") == 0
                                     ? POWERCUT_FILES_NOT_FLUSHED
                                     : POWERCUT_DIRECTORIES_NOT_FLUSHED);
    run_writers(url, seed);
    powercut_end();

    *failure = 0;
    if (atomic_load(&shared->failed)) fail_msg("while running: %s", shared->failure);

    for (uint64_t cut = 0; cut < 6 && !*failure; cut++) {
        snprintf(out, sizeof out, "%s/out%d", base, (int)cut);
        uint64_t mix = cut ? (uint64_t)rand_r(seed) * 2654435761u + 1 : 0;
        if (!powercut_restore(root, shadow, out, mix))
            fail_msg("cannot build the tree after the power cut");
        const char *lost = check_record(out);
        if (lost) snprintf(failure, sizeof failure, "after power cut %d: %s", (int)cut, lost);
    }

    const char *lost = *failure ? NULL : check_record(root);
    if (lost) snprintf(failure, sizeof failure, "without a power cut: %s", lost);

    print_message("# %ld steps, %ld stale, highest accepted BASE+%ld: %s\n",
                  atomic_load(&shared->steps), atomic_load(&shared->stale),
                  (long)(atomic_load(&shared->accepted) - BASE),
                  *failure ? failure : "nothing lost");
    if (atomic_load(&shared->stale) == 0 || atomic_load(&shared->accepted) == 0)
        fail_msg("the round did not have both accepted and stale writes");
    remove_tree(base);
    return *failure ? failure : NULL;
}

static void start_service(void) {
    static const char *const saved[] = {"--appendonly", "yes", "--appendfsync", "always", NULL};
    if (strcmp(store, "redis") == 0) server_start_redis(&server, injected_fault ? NULL : saved);
    if (strcmp(store, "mysql") == 0) server_start_mysql(&server, NULL);
    if (strcmp(store, "etcd") == 0) server_start_etcd(&server, NULL);

    /* The guard must be durable even if the server commits asynchronously by default. */
    if (strcmp(store, "postgresql") == 0)
        server_start_postgres(&server, "synchronous_commit = off\nwal_writer_delay = 10s\n");
    snprintf(service_url, sizeof service_url, "%s", server.url);

    pawl_guard *guard;
    assert_int_equal(pawl_guard_open(service_url, NULL, &guard, NULL), PAWL_OK);
    assert_int_equal(pawl_guard_install(guard, NULL), PAWL_OK);
    pawl_guard_close(guard);
}

/* Runs one round on a server. Returns a description of the loss, or NULL if there was none. */
static const char *round_with_service(unsigned *seed) {
    memset(shared, 0, sizeof *shared);
    start_service();
    first_write(service_url);
    run_writers(service_url, seed);
    server_restart(&server);

    const char *lost = atomic_load(&shared->failed) ? shared->failure : check_record("");
    print_message("# %ld steps, %ld stale, highest accepted BASE+%ld: %s\n",
                  atomic_load(&shared->steps), atomic_load(&shared->stale),
                  (long)(atomic_load(&shared->accepted) - BASE), lost ? lost : "nothing lost");
    server_stop(&server);
    if (!injected_fault &&
        (atomic_load(&shared->stale) == 0 || atomic_load(&shared->accepted) == 0))
        fail_msg("the round did not have both accepted and stale writes");
    return lost;
}

/* Guarantees: guard-4 */
static void test_accepted_writes_survive_crashes(void **data) {
    (void)data;
    const char *seed_text = getenv("PAWL_TEST_SEED");
    unsigned seed = seed_text ? (unsigned)strtoul(seed_text, NULL, 10) : (unsigned)time(NULL);
    int rounds = injected_fault ? 4 : 2;
    const char *lost = NULL;

    print_message("# PAWL_TEST_SEED=%u\n", seed);
    bool file = strcmp(store, "dir") == 0;
    if (!file) rounds = 1;
    if (getenv("PAWL_TEST_FULL")) rounds = 20;

    for (int i = 0; i < rounds && !lost; i++)
        lost = file ? round_with_files(&seed) : round_with_service(&seed);
    if (injected_fault && !lost)
        fail_msg("the injected fault '%s' caused no detectable loss", injected_fault);
    if (!injected_fault && lost) fail_msg("%s", lost);
}

int main(int argc, char **argv) {
    if (argc > 1) store = argv[1];
    if (argc > 2) injected_fault = argv[2];

    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED) return 1;
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_accepted_writes_survive_crashes)};
    return cmocka_run_group_tests_name(injected_fault ? injected_fault : store, tests, NULL, NULL);
}
