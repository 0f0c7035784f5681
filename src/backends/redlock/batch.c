#include "backends/redlock/batch.h"
#include "backends/redlock/keys.h"
#include <assert.h>
#include <stdlib.h>
#include <string.h>

/* commit.lua receives two shared keys, the epoch, the new ceiling, and five values per grant. */
_Static_assert(4 + 5 * RENEW_BATCH <= RESP_MAX_ARGS, "a batch must fit in one command");

/* Storage for the script arguments of one grant. */
struct entry_args {
    struct redlock_keys keys;
    char owner[RESP_OWNER_LEN + 1];
    char token[DECIMAL_SIZE];
    char value[GRANT_VALUE_SIZE];
    char ttl[DECIMAL_SIZE];
};

struct batch *batch_new(int capacity) {
    return calloc(1, sizeof(struct batch) + (size_t)capacity * sizeof(struct batch_entry));
}

void batch_add(struct batch *batch, struct redlock_grant *grant, int64_t ttl_ms) {
    batch->entries[batch->n++] =
        (struct batch_entry){.grant = redlock_grant_ref(grant), .ttl_ms = ttl_ms};
}

void batch_free(void *data) {
    struct batch *batch = data;

    fanout_destroy(&batch->fanout);
    for (int i = 0; i < batch->n; i++)
        redlock_grant_unref(batch->entries[i].grant);
    free(batch);
}

/* Resets the votes and appends the keys. If out of memory, ends the fanout and returns NULL. */
static struct entry_args *prepare_request(struct batch *batch, const struct resp_script *script,
                                          const struct fanout_handlers *handlers,
                                          struct fanout_request *ret) {
    const struct backend *backend = batch->fanout.conn->backend;
    assert(batch->n > 0 && batch->n <= RENEW_BATCH);
    for (int i = 0; i < batch->n; i++)
        batch->entries[i].held = batch->entries[i].not_held = 0;

    struct entry_args *args = malloc((size_t)batch->n * sizeof *args);
    if (!args) {
        for (int i = 0; i < backend->node_count; i++)
            redlock_out_of_memory(fanout_error(&batch->fanout, i));
        fanout_sleep(&batch->fanout, 0, handlers);
        return NULL;
    }

    fanout_request_init(ret, script, 1 + 2 * batch->n);
    resp_arg_string(&ret->args, backend->meta_key);
    for (int i = 0; i < batch->n; i++) {
        const struct redlock_grant *grant = batch->entries[i].grant;
        keys_for_lock(backend, grant->name, grant->name_len, &args[i].keys);
        keys_add_lock(&ret->args, &args[i].keys);
        keys_add_counter(&ret->args, &args[i].keys);
    }
    return args;
}

void batch_commit(struct batch *batch, const char *epoch, uint64_t new_ceiling,
                  const struct fanout_handlers *handlers) {
    struct fanout_request request;
    char ceiling[DECIMAL_SIZE];
    struct entry_args *args = prepare_request(batch, &redlock_script_commit, handlers, &request);
    if (!args) return;

    resp_arg_string(&request.args, batch->fanout.conn->backend->leases_key);
    request.key_count++;
    fanout_add_epoch(&request, epoch);
    for (int i = 0; i < batch->n; i++) {
        const struct batch_entry *entry = &batch->entries[i];
        keys_format_owner(batch->fanout.conn->backend, entry->grant->owner, args[i].owner);
        resp_arg(&request.args, args[i].owner, RESP_OWNER_LEN);
        fanout_add_number(&request, (uint64_t)entry->ttl_ms, args[i].ttl);
        fanout_add_number(&request, entry->grant->ceiling, args[i].token);
    }
    if (new_ceiling) fanout_add_number(&request, new_ceiling, ceiling);
    if (batch->may_shorten) resp_arg_string(&request.args, "shorten");

    fanout_start(&batch->fanout, &request, redlock_all_nodes(batch->fanout.conn), ALL_REPLIES,
                 handlers);
    free(args);
}

void batch_repair(struct batch *batch, int node, const struct fanout_handlers *handlers) {
    struct fanout_request request;
    struct entry_args *args = prepare_request(batch, &redlock_script_repair, handlers, &request);
    if (!args) return;

    request.epoch = "";
    for (int i = 0; i < batch->n; i++) {
        const struct batch_entry *entry = &batch->entries[i];
        redlock_grant_format_value(batch->fanout.conn->backend, entry->grant, args[i].value);
        resp_arg_string(&request.args, args[i].value);
        fanout_add_number(&request, (uint64_t)entry->ttl_ms, args[i].ttl);
        fanout_add_number(&request, entry->grant->token, args[i].token);
    }

    fanout_start(&batch->fanout, &request, node_set_of(node), 1, handlers);
    free(args);
}

void batch_record_statuses(struct batch *batch, int node, const redisReply *reply) {
    bool votes = !fanout_abstained(&batch->fanout, node);
    if (votes && !redlock_is_status_reply(reply, batch->n)) {
        fanout_record_bad_reply(&batch->fanout, node, reply);
        return;
    }

    for (int i = 0; i < batch->n; i++) {
        if (votes && reply->str[1 + i] == STATUS_HELD)
            batch->entries[i].held |= node_set_of(node);
        else
            batch->entries[i].not_held |= node_set_of(node);
    }

    if (votes && memchr(reply->str, STATUS_NOT_HELD, reply->len))
        error_set(fanout_error(&batch->fanout, node), PAWL_ELOST, NULL, "does not have %s",
                  batch->n == 1 ? "the lock" : "all of the locks");
}

enum op_result batch_result(const struct batch *batch, int i) {
    assert(i >= 0 && i < batch->n);
    return redlock_tally(batch->fanout.conn->backend, node_set_count(batch->entries[i].held),
                         node_set_count(batch->entries[i].not_held));
}

bool batch_is_decided(const struct batch *batch) {
    for (int i = 0; i < batch->n; i++)
        if (batch_result(batch, i) == OP_INDETERMINATE) return false;
    return true;
}
