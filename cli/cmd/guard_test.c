/* pawl guard test: checks that a guard follows the rules in docs/concepts.md. Each check uses its
 * own records and returns a failure message, or NULL if it passed. */
#include "base/token.h"
#include "cli/cmd/guard_adapter.h"
#include "cli/common/options.h"
#include "os/clock.h"
#include "os/random.h"
#include <inttypes.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#define HIGHEST_TOKEN ((int64_t)TOKEN_MAX)
#define DAY_US ((int64_t)TOKEN_DAY_US)
enum { RACERS = 8 };

struct test {
    struct adapter adapter;
    char prefix[32];   /* makes the resource names unique to this run */
    char failure[700]; /* the message of the last failed check */
    int64_t now;       /* a plausible token, taken from the clock */
    int rounds;
};

typedef const char *check_fn(struct test *test);

__attribute__((format(printf, 2, 3))) static const char *fail(struct test *test, const char *format,
                                                              ...) {
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(test->failure, sizeof test->failure, format, arguments);
    va_end(arguments);
    return test->failure;
}

/* --- Assertions --- */

struct name {
    char text[512];
};

static struct name resource_name(const struct test *test, const char *description) {
    struct name name;
    snprintf(name.text, sizeof name.text, "%s:%s", test->prefix, description);
    return name;
}

/* Each resource has a lock of its own, because a seal may fence every resource of its lock. */
static struct adapter_request make_request(const struct name *name, int64_t token,
                                           const char *data) {
    return (struct adapter_request){
        .resource = name->text,
        .lock = name->text,
        .writer = "worker 1",
        .data = data,
        .length = strlen(data),
        .token = token,
    };
}

static const char *expect(struct test *test, enum adapter_result expected,
                          enum adapter_result actual, const char *description, int64_t token) {
    if (actual == expected) return NULL;
    return fail(test, "%s with token %" PRId64 ": expected '%s', got '%s'%s%s", description, token,
                adapter_result_name(expected), adapter_result_name(actual),
                actual >= FAILED ? ": " : "", actual >= FAILED ? test->adapter.error : "");
}

static const char *expect_put(struct test *test, enum adapter_result expected,
                              const struct name *name, int64_t token, const char *data) {
    struct adapter_request request = make_request(name, token, data);
    return expect(test, expected, adapter_put(&test->adapter, &request), "put", token);
}

static const char *expect_request(struct test *test, enum adapter_result expected,
                                  struct adapter_request request) {
    return expect(test, expected, adapter_put(&test->adapter, &request),
                  request.accept_jump ? "put (accept-jump)" : "put", request.token);
}

static const char *expect_seal(struct test *test, enum adapter_result expected,
                               const struct name *name, int64_t token) {
    struct adapter_request request = make_request(name, token, "");
    return expect(test, expected, adapter_seal(&test->adapter, &request), "seal", token);
}

/* Reads the record and compares its token, lock and data. */
static const char *expect_record(struct test *test, const struct name *name, int64_t token,
                                 const char *data, size_t length) {
    struct adapter_reply reply;
    char digits[24];
    enum adapter_result actual = adapter_get(&test->adapter, name->text, &reply);
    if (actual != ACCEPTED) return expect(test, ACCEPTED, actual, "get of a record", token);

    snprintf(digits, sizeof digits, "%" PRId64, token);
    const char *failure = NULL;
    if (strcmp(reply.token, digits) != 0)
        failure = fail(test, "expected token %s, got %.40s", digits, reply.token);
    else if (strcmp(reply.lock, name->text) != 0)
        failure = fail(test, "expected lock %.80s, got %.80s", name->text, reply.lock);
    else if (reply.length != length || memcmp(reply.data, data, length) != 0)
        failure = fail(test, "expected data '%.40s' (%zu bytes), got '%.40s' (%zu bytes)", data,
                       length, reply.data, reply.length);
    adapter_reply_free(&reply);
    return failure;
}

static const char *expect_text(struct test *test, const struct name *name, int64_t token,
                               const char *data) {
    return expect_record(test, name, token, data, strlen(data));
}

