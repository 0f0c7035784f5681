/* error_messages.c: what is said where there is no quorum: which instances, and why, in as many
 * bytes as there are. */
#include "os/clock.h"
#include "tests/system/redlock/cluster.h"
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

static int times(const char *text, const char *part) {
    int n = 0;
    for (const char *at = text; (at = strstr(at, part)); at += strlen(part))
        n++;
    return n;
}

/* Nobody answers at these: each is named by its number and its port, or counted, also where names
 * are long. */
static void test_each_is_named_or_counted(void **state) {
    (void)state;
    static const char long_name[] =
        "an-instance-with-a-name-that-goes-on-and-on.in.a.domain.that.does.so.localhost";
    for (int is_long = 0; is_long <= 1; is_long++)
        for (int n = 5; n <= 15; n += 10) {
            char many[3000] = "redlock://", port[120];
            int named = 0, more = 0;
            for (int i = 0; i < n; i++)
                snprintf(many + strlen(many), sizeof many - strlen(many), "%s127.0.0.%d%s:%d",
                         i ? "," : "", i + 1, is_long ? long_name : "", 100 + i);
            pawl_client *client = client_of(many, 10000, NULL, NULL);
            pawl_lock *lock;
            assert_int_equal(take(client, "words", 0, &lock), PAWL_EUNREACHABLE);
            pawl_close(client);
            for (int i = 0; i < n; i++) {
                snprintf(port, sizeof port, "%s:%d", is_long ? "ost" : "", 100 + i);
                named += times(error.message, port);
            }
            const char *at = strstr(error.message, " more");
            while (at && at > error.message && at[-1] >= '0' && at[-1] <= '9')
                at--;
            if (at) more = atoi(at);
            if (named == 0 || named + more < n || strlen(error.message) >= sizeof error.message - 1)
                fail_msg("%d named and %d more of %d in %zu bytes: %s", named, more, n,
                         strlen(error.message), error.message);
        }
}

/* Those with one fault are named together, the fault once. */
static void test_one_fault_is_told_once(void **state) {
    (void)state;
    char with[200], wanted[120];
    snprintf(with, sizeof with, "redlock://127.0.0.1:%d,127.0.0.1:1,127.0.0.1:2", three[0].port);
    pawl_client *client = client_of(with, 10000, NULL, NULL);
    pawl_lock *lock;
    assert_int_equal(take(client, "words", 0, &lock), PAWL_EUNREACHABLE);
    snprintf(wanted, sizeof wanted,
             "1 of 3 instances answer, 2 are needed: 127.0.0.1:1, 127.0.0.1:2: cannot connect");
    result(wanted);
    assert_int_equal(times(error.message, "cannot connect"), 1);
    pawl_close(client);
}

/* All answer, and two of them do not vote: that is no silence. What they wait for is told with its
 * unit, also by a lock with a name of the greatest length. */
static void test_votes_are_no_answers(void **state) {
    (void)state;
    char name[513];
    pawl_client *a = client_of(url, 600000, NULL, NULL);
    must_release(must_acquire(a, "seed"));
    for (int i = 1; i < N; i++) {
        int64_t start = clock_now_ns();
        free(server_redis(three[i].port, "FLUSHALL"));
        while (!is_seeded(i) && ms_since(start) < 30000) {
            pawl_lock *lock;
            if (take(a, "seed", 0, &lock) == PAWL_OK)
                must_release(lock);
            else
                poll(NULL, 0, 20);
        }
        if (i == 1) assert_true(is_seeded(i));
    }
    pawl_lock *lock;
    memset(name, 'n', 512);
    name[512] = 0;
    assert_int_not_equal(take(a, name, 0, &lock), PAWL_OK);
    result("instances vote, 2 are needed");
    result(" s");
    result("pawl init --floor");
    pawl_close(a);
}

/* Two vote, but one of them does not have the lock: that is why there is no quorum. */
static void test_who_has_it(void **state) {
    (void)state;
    pawl_client *a = client_new();
    must_release(must_acquire(a, "had"));
    free(server_redis(three[2].port, "SET pawl:had foreign"));
    pawl_lock *held = must_acquire(a, "had");
    proxy_cut(ways[0], true);
    assert_int_equal(pawl_verify(held, 5000, &error), PAWL_EUNREACHABLE);
    result("no quorum: 1 of 3 instances have it, 2 are needed: ");
    result(": does not have it");
    pawl_close(a);
}

/* One waits for its vote, and one is silent until time is up: the third one did its part, and is
 * not named. */
