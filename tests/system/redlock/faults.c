/* faults.c: instances that are down, hung, empty, too few or of the wrong kind, and what is said
 * about it. */
#include "os/clock.h"
#include "tests/lib/active_clock.h"
#include "tests/lib/timing.h"
#include "tests/system/redlock/cluster.h"
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

static void must_refuse(int code, const char *part, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
static void must_refuse(int code, const char *part, const char *format, ...) {
    char text[400];
    pawl_client *client = NULL;
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    error = (pawl_error)PAWL_ERROR_INIT;
    int got = pawl_open(text, NULL, &client, &error);
    if (!got) got = pawl_connect(client, 5000, &error);
    pawl_close(client);
    if (got != code) fail_msg("%s: %d %s", text, got, error.message);
    result(part);
}

static void test_refused_setups(void **state) {
    (void)state;
    int a = three[0].port, b = three[1].port, c = three[2].port;
    must_refuse(PAWL_EUNSAFE, "three independent", "redlock://127.0.0.1:%d,127.0.0.1:%d", a, b);
    must_refuse(PAWL_EUNSAFE, "even number",
                "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:1", a, b, c);
    must_refuse(PAWL_EUNSAFE, "more than half",
                "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?quorum=1", a, b, c);
    must_refuse(PAWL_EUNSAFE, "named twice", "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", a,
                b, a);
    must_refuse(PAWL_EUNSAFE, "same Redis instance",
                "redlock://127.0.0.1:%d,127.0.0.1:%d,localhost:%d?timeout=4000", a, b, a);
    must_refuse(PAWL_EINVALID, "timeout",
                "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?timeout=0", a, b, c);
    must_refuse(PAWL_EINVALID, "expected redlock://HOST,HOST,HOST",
                "redlock:redlock://127.0.0.1:%d", a);
    must_refuse(PAWL_EINVALID, "nonsense",
                "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?nonsense=1", a, b, c);
    must_refuse(PAWL_OK, "",
                "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:1?quorum=3", a, b, c);
    free(server_redis(c, "REPLICAOF 127.0.0.1 %d", a));
    must_refuse(PAWL_EUNSAFE, "is a replica",
                "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?timeout=4000", a, b, c);
}

/* B59, and B11: no quorum is not "busy", and busy is not "no quorum". */
static void test_quorum_down(void **state) {
    (void)state;
    pawl_client *a = patient_client(60000, NULL, NULL), *b = patient_client(60000, NULL, NULL);
    pawl_lock *lock = must_acquire(a, "busy"), *other = NULL;
    assert_int_equal(take(b, "busy", 1500, &other), PAWL_ETIMEOUT);
    result("busy, held by");
    server_kill(&three[2], SIGKILL);
    /* a minority down: still busy */
    assert_int_equal(take(b, "busy", 1500, &other), PAWL_ETIMEOUT);
    result("busy, held by");
    must_release(lock);
    must_release(must_acquire(b, "busy"));
    server_kill(&three[1], SIGKILL);
    for (int64_t wait_ms = 0; wait_ms <= 1500; wait_ms += 1500) {
        pawl_client *fresh = client_new();
        int64_t start = active_clock_ns();
        assert_int_equal(take(wait_ms ? b : fresh, "busy", wait_ms, &other), PAWL_EUNREACHABLE);
        assert_elapsed_ms(active_elapsed_ms(start), 0, 5000 + wait_ms);
        result("no quorum: 1 of 3");
        char node[32];
        for (int i = 1; i < N; i++) {
            snprintf(node, sizeof node, "127.0.0.1:%d", proxy_port(ways[i]));
            result(node);
        }
        pawl_close(fresh);
    }
    server_restart(&three[1]);
    server_restart(&three[2]); /* both empty: two of three have forgotten */
    assert_int_equal(take(b, "busy", 0, &other), PAWL_EUNSAFE);
    result("is empty and does not vote");
    result("pawl init --floor");
    pawl_close(a);
    pawl_close(b);
}

static void test_no_quorum_gives_a_reason_for_each_instance(void **state) {
    (void)state;
    char text[128];
    pawl_lock *lock;
    server_kill(&three[1], SIGSTOP);
    snprintf(text, sizeof text, "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:1", three[0].port,
             three[1].port);
    pawl_client *client = client_of(text, 10000, NULL, NULL);

    assert_int_equal(take(client, "n", 1500, &lock), PAWL_EUNREACHABLE);
    snprintf(text, sizeof text, "127.0.0.1:%d: does not answer", three[1].port);
    result(text);
    result("127.0.0.1:1: ");
    result("refused");
    pawl_close(client);
}

/* An instance that gave numbers without the others is ahead of them. The next lock can count on it
 * all the same: another one may fail then. */
static void test_who_is_ahead_counts(void **state) {
    (void)state;
    char will_wait[300];
    pawl_lock *held, *lock = NULL;
    pawl_client *a = client_new();
    must_release(must_acquire(a, "ahead"));
    for (int i = 0; i < 2; i++)
        proxy_cut(ways[i], true);
    for (int i = 0; i < 3; i++)
        assert_int_equal(take(a, "ahead", 0, &lock), PAWL_EUNREACHABLE);
    for (int i = 0; i < 2; i++)
        proxy_cut(ways[i], false);
    proxy_delay(ways[2], PROXY_TO_CLIENT, 30); /* the others answer first */
    snprintf(will_wait, sizeof will_wait, "%s?timeout=1000", url);
    pawl_client *b = client_of(will_wait, 60000, NULL, NULL);
    held = must_acquire(b, "ahead");
    proxy_cut(ways[0], true);
    if (pawl_verify(held, 5000, &error)) fail_msg("%s", error.message);
    must_release(held);
    int64_t start = clock_now_ns();
    while (server_redis_int(three[2].port, "EXISTS pawl:ahead")) {
        assert_elapsed_ms(ms_since(start), 0, 3000); /* released, not expired */
        poll(NULL, 0, 10);
    }
    pawl_close(b);
    pawl_close(a);
}

/* B58: what a lost vote got is given back everywhere, also where the answer came too late. */
static void test_nothing_is_left_behind(void **state) {
    (void)state;
    pawl_client *a = client_of(url, 600000, NULL, NULL); /* expiry cannot do the cleanup */
    pawl_lock *lock = NULL;
    must_release(must_acquire(a, "left"));
    for (int i = 1; i < N; i++)
        free(server_redis(three[i].port, "SET pawl:left foreign"));
    proxy_delay(ways[0], PROXY_TO_CLIENT, 3000);
    for (int held = 2; held >= 1; held--) { /* by somebody else at so many */
        assert_int_equal(take(a, "left", 0, &lock), PAWL_EBUSY);
        int64_t end = clock_after_ms(clock_now_ns(), 30000), start = active_clock_ns();
        int64_t there = 1;
        while (there && clock_now_ns() < end) {
            there = 0;
            for (int i = 0; i < N - held; i++)
                there += server_redis_int(three[i].port, "EXISTS pawl:left");
        }
        assert_int_equal(there, 0);
        assert_elapsed_ms(active_elapsed_ms(start), 0, 1000);
        for (int i = N - held; i < N; i++)
            assert_int_equal(server_redis_int(three[i].port, "EXISTS pawl:left"), 1);
        free(server_redis(three[1].port, "DEL pawl:left"));
    }
    pawl_close(a);
}

/* One of the instances is slower than the time limit of one, which all of them must keep up with at
 * a first start. */
static void test_a_slow_first_start(void **state) {
    (void)state;
    pawl_client *a = client_new();
    proxy_delay(ways[1], PROXY_TO_CLIENT, 200);
    must_release(must_acquire(a, "first"));
    proxy_delay(ways[1], PROXY_TO_CLIENT, 0);
    for (int i = 0; i < N; i++)
        free(server_redis(three[i].port, "FLUSHALL"));
    pawl_client *b = client_new();
    if (pawl_connect(b, 10000, &error)) fail_msg("%s", error.message);
    /* it was there, and does not answer: no quorum yet, and nothing is unsafe */
    server_kill(&three[2], SIGSTOP);
    pawl_lock *lock;
    assert_int_equal(take(b, "first", 0, &lock), PAWL_EUNREACHABLE);
    server_kill(&three[2], SIGCONT);
    must_release(must_acquire(b, "first"));
    pawl_close(a);
    pawl_close(b);
}

/* B10: all granted it, but the answers took the ttl. */
static void test_too_late(void **state) {
    (void)state;
    pawl_client *a = client_of(url, 1000, NULL, NULL);
    pawl_lock *lock = NULL;
    pawl_release(must_acquire(a, "late"), 10000, NULL); /* warm-up; it may expire */
    for (int i = 0; i < N; i++)
        proxy_delay(ways[i], PROXY_TO_CLIENT, 1020);
    assert_int_equal(take(a, "late", 0, &lock), PAWL_EUNREACHABLE);
    result("ttl of 1000 ms");
    result("margin");
    result("use a larger ttl");
    const char *took = strstr(error.message, "the reply took ");
    assert_non_null(took);
    assert_in_range(atoi(took + strlen("the reply took ")), 1020, 60000);
    for (int i = 0; i < N; i++)
        proxy_delay(ways[i], PROXY_TO_CLIENT, 0);
    pawl_close(a);
}

/* It is given back at once at all of them, long before it would end by itself. */
static void test_too_late_is_given_back(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *a = NULL;
    pawl_lock *lock = NULL;
    must_release(must_acquire(a = client_new(), "late"));
    pawl_close(a);
    options.ttl_ms = 4000;
    options.margin_ms = 2000;
    if (pawl_open(url, &options, &a, &error)) fail_msg("%s", error.message);
    if (pawl_connect(a, 10000, &error)) fail_msg("%s", error.message);
    for (int i = 0; i < N; i++)
        proxy_delay(ways[i], PROXY_TO_CLIENT, 2050);
    int64_t start = active_clock_ns();
    assert_int_equal(take(a, "late", 0, &lock), PAWL_EUNREACHABLE);
    result("granted too late");
    for (int i = 0; i < N; i++)
        while (server_redis_int(three[i].port, "EXISTS pawl:late"))
            continue;
    assert_true(active_elapsed_ms(start) < 3500);
    for (int i = 0; i < N; i++)
        proxy_delay(ways[i], PROXY_TO_CLIENT, 0);
    pawl_close(a);
}

/* What is given back is not heard of either, within so short a ttl: the reason is told all the
 * same, and that it is the ttl, not the service. */
static void test_too_late_and_no_word_of_the_undo(void **state) {
    (void)state;
    pawl_client *a = client_of(url, 300, NULL, NULL);
    pawl_lock *lock = NULL;
    pawl_release(must_acquire(a, "late"), 10000, NULL); /* warm-up; it may expire */
    for (int i = 0; i < N; i++)
        proxy_delay(ways[i], PROXY_TO_CLIENT, 500);
    assert_int_equal(take(a, "late", 4000, &lock), PAWL_EUNREACHABLE);
    result("granted too late");
    result("ttl of 300 ms");
    pawl_close(a);
}

/* What is left is less than a command may need to end: it is not started only to be ended at once.
 */
static void test_too_late_for_a_command(void **state) {
    (void)state;
    char command[600], file[128];
    pawl_client *a = client_new();
    must_release(must_acquire(a, "late"));
    pawl_close(a);
    for (int i = 0; i < N; i++)
        proxy_delay(ways[i], PROXY_TO_CLIENT, 200);
    snprintf(file, sizeof file, "%s/started", three[0].dir);
    snprintf(command, sizeof command, "'%s' run -n -t 320ms -u '%s' late -- touch %s 2>&1",
             getenv("PAWL_BIN"), url, file);
    FILE *output = popen(command, "r");
    error.message[fread(error.message, 1, sizeof error.message - 1, output)] = 0;
    assert_int_equal(pclose(output), 120 << 8);
    result("granted too late");
    assert_int_equal(access(file, F_OK), -1);
}

static int64_t hundred_rounds(pawl_client *a) {
    int64_t start = active_clock_ns();
    for (int i = 0; i < 100; i++)
        must_release(must_acquire(a, "hung"));
    return active_elapsed_ms(start);
}

/* A stopped or dead minority costs at most one timeout (2 s here), not one for each request. */
static void test_hung_minority(void **state) {
    (void)state;
    static const int signals[] = {SIGSTOP, SIGKILL};
    pawl_client *a = patient_client(60000, NULL, NULL), *b = patient_client(60000, NULL, NULL);
    pawl_lock *held = must_acquire(a, "held"), *other = NULL;
    await_key_everywhere("pawl:held");
    must_release(must_acquire(b, "hung"));
    int64_t usual_ms = hundred_rounds(a);

    for (int i = 0; i < 2; i++) {
        server_kill(&three[1], signals[i]);
        pawl_lock *later = must_acquire(a, "later");
        int64_t start = active_clock_ns();
        for (int attempt = 0; attempt < 10; attempt++) {
            assert_int_equal(take(b, "held", 0, &other), PAWL_EBUSY);
            assert_int_equal(take(b, "later", 0, &other), PAWL_EBUSY);
        }
        assert_elapsed_ms(active_elapsed_ms(start), 0, 2500);
        must_release(later);

        assert_elapsed_ms(hundred_rounds(a), 0, 2 * usual_ms + 2500);
        assert_int_equal(pawl_verify(held, 10000, &error), PAWL_OK);
    }
    must_release(held);
    pawl_close(a);
    pawl_close(b);
}

static bool all_at(const char *name, int64_t token) {
    bool all = true;
    for (int i = 0; i < N; i++)
        all = all && server_redis_int(three[i].port, "GET pawl:%%c:%s", name) == token;
    return all;
}

/* Decided by the first two of three: the third may lag behind, but it is heard, and asked, for
 * ever. */
static void test_all_take_part(void **state) {
    (void)state;
    pawl_client *a = client_new();
    int64_t end = clock_after_ms(clock_now_ns(), 20000), token = 0;
    for (int i = 0; i < 1000 || (!all_at("part", token) && clock_now_ns() < end); i++) {
        pawl_lock *lock = must_acquire(a, "part");
        token = pawl_token(lock);
        must_release(lock);
        if (i >= 1000) poll(NULL, 0, 10);
    }
    assert_true(all_at("part", token));
    pawl_close(a);
}

static int64_t scripts_run(void) {
    int64_t n = 0;
    for (int i = 0; i < N; i++) {
        char *stats = server_redis(three[i].port, "INFO commandstats"), *at;
        for (const char *const *word =
                 (const char *const[]){"cmdstat_eval:calls=", "cmdstat_evalsha:calls=", NULL};
             *word; word++)
            if (stats && (at = strstr(stats, *word))) n += atoll(at + strlen(*word));
        free(stats);
    }
    return n;
}

/* LOCK and RELEASE, and hardly ever a SEAL: also where clients take turns, whose hints differ. */
static void test_one_round_trip(void **state) {
    (void)state;
    enum { TURNS = 500 };
    pawl_client *a[2] = {patient_client(60000, NULL, NULL), patient_client(60000, NULL, NULL)};
    for (int i = 0; i < 2; i++)
        must_release(must_acquire(a[i], "trip"));
    for (int clients = 1; clients <= 2; clients++) {
        int64_t before = scripts_run();
        for (int i = 0; i < TURNS; i++)
            must_release(must_acquire(a[i % clients], "trip"));
        int64_t each = 2 * N, most = TURNS * each + TURNS * N / (clients == 1 ? 100 : 5);
        if (scripts_run() - before > most)
            fail_msg("%d turns of %d clients took %lld scripts", TURNS, clients,
                     (long long)(scripts_run() - before));
    }
    for (int i = 0; i < 2; i++)
        pawl_close(a[i]);
}

static int64_t stat_of(int i, const char *section, const char *word) {
    char *stats = server_redis(three[i].port, "INFO %s", section),
         *at = stats ? strstr(stats, word) : NULL;
    int64_t n = at ? atoll(at + strlen(word)) : 0;
    free(stats);
    return n;
}

/* An instance forgot its scripts (SCRIPT FLUSH; by itself from 7.4 on), and nobody waits for what
 * it says: it gives the lock back all the same, and is told the scripts again. */
static void test_scripts_forgotten(void **state) {
    (void)state;
    pawl_client *a = client_of(url, 600000, NULL, NULL);
    int64_t there = 1;
    for (int i = 0; i < 2; i++) { /* it has all of them */
        pawl_lock *lock = must_acquire(a, "forgotten");
        if (pawl_verify(lock, 10000, &error)) fail_msg("%s", error.message);
        must_release(lock);
    }
    pawl_lock *lock = must_acquire(a, "forgotten");
    int64_t end = clock_after_ms(clock_now_ns(), 30000);
    while (!server_redis_int(three[2].port, "EXISTS pawl:forgotten") && clock_now_ns() < end)
        poll(NULL, 0, 10);
    proxy_delay(ways[2], PROXY_TO_CLIENT, 1000);
    free(server_redis(three[2].port, "SCRIPT FLUSH"));
    int64_t before = stat_of(2, "commandstats", "cmdstat_eval:calls="), after = before;
    for (end = clock_after_ms(clock_now_ns(), 30000); after == before && clock_now_ns() < end;
         poll(NULL, 0, 100)) {
        if (pawl_verify(lock, 10000, &error)) fail_msg("%s", error.message);
        after = stat_of(2, "commandstats", "cmdstat_eval:calls=");
    }
    assert_true(after > before);
    free(server_redis(three[2].port, "SCRIPT FLUSH"));
    must_release(lock);
    for (end = clock_after_ms(clock_now_ns(), 30000); there && clock_now_ns() < end;
         poll(NULL, 0, 10))
        there = server_redis_int(three[2].port, "EXISTS pawl:forgotten");
    assert_int_equal(there, 0);
    proxy_delay(ways[2], PROXY_TO_CLIENT, 0);
    pawl_close(a);
}

static int count(const pawl_entry *entry, void *data) {
    (void)entry;
    ++*(int *)data;
    return 0;
}

/* Nothing is asked for by the name of a script that the instance has not got, whatever is asked in
 * whatever order. */
static void test_each_script_is_sent_first(void **state) {
    (void)state;
    int entries = 0;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_client *a = client_new();
    if (pawl_inspect(a, "first", 10000, count, &entries, &error)) fail_msg("%s", error.message);
    if (pawl_inspect(a, NULL, 10000, count, &entries, &error)) fail_msg("%s", error.message);
    pawl_lock *lock = must_acquire(a, "first");
    if (pawl_inspect(a, "first", 10000, count, &entries, &error)) fail_msg("%s", error.message);
    if (pawl_verify(lock, 10000, &error)) fail_msg("%s", error.message);
    if (pawl_tokens_get(a, 10000, &tokens, &error)) fail_msg("%s", error.message);
    must_release(lock);
    for (int i = 0; i < N; i++)
        assert_int_equal(stat_of(i, "errorstats", "errorstat_NOSCRIPT:count="), 0);
    pawl_close(a);
}

/* examples/redlock.c, as a user runs it. */
static void test_example(void **state) {
    (void)state;
    char command[512], line[2][128] = {"", ""};
    long long token[2] = {0, 0};
    snprintf(command, sizeof command, REDLOCK_EXAMPLE " %s 100", url);
    FILE *output = popen(command, "r");
    for (int i = 0; i < 2; i++)
        if (fgets(line[i], sizeof line[i], output))
            sscanf(line[i], "turn %*d: token %lld", &token[i]);
    assert_int_equal(pclose(output), 0);
    assert_true(token[0] > 0 && token[1] > token[0]);
}

/* The holder hears of a lost quorum before its lock can end. */
static void test_quorum_loss_is_told_in_time(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *a;
    options.ttl_ms = 5000;
    options.margin_ms = 2500; /* leaves the test time to inspect the instances */
    assert_int_equal(pawl_open(url, &options, &a, &error), PAWL_OK);
    pawl_lock *lock = must_acquire(a, "told");
    await_key_everywhere("pawl:told");

    proxy_freeze(ways[0], true);
    proxy_cut(ways[1], true);
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(poll(&lost, 1, 30000), 1);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    for (int i = 0; i < 2; i++)
        assert_int_equal(server_redis_int(three[i].port, "EXISTS pawl:told"), 1);

    proxy_freeze(ways[0], false);
    pawl_release(lock, 0, NULL);
    pawl_close(a);
}

static void *release_it(void *data) {
    int *code = malloc(sizeof *code);
    *code = pawl_release(data, 60000, &error);
    return code;
}

/* Every instance did it, and no answer comes: asked again on other connections they have nothing
 * any more, which is no lock that was lost. */
static void test_released_and_no_word_of_it(void **state) {
    (void)state;
    pthread_t thread;
    void *code;
    pawl_client *a = client_of(url, 600000, NULL, NULL);
    pawl_lock *lock = must_acquire(a, "unheard");
    await_key_everywhere("pawl:unheard");
    for (int i = 0; i < N; i++)
        proxy_drop(ways[i], PROXY_TO_CLIENT, true);
    assert_int_equal(pthread_create(&thread, NULL, release_it, lock), 0);
    int64_t start = clock_now_ns();
    for (int i = 0; i < N; i++)
        while (server_redis_int(three[i].port, "EXISTS pawl:unheard") != 0) {
            assert_true(ms_since(start) < 30000);
            poll(NULL, 0, 5);
        }
    for (int i = 0; i < N; i++)
        proxy_drop(ways[i], PROXY_TO_CLIENT, false);
    for (int i = 0; i < N; i++)
        proxy_cut(ways[i], false);
    assert_int_equal(pthread_join(thread, &code), 0);
    if (*(int *)code) fail_msg("%s", error.message);
    free(code);
    must_release(must_acquire(a, "unheard"));
    pawl_close(a);
}

/* The rights that docs/backends/redlock.md names are enough: first start, waiting, handing over,
 * looking, seeding. */
static void test_rights(void **state) {
    (void)state;
    static const char rights[] =
        "ACL SETUSER app on >secret ~pawl:* &pawl:* +info +evalsha +eval +time +get +mget "
        "+getrange +set +setrange +del "
        "+pexpire +pttl +zadd +zrem +zrange +zrank +publish +subscribe +scan";
    char as_app[300];
    int entries = 0;
    for (int i = 0; i < N; i++)
        free(server_redis(three[i].port, "%s", rights));
    snprintf(as_app, sizeof as_app, "redlock://app:secret@%s", url + strlen("redlock://"));
    pawl_client *a = client_of(as_app, 5000, NULL, NULL), *b = client_of(as_app, 5000, NULL, NULL);
    pawl_lock *lock = must_acquire(a, "rights"), *next;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    if (pawl_acquire_async(b, "rights", &options, NULL, &next, &error))
        fail_msg("%s", error.message);
    int64_t start = clock_now_ns();
    while (entries < 2 && ms_since(start) < 20000) {
        entries = 0;
        if (pawl_inspect(a, NULL, 5000, count, &entries, &error)) fail_msg("%s", error.message);
    }
    assert_int_equal(entries, 2); /* one holds, one waits */
    if (pawl_verify(lock, 5000, &error)) fail_msg("%s", error.message);
    start = active_clock_ns();
    must_release(lock);
    struct pollfd p = {.fd = pawl_event_fd(b), .events = POLLIN};
    assert_int_equal(poll(&p, 1, 10000), 1);
    pawl_event event = PAWL_EVENT_INIT;
    while (pawl_next_event(b, &event) == 1 && event.type != PAWL_EVENT_GRANTED) {
    }
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    assert_elapsed_ms(active_elapsed_ms(start), 0, 2000); /* told, not found out */
    must_release(next);
    server_restart(&three[2]);
    free(server_redis(three[2].port, "%s", rights));
    start = clock_now_ns();
    while (!is_seeded(2) && ms_since(start) < 20000)
        must_release(must_acquire(a, "rights"));
    assert_true(is_seeded(2));
    pawl_close(a);
    pawl_close(b);
}

int main(void) {
#define TEST(name) cmocka_unit_test_setup_teardown(name, three_start, three_stop)
    const struct CMUnitTest tests[] = {
        TEST(test_refused_setups),
        TEST(test_quorum_down),
        TEST(test_no_quorum_gives_a_reason_for_each_instance),
        TEST(test_who_is_ahead_counts),
        TEST(test_nothing_is_left_behind),
        TEST(test_a_slow_first_start),
        TEST(test_too_late),
        TEST(test_too_late_is_given_back),
        TEST(test_too_late_and_no_word_of_the_undo),
        TEST(test_released_and_no_word_of_it),
        TEST(test_too_late_for_a_command),
        TEST(test_hung_minority),
        TEST(test_all_take_part),
        TEST(test_one_round_trip),
        TEST(test_scripts_forgotten),
        TEST(test_each_script_is_sent_first),
        TEST(test_example),
        TEST(test_quorum_loss_is_told_in_time),
        TEST(test_rights),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