#define TRY(call)                                                                                  \
    do {                                                                                           \
        const char *failure_ = (call);                                                             \
        if (failure_) return failure_;                                                             \
    } while (0)

/* --- Sequential checks --- */

static const char *check_read_back(struct test *test) {
    struct name resource = resource_name(test, "read-back");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "1000"));
    TRY(expect_text(test, &resource, test->now, "1000"));
    struct adapter_reply reply;
    if (adapter_get(&test->adapter, resource.text, &reply) != ACCEPTED)
        return fail(test, "get failed");

    bool writer_matches = strcmp(reply.writer, "worker 1") == 0;
    adapter_reply_free(&reply);
    return writer_matches ? NULL : fail(test, "expected writer 'worker 1'");
}

static const char *check_no_record(struct test *test) {
    struct name resource = resource_name(test, "absent");
    struct adapter_reply reply;
    enum adapter_result actual = adapter_get(&test->adapter, resource.text, &reply);
    if (actual == ACCEPTED) adapter_reply_free(&reply);
    TRY(expect(test, NO_RECORD, actual, "get of a missing record", 0));
    return expect(test, NO_RECORD, adapter_reset(&test->adapter, resource.text, 5, "ana", "test"),
                  "reset of a missing record", 5);
}

static const char *check_same_holder(struct test *test) {
    struct name resource = resource_name(test, "same-holder");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "first"));
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "second"));
    return expect_text(test, &resource, test->now, "second");
}

static const char *check_stale(struct test *test) {
    struct name resource = resource_name(test, "stale");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "1000"));
    TRY(expect_put(test, ACCEPTED, &resource, test->now + 10, "2500"));
    TRY(expect_put(test, STALE, &resource, test->now + 9, "1500"));
    TRY(expect_put(test, STALE, &resource, 1, "1500"));
    TRY(expect_text(test, &resource, test->now + 10, "2500"));
    return expect_put(test, ACCEPTED, &resource, test->now + 10, "2501");
}

static const char *check_last_digit(struct test *test) {
    struct name resource = resource_name(test, "last-digit"), top = resource_name(test, "top");
    TRY(expect_put(test, ACCEPTED, &resource, test->now + 1, "new"));
    TRY(expect_put(test, STALE, &resource, test->now, "old"));
    TRY(expect_text(test, &resource, test->now + 1, "new"));
    struct adapter_request request = make_request(&top, HIGHEST_TOKEN - 1, "a");
    request.accept_jump = true;
    TRY(expect_request(test, ACCEPTED, request));
    TRY(expect_text(test, &top, HIGHEST_TOKEN - 1, "a"));
    TRY(expect_put(test, STALE, &top, HIGHEST_TOKEN - 2, "b"));
    TRY(expect_put(test, ACCEPTED, &top, HIGHEST_TOKEN, "c"));
    TRY(expect_put(test, STALE, &top, HIGHEST_TOKEN - 1, "d"));
    return expect_text(test, &top, HIGHEST_TOKEN, "c");
}

static const char *check_wrong_lock(struct test *test) {
    struct name resource = resource_name(test, "wrong-lock");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "mine"));
    struct adapter_request request = make_request(&resource, test->now + 5, "theirs");
    request.lock = "another-lock";
    TRY(expect_request(test, WRONG_LOCK, request));
    request.token = test->now - 5;
    TRY(expect_request(test, WRONG_LOCK, request));
    TRY(expect(test, WRONG_LOCK, adapter_seal(&test->adapter, &request), "seal", request.token));
    return expect_text(test, &resource, test->now, "mine");
}

static const char *check_damaged(struct test *test) {
    struct name resource = resource_name(test, "damaged");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "1"));
    TRY(expect_put(test, BAD_TOKEN, &resource, test->now + 2 * DAY_US, "2"));
    TRY(expect_put(test, BAD_TOKEN, &resource, HIGHEST_TOKEN, "2"));
    TRY(expect_seal(test, BAD_TOKEN, &resource, test->now + 2 * DAY_US));
    TRY(expect_text(test, &resource, test->now, "1"));
    TRY(expect_put(test, ACCEPTED, &resource, test->now + 1, "3"));
    struct adapter_request request = make_request(&resource, test->now + 2 * DAY_US, "4");
    request.accept_jump = true;
    TRY(expect_request(test, ACCEPTED, request));
    return expect_text(test, &resource, test->now + 2 * DAY_US, "4");
}

