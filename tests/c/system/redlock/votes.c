/* What a client concludes from the replies of five instances to acquire.lua. */
#include "backends/redlock/votes.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#define NODES 5
#define TTL_MS 9000

static const struct backend backend = {.node_count = NODES, .quorum = 3};
static struct votes votes;

static void record(int node, redisReply *reply) {
    assert_true(votes_record(&votes, node, &reply, TTL_MS));
}

/* Each reply is a token, optionally with the remaining time, or NULL if the instance is silent. */
static void record_grants(const char *const replies[NODES]) {
    votes = (struct votes){.backend = &backend};
    for (int i = 0; i < NODES; i++) {
        if (!replies[i]) continue;
        char text[40];
        int length = snprintf(text, sizeof text, "%c%s", REPLY_GRANTED, replies[i]);
        record(i, &(redisReply){.type = REDIS_REPLY_STRING, .str = text, .len = (size_t)length});
    }
}

/* Each character stands for an instance: '+' grants, '-' is silent, a digit names another pawl
 * client that has the key, and a letter a foreign value. The first instance has the longest
 * remaining time and the highest position. */
static void record_busy(const char *instances, int64_t remaining_ms, int64_t position) {
    static struct {
        char value[200];
        redisReply fields[4], *elements[4], array;
    } replies[NODES];
    votes = (struct votes){.backend = &backend};

    for (int i = 0; i < NODES; i++) {
        char holder = instances[i];
        if (holder == '+') votes_record_grant(&votes, i, 1, TTL_MS);
        if (holder == '+' || holder == '-') continue;

        /* The attempts of one request differ in the token and in the end of the owner. */
        char *value = replies[i].value;
        int length = holder > '9'
                         ? sprintf(value, "%c", holder)
                         : sprintf(value, "%016d:%c%047d%013dpid=%c", i, holder, i, 0, holder);
        redisReply *fields = replies[i].fields;
        fields[0] = (redisReply){.type = REDIS_REPLY_STRING, .str = (char *)"0"};
        fields[1] = (redisReply){.type = REDIS_REPLY_INTEGER, .integer = i ? 0 : remaining_ms};
        fields[2] = (redisReply){.type = REDIS_REPLY_INTEGER,
                                 .integer = i ? min_i64(position, 0) : position};
        fields[3] = (redisReply){.type = REDIS_REPLY_STRING, .str = value, .len = (size_t)length};
        for (int j = 0; j < 4; j++)
            replies[i].elements[j] = &fields[j];
        replies[i].array =
            (redisReply){.type = REDIS_REPLY_ARRAY, .elements = 4, .element = replies[i].elements};
        record(i, &replies[i].array);
    }
}

static void test_token_is_that_of_a_quorum_or_else_the_highest(void **state) {
    (void)state;
    const struct {
        const char *replies[NODES];
        uint64_t token;
        node_set supporters, confirming;
        int64_t remaining_ms;
    } cases[] = {
        {{"5", "5", "5"}, 5, 0x07, 0x07, TTL_MS},
        {{"9", "4", "5", "5", "5"}, 5, 0x1c, 0x1e, TTL_MS},
        {{"7", NULL, "5", "5", "1"}, 7, 0x01, 0x1d, 0},
        {{"5", "5", NULL, "6", "8"}, 8, 0x10, 0x1b, 0},
        {{"5 10", "5 40", "5 20", "5 30", "6 50"}, 5, 0x0f, 0x0f, 20},
        {{"5 1", "4 50", "5 30", NULL, "5 30"}, 5, 0x15, 0x17, 1},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        record_grants(cases[i].replies);
        assert_int_equal(votes_choose_token(&votes), cases[i].token);
        assert_int_equal(votes_supporters(&votes, cases[i].token), cases[i].supporters);
        assert_int_equal(votes_confirming(&votes, cases[i].token), cases[i].confirming);
        assert_int_equal(votes_remaining_ms(&votes, cases[i].token), cases[i].remaining_ms);
    }
}

