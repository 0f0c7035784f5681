/* Scans the slots of a semaphore, with as few scripts as the placement of the keys allows. */
#include "backends/redis/keys.h"
#include "backends/redis/request.h"
#include "os/clock.h"
#include <stdlib.h>

#define KEYS_PER_SCRIPT 72 /* a script blocks the server while it runs */

/* The slots that one script reads. */
struct range {
    struct call *call;
    int first;
    int count;
    pawl_error error;
    char keys[][RESP_KEY_SIZE];
};

static void finish_range(struct call *call, const pawl_error *error) {
    struct scan_state *state = call->state;
    if (error && !state->failed) call->error = *error;
    state->failed |= error != NULL;
    if (--state->n_pending == 0) call_complete(call, state->failed ? OP_FAILED : OP_OK);
}

static void on_range(struct redis_result *result, void *data) {
    struct range *range = data;
    const redisReply *reply = result->reply;

    if (result->status == OP_OK && !resp_is_flags(reply, 0, range->count))
        result->status = redis_protocol_error(result->conn, &range->error);

    for (int i = 0; result->status == OP_OK && i < range->count; i++)
        if (reply->str[i] == '1') slot_set_add(&range->call->scan->held, range->first + i);
    finish_range(range->call, result->status == OP_OK ? NULL : &range->error);
    free(range);
}

static void submit_range(struct backend_conn *conn, struct call *call, int first, int count) {
    struct range *range = malloc(sizeof *range + (size_t)count * sizeof *range->keys);
    if (!range) {
        pawl_error error = PAWL_ERROR_INIT;
        error_set(&error, PAWL_EINTERNAL, NULL, "out of memory");
        finish_range(call, &error);
        return;
    }

    struct resp_args args;
    args.n = 0;
    *range = (struct range){call, first, count, PAWL_ERROR_INIT};
    for (int i = 0; i < count; i++) {
        char name[SLOT_NAME_SIZE];
        size_t length = slot_name(call->scan->name, first + i, name, sizeof name);
        resp_arg(&args, range->keys[i], resp_lock_key(conn->config, name, length, range->keys[i]));
    }

    struct redis_command command = {
        .script = &script_scan,
        .args = &args,
        .n_keys = count,
        .deadline = call->deadline,
        .action = "acquire",
        .name = call->scan->name,
        .error = &range->error,
    };
    redis_submit(conn, &command, on_range, range);
}

void redis_scan(struct backend_conn *conn, struct call *call) {
    struct scan_state *state = call->state;
    int n = call->scan->n_slots + 1;
    int step = conn->spread || redis_may_be_sharded(conn) ? 1 : KEYS_PER_SCRIPT;

    state->n_pending = (n + step - 1) / step;
    for (int first = 0; first < n; first += step)
        submit_range(conn, call, first, (int)min_i64(step, n - first));
}