static void test_only_who_is_to_blame(void **state) {
    (void)state;
    char well[32];
    pawl_client *a = client_of(url, 60000, NULL, NULL);
    pawl_lock *lock;
    must_release(must_acquire(a, "blame"));
    free(server_redis(three[1].port, "FLUSHALL"));
    for (int64_t start = clock_now_ns(); !is_seeded(1) && ms_since(start) < 30000;)
        must_release(must_acquire(a, "blame"));
    server_kill(&three[0], SIGSTOP);
    assert_int_equal(take(a, "blame", 500, &lock), PAWL_EUNREACHABLE);
    result("1 of 3 instances vote");
    result("does not answer");
    result("votes again in");
    snprintf(well, sizeof well, ":%d", proxy_port(ways[2]));
    if (strstr(error.message, well)) fail_msg("%s is well: %s", well, error.message);
    server_kill(&three[0], SIGCONT);
    pawl_close(a);
}

/* It missed that an instance was seeded, since that is slow, but heard of the epoch from others:
 * that one is not behind, and nothing is asked anew when time is up. */
static void test_blame_after_a_seeding(void **state) {
    (void)state;
    struct server more[2] = {{0}, {0}};
    char near[300], far[300];
    for (int i = 0; i < 2; i++)
        server_start_redis(&more[i], NULL);
    const int ports[] = {three[0].port, three[2].port, more[0].port, more[1].port};
    for (int i = 0; i < 2; i++)
        snprintf(i ? far : near, 300,
                 "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d",
                 i ? proxy_port(ways[1]) : three[1].port, ports[0], ports[1], ports[2], ports[3]);
    pawl_client *a = client_of(near, 60000, NULL, NULL), *b = client_of(far, 60000, NULL, NULL);
    pawl_lock *lock;
    must_release(must_acquire(a, "blame"));
    must_release(must_acquire(b, "blame"));
    proxy_delay(ways[1], PROXY_TO_CLIENT, 300);
    for (int i = 0; i < 3; i++)
        must_release(must_acquire(b, "blame"));
    free(server_redis(three[1].port, "FLUSHALL"));
    for (int64_t start = clock_now_ns(); !is_seeded(1) && ms_since(start) < 30000;)
        must_release(must_acquire(a, "blame"));
    must_release(must_acquire(b, "blame"));
    proxy_delay(ways[1], PROXY_TO_CLIENT, 0);
    for (int i = 0; i < 2; i++)
        server_kill(&more[i], SIGSTOP);
    assert_int_equal(take(b, "blame", 500, &lock), PAWL_EUNREACHABLE);
    result("2 of 5 instances vote");
    result("does not answer");
    result("votes again in");
    for (int i = 0; i < 2; i++)
        server_stop(&more[i]);
    pawl_close(b);
    pawl_close(a);
}

/* Two have lost their memory: that is said, also by who looked on first in case that somebody seeds
 * them. */
static void test_lost_is_not_silent(void **state) {
    (void)state;
    pawl_client *a = client_new(), *b;
    pawl_lock *lock;
    must_release(must_acquire(a, "lost"));
    for (int i = 0; i < 2; i++)
        free(server_redis(three[i].port, "FLUSHALL"));
    b = client_new();
    assert_int_equal(take(b, "lost", 500, &lock), PAWL_EUNSAFE);
    result("1 of 3 instances vote");
    result("is empty and does not vote");
    pawl_close(b);
    pawl_close(a);
}

struct doubts {
    char text[512];
};
static void hear_doubts(const pawl_event *event, const char *name, void *data) {
    struct doubts *doubts = data;
    (void)name;
    if (event->type == PAWL_EVENT_DEGRADED)
        snprintf(doubts->text, sizeof doubts->text, "%s", event->message);
}

/* One is silent and one has lost its memory: whoever asks, and for whatever, hears of these two
 * only, and why. */
static void names_these_two(int code, const char *who, const char *request) {
    char well[32];
    snprintf(well, sizeof well, ":%d", proxy_port(ways[2]));
    if (code != PAWL_EUNREACHABLE ||
        !strstr(error.message, "1 of 3 instances vote, 2 are needed: ") ||
        !strstr(error.message, "does not answer") ||
        !strstr(error.message, "is empty and does not vote") || strstr(error.message, well) ||
        strstr(error.message, "ttl"))
        fail_msg("%s, %s: error %d: %s", who, request, code, error.message);
}