static const char *check_no_token(struct test *test) {
    struct name resource = resource_name(test, "no-token"),
                fresh = resource_name(test, "no-token-fresh");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "1"));
    TRY(expect_put(test, NO_TOKEN, &resource, 0, "2"));
    TRY(expect_put(test, NO_TOKEN, &fresh, 0, "2"));
    return expect_text(test, &resource, test->now, "1");
}

static const char *check_seal(struct test *test) {
    struct name resource = resource_name(test, "seal"), fresh = resource_name(test, "seal-fresh");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "old"));
    TRY(expect_seal(test, ACCEPTED, &resource, test->now + 1));
    TRY(expect_text(test, &resource, test->now + 1, "old"));
    TRY(expect_put(test, STALE, &resource, test->now, "zombie"));
    TRY(expect_put(test, ACCEPTED, &resource, test->now + 1, "new"));
    TRY(expect_seal(test, ACCEPTED, &resource, test->now + 1));
    TRY(expect_seal(test, STALE, &resource, test->now));
    TRY(expect_text(test, &resource, test->now + 1, "new"));
    TRY(expect_seal(test, ACCEPTED, &fresh, test->now));
    return expect_put(test, STALE, &fresh, test->now - 1, "zombie");
}

static const char *check_reset(struct test *test) {
    struct name resource = resource_name(test, "reset");
    static const char reason[] = "the counter was lost with its disk";
    char from[24];
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "kept"));
    TRY(expect(test, ACCEPTED, adapter_reset(&test->adapter, resource.text, 50, "ana", reason),
               "reset", 50));
    TRY(expect_text(test, &resource, 50, "kept"));
    TRY(expect_put(test, STALE, &resource, 49, "zombie"));
    struct adapter_request request = make_request(&resource, 60, "theirs");
    request.lock = "another-lock";
    TRY(expect_request(test, WRONG_LOCK, request));
    TRY(expect_put(test, ACCEPTED, &resource, 50, "new"));
    struct adapter_reply reply;
    TRY(expect(test, ACCEPTED, adapter_audit(&test->adapter, resource.text, &reply), "audit", 50));
    snprintf(from, sizeof from, "%" PRId64, test->now);
    bool listed = reply.data && strstr(reply.data, from) && strstr(reply.data, "50") &&
                  strstr(reply.data, "ana") && strstr(reply.data, reason);
    if (!listed)
        fail(test,
             "audit must list the reset from %s to 50 by ana with its reason, but printed '%.200s'",
             from, reply.data ? reply.data : "");
    adapter_reply_free(&reply);
    return listed ? NULL : test->failure;
}

static const char *check_names(struct test *test) {
    static const char *const names[] = {"a/b", "a%2Fb",    "a",  "A", "../../a",
                                        "a b", "\xC3\xA9", "a.", "'a"};
    int n = sizeof names / sizeof *names;
    for (int i = 0; i < n; i++) {
        struct name resource = resource_name(test, names[i]);
        TRY(expect_put(test, ACCEPTED, &resource, test->now + i, names[i]));
    }

    for (int i = 0; i < n; i++) {
        struct name resource = resource_name(test, names[i]);
        TRY(expect_text(test, &resource, test->now + i, names[i]));
    }
    return NULL;
}

static const char *check_data(struct test *test) {
    struct name resource = resource_name(test, "data");
    static char large[300000];
    for (size_t i = 0; i < sizeof large; i++)
        large[i] = (char)(i * 31 + i / 251);
    struct adapter_request request = make_request(&resource, test->now, "");
    TRY(expect_request(test, ACCEPTED, request));
    TRY(expect_record(test, &resource, test->now, "", 0));
    request.data = large;
    request.length = sizeof large;
    TRY(expect_request(test, ACCEPTED, request));
    return expect_record(test, &resource, test->now, large, sizeof large);
}

/* --- Concurrent checks --- */

