/* Reads and advances the token counter. Locks that are spread over a cluster have one per slot. */
#include "backends/redis/conn.h"
#include "backends/redis/keys.h"
#include "backends/redis/slot.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>

#define SLOTS_PER_ROUND_TRIP 2048

/* The elements of the reply of tokens.lua. */
enum { REPLY_LAST, REPLY_SINCE, REPLY_STORED_ID, REPLY_SERVER_ID, REPLY_CLOCK };

struct survey {
    bool advance;
    uint64_t target;
    struct deadline deadline;
    enum op_result result;
    struct token_info highest;
    pawl_error *error;
};

static void on_counter(struct redis_result *result, void *data) {
    struct survey *survey = data;
    if (result->status == OP_OK && !resp_is_array_of(result->reply, "ssssn"))
        result->status = redis_protocol_error(result->conn, survey->error);
    if (result->status != OP_OK) {
        survey->result = result->status;
        return;
    }

    redisReply **fields = result->reply->element;
    struct token_info *info = &survey->highest;
    uint64_t last = strtoull(fields[REPLY_LAST]->str, NULL, 10);
    info->clock_us = strtoll(fields[REPLY_CLOCK]->str, NULL, 10);
    if (last < info->last) return;

    info->last = last;
    info->since = strtoull(fields[REPLY_SINCE]->str, NULL, 10);
    snprintf(info->stored_id, sizeof info->stored_id, "%s", fields[REPLY_STORED_ID]->str);
    snprintf(info->server_id, sizeof info->server_id, "%s", fields[REPLY_SERVER_ID]->str);
}

static void submit_counter(struct backend_conn *conn, int slot, struct survey *survey) {
    static const char *const rule_names[] = {
        [TOKEN_RULE_AUTO] = "",
        [TOKEN_RULE_COUNT] = RULE_COUNT,
        [TOKEN_RULE_CLOCK] = RULE_CLOCK,
    };
    struct redis_token_keys keys;
    redis_format_token_keys(conn, slot, &keys);

    struct resp_args args;
    char now_ms[UINT64_DIGITS], target[UINT64_DIGITS];
    args.n = 0;
    resp_arg_string(&args, keys.identity);
    if (!conn->spread) resp_arg_string(&args, keys.counter);
    resp_arg(&args, now_ms, resp_format_decimal((uint64_t)clock_wall_us() / 1000, now_ms));
    resp_arg_string(&args, rule_names[conn->backend->token_rule]);
    if (survey->advance) resp_arg(&args, target, resp_format_decimal(survey->target, target));

    const struct redis_command command = {
        .script = &script_tokens,
        .args = &args,
        .n_keys = conn->spread ? 1 : 2,
        .deadline = survey->deadline,
        .action = survey->advance ? "advance the token counter" : "read the token counter",
        .name = "",
        .error = survey->error,
    };
    redis_submit(conn, &command, on_counter, survey);
}

enum op_result redis_tokens(struct backend_conn *conn, bool advance, uint64_t target,
                            struct deadline deadline, struct token_info *ret, pawl_error *error) {
    if (redis_may_be_sharded(conn)) {
        const char *node = conn->node->link.name;
        error_set(error, PAWL_EUNSUPPORTED, node,
                  "%s is a proxy, and each server behind it has its own token counter; run pawl "
                  "token on the URL of each server",
                  node);
        return OP_FAILED;
    }

    struct survey survey = {
        .advance = advance,
        .target = target,
        .deadline = deadline,
        .result = OP_OK,
        .error = error,
    };

    int n_slots = conn->spread ? CLUSTER_SLOTS : 1;
    for (int slot = 0; slot < n_slots && survey.result == OP_OK; slot++) {
        submit_counter(conn, slot, &survey);
        if ((slot + 1) % SLOTS_PER_ROUND_TRIP == 0) redis_wait(conn, deadline);
    }
    redis_wait(conn, deadline);

    if (survey.result == OP_OK) *ret = survey.highest;
    return survey.result;
}