static int no_entry(const pawl_entry *entry, void *data) {
    (void)entry, (void)data;
    return 0;
}

static void test_each_question_counts_alike(void **state) {
    (void)state;
    struct doubts doubts = {""};
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_client *a = client_of(url, 6000, hear_doubts, &doubts),
                *b = client_of(url, 6000, NULL, NULL);
    pawl_lock *lock = must_acquire(a, "alike");
    must_release(must_acquire(b, "other"));
    server_kill(&three[0], SIGSTOP);
    free(server_redis(three[1].port, "FLUSHALL"));
    pawl_client *both[] = {b, client_new()};
    for (int i = 0; i < 2; i++) {
        const char *who = i ? "who comes anew" : "who was there";
        names_these_two(pawl_inspect(both[i], "alike", 2000, no_entry, NULL, &error), who, "who");
        names_these_two(pawl_inspect(both[i], NULL, 2000, no_entry, NULL, &error), who, "ls");
        names_these_two(pawl_tokens_get(both[i], 2000, &tokens, &error), who, "token show");
        names_these_two(pawl_init(both[i], 2000, &error), who, "init");
    }
    struct pollfd p = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(poll(&p, 1, 60000), 1);
    snprintf(error.message, sizeof error.message, "%s", doubts.text);
    names_these_two(PAWL_EUNREACHABLE, "the holder", "renewing");
    pawl_release(lock, 0, NULL);
    server_kill(&three[0], SIGCONT);
    for (int i = 0; i < 2; i++)
        pawl_close(both[i]);
    pawl_close(a);
}

/* Who answers, but not within so short a ttl, is told from who is silent. */
static void test_slow_for_this_ttl(void **state) {
    (void)state;
    struct doubts doubts = {""};
    pawl_client *a = client_of(url, 1200, hear_doubts, &doubts);
    pawl_lock *lock = must_acquire(a, "slow");
    for (int i = 0; i < N; i++)
        proxy_delay(ways[i], PROXY_TO_CLIENT, 3000);
    struct pollfd p = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(poll(&p, 1, 60000), 1);
    pawl_release(lock, 0, NULL);
    pawl_close(a);
    snprintf(error.message, sizeof error.message, "%s", doubts.text);
    result("0 of 3 instances answer, 2 are needed: 127.0.0.1:");
    result(": does not answer within ");
    result("a ttl of 1200 ms is too short for them");
}

/* A key that is not pawl's is named, and is no silence; who and ls say what they saw. */
static int count(const pawl_entry *entry, void *data) {
    (void)entry;
    ++*(int *)data;
    return 0;
}

static void test_a_key_of_another_type(void **state) {
    (void)state;
    char with[300];
    int entries = 0;
    snprintf(with, sizeof with, "%s?prefix=mine:", url);
    pawl_client *a = client_of(with, 10000, NULL, NULL);
    must_release(must_acquire(a, "other"));
    pawl_lock *lock;
    for (int i = 0; i < N; i++)
        free(server_redis(three[i].port, "LPUSH mine:other x"));
    assert_int_equal(take(a, "other", 0, &lock), PAWL_EUNSAFE);
    result("0 of 3 instances vote");
    result("the key 'mine:other' or an internal key ('mine:%...')");
    assert_int_equal(pawl_inspect(a, "other", 5000, count, &entries, &error), PAWL_EUNSAFE);
    result("the key 'mine:other'");
    lock = must_acquire(a, "mine");
    assert_int_equal(pawl_inspect(a, NULL, 5000, count, &entries, &error), PAWL_OK);
    assert_int_equal(entries, 1);
    must_release(lock);
    /* at a minority: no matter */
    for (int i = 1; i < N; i++)
        free(server_redis(three[i].port, "DEL mine:other"));
    must_release(must_acquire(a, "other"));
    assert_int_equal(pawl_inspect(a, "other", 5000, count, &entries, &error), PAWL_OK);
    pawl_close(a);
}

int main(void) {
#define TEST(name) cmocka_unit_test_setup_teardown(name, three_start, three_stop)
    const struct CMUnitTest tests[] = {
        TEST(test_each_is_named_or_counted),   TEST(test_one_fault_is_told_once),
        TEST(test_votes_are_no_answers),       TEST(test_only_who_is_to_blame),
        TEST(test_lost_is_not_silent),         TEST(test_blame_after_a_seeding),
        TEST(test_slow_for_this_ttl),          TEST(test_a_key_of_another_type),
        TEST(test_each_question_counts_alike), TEST(test_who_has_it),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
