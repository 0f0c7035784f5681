#include "tests/c/system/redlock/steps.h"
#include "net/resp/script.h"
#include "os/clock.h"
#include <hiredis/hiredis.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

extern const struct resp_script redlock_script_acquire, redlock_script_commit,
    redlock_script_recover, redlock_script_release, redlock_script_repair;

#define FLOOR INT64_C(1000000000000000)
#define LEASES "s:%r:leases"
#define KEYS "s:a", "s:%c:a", "s:%r", "s:%l:a", "s:%t:a", LEASES

struct server instances[INSTANCE_COUNT];
char steps_epoch[EPOCH_LEN + 1], steps_reply_code, steps_marker[192];
int64_t steps_floor;
int64_t steps_longest_ttl_ms;
int64_t steps_ttl_ms;

static redisReply *run_command(int i, int n, const char *argv[]) {
    struct timeval timeout = {.tv_sec = 5};
    redisContext *redis = redisConnectWithTimeout("127.0.0.1", instances[i].port, timeout);
    assert_true(redis && !redis->err);
    redisReply *reply = redisCommandArgv(redis, n, argv, NULL);
    assert_non_null(reply);
    redisFree(redis);
    return reply;
}

/* Runs a script and sets steps_reply_code. */
static redisReply *eval(int i, const struct resp_script *script, int n, const char *arguments[]) {
    const char *argv[20] = {"EVAL", script->text};
    for (int k = 0; k < n; k++)
        argv[2 + k] = arguments[k];
    redisReply *reply = run_command(i, n + 2, argv);
    steps_reply_code = reply->type == REDIS_REPLY_STRING ? reply->str[0] : 0;
    return reply;
}

static const char *format_value(char owner, char ret[80]) {
    memset(ret, owner, RESP_OWNER_LEN);
    strcpy(ret + RESP_OWNER_LEN, "1700000000000");
    return ret;
}

static const char *format_number(int64_t n, char ret[24]) {
    snprintf(ret, 24, "%lld", (long long)n);
    return ret;
}

int64_t acquire_at(int i, char owner, int64_t hint) {
    char value[80];
    char ttl[24];
    char hint_text[24];
    const char *argv[] = {"6",
                          KEYS,
                          format_value(owner, value),
                          format_number(steps_ttl_ms, ttl),
                          format_number(hint ? FLOOR + hint : 0, hint_text),
                          steps_epoch};
    redisReply *reply = eval(i, &redlock_script_acquire, sizeof argv / sizeof *argv, argv);
    int64_t result = reply->type == REDIS_REPLY_ARRAY ? BUSY : ABSTAINS;
    if (steps_reply_code == REPLY_GRANTED) result = strtoll(reply->str + 1, NULL, 10) - FLOOR;
    freeReplyObject(reply);
    return result;
}

static bool commit_in_epoch(int i, char owner, int64_t token, const char *epoch,
                            int64_t new_ceiling) {
    char ceiling_text[24];
    char value[80];
    char ttl[24];
    char token_text[24];
    const char *argv[] = {"4",
                          "s:%r",
                          "s:a",
                          "s:%c:a",
                          LEASES,
                          epoch,
                          format_value(owner, value),
                          format_number(steps_ttl_ms, ttl),
                          format_number(FLOOR + token, token_text),
                          new_ceiling ? format_number(FLOOR + new_ceiling, ceiling_text) : ""};
    value[RESP_OWNER_LEN] = 0;
    redisReply *reply = eval(i, &redlock_script_commit, sizeof argv / sizeof *argv, argv);
    bool committed = steps_reply_code == REPLY_STATUS && strcmp(reply->str, "S1") == 0;
    freeReplyObject(reply);
    return committed;
}

bool commit_at(int i, char owner, int64_t token) {
    return commit_in_epoch(i, owner, token, steps_epoch, 0);
}

bool renew_at(int i, char owner, int64_t token) {
    return commit_in_epoch(i, owner, token, "", 0);
}

bool raise_ceiling_at(int i, char owner, int64_t ceiling, int64_t new_ceiling) {
    return commit_in_epoch(i, owner, ceiling, steps_epoch, new_ceiling);
}

int64_t repair_at(int i, char owner, int64_t token) {
    char value[80];
    char token_text[24];
    const char *argv[] = {"3",
                          "s:%r",
                          "s:a",
                          "s:%c:a",
                          format_value(owner, value),
                          "60000",
                          format_number(FLOOR + token, token_text)};
    redisReply *reply = eval(i, &redlock_script_repair, sizeof argv / sizeof *argv, argv);
    int64_t result = reply->type == REDIS_REPLY_ARRAY ? reply->element[0]->integer : ABSTAINS;
    freeReplyObject(reply);
    return result > 0 ? result - FLOOR : result;
}

void release_at(int i, char owner) {
    char value[80];
    const char *argv[] = {
        "5", "s:a", "s:%l:a", "s:%t:a", "s:%r", LEASES, "s:%w:", "no", format_value(owner, value)};
    value[RESP_OWNER_LEN] = 0;
    freeReplyObject(eval(i, &redlock_script_release, sizeof argv / sizeof *argv, argv));
}

void expire_at(int i) {
    free(server_redis(instances[i].port, "DEL s:a"));
}

char owner_at(int i) {
    char *value = server_redis(instances[i].port, "GET s:a");
    char owner =
        value && strlen(value) > RESP_VALUE_OWNER_OFFSET ? value[RESP_VALUE_OWNER_OFFSET] : 0;
    free(value);
    return owner;
}

void flush_at(int i) {
    free(server_redis(instances[i].port, "FLUSHALL"));
}

void restart_at(int i) {
    server_restart(&instances[i]);
}

bool recover_at(int i, const char *step, const char *epoch, const char *marker, int64_t floor) {
    char wall[24];
    char floor_text[24];
    char longest[24];
    const char *argv[] = {"3",
                          "s:%r",
                          "s:%r:mark",
                          LEASES,
                          step,
                          epoch,
                          format_number(clock_wall_us() / 1000, wall),
                          marker ? marker : "",
                          format_number(FLOOR + floor, floor_text),
                          format_number(steps_longest_ttl_ms, longest)};
    redisReply *reply = eval(i, &redlock_script_recover, sizeof argv / sizeof *argv, argv);
    if (reply->type != REDIS_REPLY_ARRAY) fail_msg("recover.lua: %s", reply->str);
    bool applied = reply->element[0]->integer == 1;
    steps_floor = strtoll(reply->element[1]->str, NULL, 10) - FLOOR;
    if (reply->element[1]->len > 0)
        steps_longest_ttl_ms = strtoll(reply->element[5]->str, NULL, 10);
    if (*reply->element[4]->str)
        snprintf(steps_marker, sizeof steps_marker, "%s", reply->element[4]->str);
    freeReplyObject(reply);
    return applied;
}

void steps_start(void) {
    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_start_redis(&instances[i], NULL);
}

void steps_stop(void) {
    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_stop(&instances[i]);
}

void steps_reset(void) {
    strcpy(steps_epoch, "0000000000000001.aaaaaaaaaaaaaaaa");
    steps_ttl_ms = 60000;
    for (int i = 0; i < INSTANCE_COUNT; i++) {
        flush_at(i);
        assert_int_equal(acquire_at(i, 'A', 0), ABSTAINS);
        assert_int_equal(steps_reply_code, REPLY_EMPTY);
        assert_true(recover_at(i, STEP_PREPARE, steps_epoch, NULL, 0));
        steps_longest_ttl_ms = 0;
        assert_true(recover_at(i, STEP_RESTORE, steps_epoch, steps_marker, 0));
    }
}