struct race {
    _Atomic int64_t accepted; /* the highest token accepted so far */
    _Atomic int token_decreased;
    enum adapter_result results[RACERS];
    char error[512];
};

static void run_racer(struct test *test, struct race *race, const struct name *resource,
                      int64_t token, int start, int i) {
    char data[24], go;
    snprintf(data, sizeof data, "%" PRId64, token);

    /* The read returns when the parent closes the pipe, so all writers start together. */
    if (read(start, &go, 1) < 0) _exit(1);
    struct adapter_request request = make_request(resource, token, data);
    int64_t before = atomic_load(&race->accepted);
    race->results[i] = adapter_put(&test->adapter, &request);
    if (race->results[i] >= FAILED) memcpy(race->error, test->adapter.error, sizeof race->error);
    if (race->results[i] == ACCEPTED) {
        if (token < before) atomic_store(&race->token_decreased, 1);
        int64_t highest = before;
        while (highest < token && !atomic_compare_exchange_weak(&race->accepted, &highest, token)) {
        }
    }

    _exit(0);
}

/* Starts concurrent writers that each put once, with tokens in random order. */
static const char *race_round(struct test *test, struct race *race, const struct name *resource,
                              int64_t base) {
    pid_t pids[RACERS];
    int start[2], order[RACERS];
    *race = (struct race){0};
    for (int i = 0; i < RACERS; i++)
        order[i] = i;
    for (int i = RACERS - 1; i > 0; i--) {
        int j = (int)random_between(0, i), other = order[i];
        order[i] = order[j];
        order[j] = other;
    }

    if (pipe(start) < 0) return fail(test, "cannot create a pipe");

    for (int i = 0; i < RACERS; i++) {
        pids[i] = fork();
        if (pids[i] < 0) race->results[i] = FAILED;
        if (pids[i] != 0) continue;
        close(start[1]);
        run_racer(test, race, resource, base + order[i], start[0], i);
    }

    close(start[0]);
    close(start[1]);
    for (int i = 0; i < RACERS; i++)
        if (pids[i] > 0) waitpid(pids[i], NULL, 0);
    for (int i = 0; i < RACERS; i++) {
        if (race->results[i] == UNREACHABLE) {
            memcpy(test->adapter.error, race->error, sizeof race->error);
            test->adapter.unreachable = true;
        }
        if (race->results[i] != ACCEPTED && race->results[i] != STALE)
            return fail(test, "put returned '%s' %s", adapter_result_name(race->results[i]),
                        race->error);
        if (order[i] == RACERS - 1)
            TRY(expect(test, ACCEPTED, race->results[i], "the newest holder's put",
                       base + RACERS - 1));
    }

    if (race->token_decreased)
        return fail(test, "a token was accepted after a higher one had been accepted");

    char data[24];
    snprintf(data, sizeof data, "%" PRId64, base + RACERS - 1);
    return expect_text(test, resource, base + RACERS - 1, data);
}

