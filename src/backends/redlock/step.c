#include "backends/redlock/step.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The elements of the reply of recover.lua. */
enum { FIELD_APPLIED, FIELD_META, FIELD_STATE, FIELD_CLOCK, FIELD_MARKER, FIELD_DELAY };

void step_begin(struct step *step, const struct backend *backend, const char *code,
                struct step_request *ret) {
    struct fanout_request *request = &ret->request;

    step->replied = 0;
    step->applied = 0;
    step->with_metadata = 0;
    fanout_request_init(request, &redlock_script_recover, 3);
    resp_arg_string(&request->args, backend->meta_key);
    resp_arg_string(&request->args, backend->marker_key);
    resp_arg_string(&request->args, backend->leases_key);
    resp_arg_string(&request->args, code);
    resp_arg_string(&request->args, step->epoch);
    fanout_add_number(request, (uint64_t)(clock_wall_us() / 1000), ret->now);
    resp_arg_string(&request->args, step->markers);
    fanout_add_number(request, step->floor, ret->floor);
    fanout_add_number(request, step->delay_ms, ret->delay);
}

static void parse_step_reply(struct redlock_node *node, redisReply *const fields[],
                             struct step_reply *ret) {
    const char *meta = fields[FIELD_META]->len == META_LEN ? fields[FIELD_META]->str : NULL;
    const char *state = fields[FIELD_STATE]->str;

    node_update_metadata(node, meta);
    *ret = (struct step_reply){
        .intact = *state == REPLY_VOTING || *state == REPLY_WAITING,
        .floor = node->floor,
        .delay_ms = strtoull(fields[FIELD_DELAY]->str, NULL, 10),
        .clock_us = strtoll(fields[FIELD_CLOCK]->str, NULL, 10),
        .received_us = clock_wall_us(),
    };
    if (meta) ret->base = resp_parse_digits(meta + META_BASE_OFFSET, RESP_TOKEN_LEN);

    node->needs_recovery = !ret->intact;
    node->clock_differs = llabs(ret->clock_us - ret->received_us) > TOKEN_DAY_US;
    node->votes_at_ns = 0;
    if (*state == REPLY_WAITING)
        node->votes_at_ns =
            clock_after_ms(clock_now_ns(), max_i64(strtoll(state + 1, NULL, 10), 0));
}

void step_record_reply(struct step *step, struct fanout *fanout, int node,
                       const redisReply *reply) {
    if (!resp_is_array_of(reply, "issnsn")) {
        fanout_record_bad_reply(fanout, node, reply);
        return;
    }

    parse_step_reply(&fanout->conn->nodes[node], reply->element, &step->replies[node]);
    step->replied |= node_set_of(node);
    if (reply->element[FIELD_APPLIED]->integer == 1) step->applied |= node_set_of(node);
    if (reply->element[FIELD_META]->len == META_LEN) step->with_metadata |= node_set_of(node);

    const char *marker = reply->element[FIELD_MARKER]->str;
    size_t used = strlen(step->markers);
    if (*marker) snprintf(step->markers + used, sizeof step->markers - used, "%s,", marker);
}

void step_generate_epoch(struct step *step, uint64_t number) {
    unsigned char id[(EPOCH_LEN - EPOCH_ID_OFFSET) / 2];

    snprintf(step->epoch, sizeof step->epoch, "%0*llu.", EPOCH_NUMBER_LEN,
             (unsigned long long)number);
    random_bytes(id, sizeof id);
    hex_encode(id, sizeof id, step->epoch + EPOCH_ID_OFFSET);
}

int64_t step_median_time_us(const struct step *step) {
    int64_t sorted[NODES_MAX + 1] = {clock_wall_us()};
    int n = 1;

    for (int i = 0; i < NODES_MAX; i++) {
        if (!node_set_has(step->replied, i)) continue;

        int64_t clock_us = step->replies[i].clock_us;
        int slot = n++;
        for (; slot > 0 && sorted[slot - 1] > clock_us; slot--)
            sorted[slot] = sorted[slot - 1];
        sorted[slot] = clock_us;
    }
    return sorted[(n - 1) / 2];
}