static void test_malformed_reply_is_no_vote(void **state) {
    (void)state;
    redisReply empty = {0}, text = {.str = (char *)"1"};
    redisReply replies[] = {
        {.type = REDIS_REPLY_STRING, .str = (char[]){REPLY_GRANTED, '0', 0}, .len = 2},
        {.type = REDIS_REPLY_INTEGER},
        {.type = REDIS_REPLY_ARRAY,
         .elements = 3,
         .element = (redisReply *[]){&text, &text, &text, &text}},
        {.type = REDIS_REPLY_ARRAY,
         .elements = 5,
         .element = (redisReply *[]){&text, &text, &text, &text, &text}},
        {.type = REDIS_REPLY_ARRAY,
         .elements = 4,
         .element = (redisReply *[]){&empty, &text, &text, &text}},
        {.type = REDIS_REPLY_ARRAY,
         .elements = 4,
         .element = (redisReply *[]){&text, &text, &text, &empty}},
    };

    votes = (struct votes){.backend = &backend};
    for (size_t i = 0; i < sizeof replies / sizeof *replies; i++)
        assert_false(votes_record(&votes, 0, &(redisReply *){&replies[i]}, TTL_MS));
    assert_int_equal(votes.granted | votes.busy, 0);
}

static void test_waiter_retries_when_the_lock_may_be_free(void **state) {
    (void)state;
    const struct {
        const char *instances;
        int64_t remaining_ms, position;
        const char *holder;
        int64_t retry_ms;
    } cases[] = {
        {"111--", 900, -1, "pid=1", 75}, /* Without a place in the queue, it polls. */
        {"111--", 75, -1, "pid=1", 75},   {"111--", 74, -1, "pid=1", 76},
        {"111--", 900, 0, "pid=1", 902}, /* With one, it waits for the expiry and for its turn. */
        {"21-11", 900, 2, "pid=1", 1102}, {"111--", 60000, 5000, "pid=1", 105002},
        {"aaa--", 900, 0, "", 75},       /* A foreign holder sends no notification. */
        {"1122-", 900, 1, "pid=1", 600}, /* Nobody has a quorum. */
        {"aabb-", 900, 1, "", 600},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct lock_busy_info busy;
        record_busy(cases[i].instances, cases[i].remaining_ms, cases[i].position);
        votes_fill_busy_info(&votes, 0, &busy);

        assert_int_equal(busy.retry_after_ms, cases[i].retry_ms);
        assert_string_equal(busy.holder, cases[i].holder);
        assert_int_equal(busy.queued, cases[i].position >= 0);
        assert_true(!busy.tie && busy.wake_fd == -1);
    }
}

static void test_split_vote_is_retried_after_a_growing_random_delay(void **state) {
    (void)state;
    struct lock_busy_info busy;
    record_busy("111++", 900, 0);
    votes_fill_busy_info(&votes, 0, &busy);
    assert_false(busy.tie);

    record_busy("112++", 900, 0);
    for (unsigned attempt = 0; attempt <= 5; attempt++) {
        int64_t shortest_ms = INT64_MAX, longest_ms = 0;
        for (int i = 0; i < 10000; i++) {
            votes_fill_busy_info(&votes, attempt, &busy);
            shortest_ms = min_i64(shortest_ms, busy.retry_after_ms);
            longest_ms = max_i64(longest_ms, busy.retry_after_ms);
        }
        assert_true(busy.tie);
        assert_int_equal(shortest_ms, 3);
        assert_int_equal(longest_ms, 12 << min_i64(attempt, 4));
    }
}

static void test_only_a_lock_of_pawl_has_an_owner(void **state) {
    (void)state;
    record_busy("1a+--", 900, 0);
    assert_memory_equal(votes_busy_owner(&votes, 0), "1000", 4);
    assert_null(votes_busy_owner(&votes, 1));
    assert_null(votes_busy_owner(&votes, 2));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_token_is_that_of_a_quorum_or_else_the_highest),
        cmocka_unit_test(test_malformed_reply_is_no_vote),
        cmocka_unit_test(test_waiter_retries_when_the_lock_may_be_free),
        cmocka_unit_test(test_split_vote_is_retried_after_a_growing_random_delay),
        cmocka_unit_test(test_only_a_lock_of_pawl_has_an_owner),
    };
    return cmocka_run_group_tests_name("votes", tests, NULL, NULL);
}