static const char *check_race(struct test *test) {
    struct name resource = resource_name(test, "race");
    struct race *race =
        mmap(NULL, sizeof *race, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (race == MAP_FAILED) return fail(test, "out of memory");

    const char *failure = NULL;
    for (int i = 0; i < test->rounds && !failure; i++) {
        failure = race_round(test, race, &resource, test->now + (int64_t)i * RACERS);
        if (!failure) continue;
        char text[512];
        snprintf(text, sizeof text, "%s", failure);
        failure = fail(test, "round %d with %d writers: %s", i + 1, RACERS, text);
    }

    munmap(race, sizeof *race);
    return failure;
}

/* Puts twice with the old token. The data never changes, so a guard that detects conflicts by a
 * hash of the data (an S3 ETag) sees none. The number of puts is bounded, so the seal can finish.
 */
static enum adapter_result put_as_old_holder(struct test *test, const struct name *resource,
                                             int64_t token) {
    struct adapter_request request = make_request(resource, token, "same");
    enum adapter_result result = adapter_put(&test->adapter, &request);
    return result == ACCEPTED ? adapter_put(&test->adapter, &request) : result;
}

/* Seals with the next token while RACERS processes put with the old one. */
static const char *seal_race_round(struct test *test, const struct name *resource,
                                   int64_t old_token) {
    pid_t writers[RACERS];
    for (int i = 0; i < RACERS; i++) {
        writers[i] = fork();
        if (writers[i] == 0) _exit((int)put_as_old_holder(test, resource, old_token));
    }

    /* In every other round, one put delays the seal until the writers are all active. */
    const char *failure =
        old_token % 2 ? expect_put(test, ACCEPTED, resource, old_token, "same") : NULL;
    if (!failure) failure = expect_seal(test, ACCEPTED, resource, old_token + 1);

    for (int i = 0; i < RACERS; i++) {
        int status;
        bool exited = writers[i] > 0 && waitpid(writers[i], &status, 0) > 0 && WIFEXITED(status);
        enum adapter_result result = exited ? (enum adapter_result)WEXITSTATUS(status) : FAILED;
        if (failure || result == ACCEPTED || result == STALE) continue;

        failure = fail(test, "a concurrent put returned '%s'", adapter_result_name(result));
        test->adapter.unreachable = result == UNREACHABLE;
        snprintf(test->adapter.error, sizeof test->adapter.error, "%.200s", failure);
    }
    return failure ? failure : expect_text(test, resource, old_token + 1, "same");
}

static const char *check_seal_race(struct test *test) {
    struct name resource = resource_name(test, "seal-race");
    TRY(expect_put(test, ACCEPTED, &resource, test->now, "same"));
    for (int i = 0; i < test->rounds; i++)
        TRY(seal_race_round(test, &resource, test->now + i));
    return NULL;
}

/* --- Rules that only built-in guards support --- */

static const char *check_gt(struct test *test) {
    struct name resource = resource_name(test, "gt");
    struct adapter_request request = make_request(&resource, test->now, "1");
    request.rule = PAWL_RULE_GT;
    TRY(expect_request(test, ACCEPTED, request));
    TRY(expect_put(test, STALE, &resource, test->now, "2"));
    TRY(expect_seal(test, ACCEPTED, &resource, test->now + 1));
    TRY(expect_put(test, ACCEPTED, &resource, test->now + 1, "3"));
    TRY(expect_put(test, STALE, &resource, test->now + 1, "4"));
    return expect_text(test, &resource, test->now + 1, "3");
}

static const char *check_seq(struct test *test) {
    struct name resource = resource_name(test, "seq");
    struct adapter_request request = make_request(&resource, test->now, "1");
    request.rule = PAWL_RULE_SEQ;
    request.seq = 1;
    TRY(expect_request(test, ACCEPTED, request));
    TRY(expect_request(test, STALE, request));
    request.seq = 2;
    TRY(expect_request(test, ACCEPTED, request));
    request.token = test->now - 1;
    request.seq = 3;
    TRY(expect_request(test, STALE, request));
    request.token = test->now + 1;
    request.seq = 1;
    return expect_request(test, ACCEPTED, request);
}

/* --- Command --- */

static const struct {
    const char *description;
    check_fn *run;
    bool url_only;
} checks[] = {
    {"get returns the data, token, lock and writer of the last put", check_read_back, false},
    {"a missing record is reported as missing", check_no_record, false},
    {"the same holder may write again", check_same_holder, false},
    {"a lower token is stale and changes nothing", check_stale, false},
    {"tokens keep their last digit, up to 2^53-1", check_last_digit, false},
    {"a token for another lock is rejected, whether higher or lower", check_wrong_lock, false},
    {"a token far in the future is rejected without accept-jump", check_damaged, false},
    {"a write without a token is rejected", check_no_token, false},
    {"a seal stops the old holder before the new one writes", check_seal, false},
    {"a reset keeps data and lock, and is listed with its reason", check_reset, false},
    {"similar resource names do not collide", check_names, false},
    {"empty, binary and large data is preserved", check_data, false},
    {"the highest token wins among concurrent writers", check_race, false},
    {"a concurrent put of the old holder cannot undo a seal", check_seal_race, false},
    {"rule gt allows one write per grant", check_gt, true},
    {"rule seq rejects a repeated request", check_seq, true},
};

static int run_checks(struct test *test) {
    unsigned char bytes[6];
    char hex[13];
    int ran = 0, failed = 0;
    random_bytes(bytes, sizeof bytes);
    hex_encode(bytes, sizeof bytes, hex);
    snprintf(test->prefix, sizeof test->prefix, "pawl-test-%s", hex);
    test->now = clock_wall_us();
    for (size_t i = 0; i < sizeof checks / sizeof *checks; i++) {
        if (checks[i].url_only && test->adapter.program) continue;
        const char *failure = checks[i].run(test);
        if (test->adapter.unreachable)
            return log_error(EXIT_UNREACHABLE, NULL,
                             "guard test: %s. Not tested: '%s' and all later checks",
                             test->adapter.error, checks[i].description);
        ran++;
        if (failure) failed++;
        printf("%s  %s\n", failure ? "FAIL" : "ok  ", checks[i].description);
        if (failure) {
            fputs("      ", stdout);
            print_escaped(stdout, failure);
            putchar('\n');
        }
        fflush(stdout);
    }

    if (failed)
        printf("%d of %d checks failed: this guard does not protect its resources\n", failed, ran);
    else
        printf("all %d checks passed\n", ran);
    return failed ? 1 : 0;
}

int cmd_guard_test(int argc, char **argv) {
    bool exec = false;
    int64_t rounds = 30;
    const struct option_spec options[] = {
        {"exec", OPT_ON, &exec}, {"rounds", OPT_NUMBER, &rounds, 1, 100000}, {0}};
    const struct subcommand subcommand = {
        .name = "guard test",
        .usage = "pawl guard test URL\n"
                 "pawl guard test --exec PROGRAM [ARG...]\n\n"
                 "Checks that a guard works correctly. It writes records named pawl-test-...,\n"
                 "and removes them only from dir: guards, so use a scratch database.\n"
                 "\n"
                 "With --exec it tests your own guard. PROGRAM is run once per request:\n"
                 "\n"
                 "  PROGRAM put RESOURCE LOCK TOKEN BY [accept-jump] < DATA\n"
                 "  PROGRAM seal RESOURCE LOCK TOKEN BY\n"
                 "  PROGRAM get RESOURCE     prints lines for token, lock, writer, then the data\n"
                 "  PROGRAM reset RESOURCE TO BY WHY\n"
                 "  PROGRAM audit RESOURCE   prints FROM TO BY WHY for each reset\n"
                 "\n"
                 "PROGRAM exits with 0 (done), 1 (no such record) or 121 (stale). It can also\n"
                 "print wrong-lock, damaged or no-token and exit with 119. TOKEN may be empty.\n"
                 "\n"
                 "  --rounds N   number of rounds with eight concurrent writers (default: 30)\n"
                 "\n"
                 "Exit: 0 passed; 1 a check failed; 120 unreachable or denied; 125 other error.\n",
        .options = options,
        .min_operands = 1,
        .max_operands = -1,
        .operands = "URL",
    };
    struct common_options common = COMMON_INIT;
    int n;
    int code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code != PARSE_CONTINUE) return code;
    if (!exec && n > 1)
        return log_error(EXIT_FAILED, NULL,
                         "guard test: extra operand '%s'; to test a program, put --exec before it",
                         argv[2]);

    struct test test = {.rounds = (int)rounds,
                        .adapter = {.program = exec ? argv + 1 : NULL, .url = argv[1]}};
    struct scratch scratch = {0};
    signal(SIGPIPE, SIG_IGN);
    pawl_guard *guard = NULL;

    /* Open the guard once, so that an invalid URL is not reported as a failed check. */
    if (!exec && (code = open_guard(argv[1], NULL, &guard))) return code;

    pawl_guard_close(guard);
    struct config config = CONFIG_INIT;
    code = exec ? 0 : resolve_guard_url(argv[1], &config, &test.adapter.url);
    if (!exec && !code) code = scratch_create(test.adapter.url, &scratch);
    if (scratch.url) test.adapter.url = scratch.url;
    if (!code) code = run_checks(&test);
    scratch_remove(&scratch);
    config_free(&config);
    return code;
}
