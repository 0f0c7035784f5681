/* Renews a batch of locks with one script. A script cannot span cluster slots, or keys that a
 * migration has separated. In those cases, and with shared locks, each lock gets its own request.
 *
 * A proxy may also send the batch to a server that has only some of the keys. So a batch never
 * declares a lock lost: if it misses one, the locks are renewed separately. */
#include "backends/redis/keys.h"
#include "backends/redis/request.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define RENEWAL_STEPS 4 /* See lua/renew_by_key.lua. */

_Static_assert(3 * MAX_BATCH <= RESP_MAX_ARGS,
               "a renewal needs a key, a grant and a TTL for each lock");

/* The buffers for one lock in a renewal batch. */
struct buffers {
    char key[RESP_KEY_SIZE];
    char grant[RESP_GRANT_LEN + 1];
    char ttl[1 + UINT64_DIGITS];
};

struct single_renewal {
    struct split_batch *batch;
    struct lease_renewal *renewal;
    int n_steps; /* the calls of renew_by_key.lua so far */
};

/* A call with one request per lock. It succeeds if any of them does. */
struct split_batch {
    struct call *call;
    int n_pending;
    enum op_result result;

    /* A dead node must not hold back the results of the others. After the first success, requests
     * are given up at `overdue_ns`, and the core repeats them. */
    int64_t overdue_ns;
    int64_t give_up_ns;
    struct single_renewal singles[];
};

static const struct lock_request *request_of(const struct lease_renewal *renewal) {
    return renewal->lease->grant->request;
}

/* `args` already contains the keys. */
static struct redis_command build_command(const struct backend_conn *conn, struct call *call,
                                          const struct lease_renewal renewals[], int n,
                                          struct buffers buffers[], struct resp_args *args) {
    int n_keys = args->n;
    for (int i = 0; i < n; i++) {
        const struct backend_lease *lease = renewals[i].lease;
        size_t ttl_length = 0;
        const struct lock_request *request = lease->grant->request;
        if ((request->fixed || request->may_delay) && !renewals[i].may_shorten)
            buffers[i].ttl[ttl_length++] = '>';
        ttl_length += resp_format_decimal((uint64_t)lease->ttl_ms, buffers[i].ttl + ttl_length);
        redis_format_grant(conn->backend, lease->grant, buffers[i].grant);
        resp_arg(args, buffers[i].grant, RESP_GRANT_LEN);
        resp_arg(args, buffers[i].ttl, ttl_length);
    }

    return (struct redis_command){
        .script = request_of(renewals)->shared ? &script_renew_shared : &script_renew,
        .args = args,
        .n_keys = n_keys,
        .deadline = call->deadline,
        .retry_ms = NO_RETRY,
        .action = n == 1 ? "renew" : "renew several locks, including",
        .name = request_of(renewals)->name,
        .error = &call->error,
    };
}

static enum op_result parse_reply(const struct redis_result *result,
                                  struct lease_renewal renewals[], int n, pawl_error *error) {
    const redisReply *reply = result->reply;
    if (result->status != OP_OK) return result->status;
    if (!resp_is_flags(reply, 0, n)) return redis_protocol_error(result->conn, error);

    for (int i = 0; i < n; i++) {
        bool renewed = reply->str[i] == '1';
        renewals[i].result = renewed ? OP_OK : OP_REJECTED;
        renewals[i].remaining_ms = renewed ? renewals[i].lease->ttl_ms : 0;
    }
    return OP_OK;
}

static void fail_out_of_memory(struct call *call) {
    error_set(&call->error, PAWL_EINTERNAL, NULL, "out of memory");
    call_complete(call, OP_FAILED);
}

/* The lock has been released in any case. A waiter that misses the message retries on its timer. */
static void on_rescheduled(struct redis_result *result, void *data) {
    struct call *call = data;
    (void)result;
    call->error = (pawl_error)PAWL_ERROR_INIT;
    call_complete(call, OP_OK);
}

/* A delayed release notifies the first waiter with a script of its own, because a migrating slot
 * can refuse a script with several keys. If the renewal declared the queue too, it would fail
 * during a migration. */
static void finish_call(struct backend_conn *conn, struct call *call, enum op_result result) {
    const struct lease_renewal *renewal = call->renewals;
    if (result != OP_OK || !renewal->may_shorten || renewal->result != OP_OK) {
        call_complete(call, result);
        return;
    }

    struct redis_keys keys;
    struct resp_args args;
    const char *name = request_of(renewal)->name;
    const struct redis_command command = {
        .script = &script_reschedule,
        .args = &args,
        .n_keys = redis_declare_keys(conn, name, KEYS_HANDOVER, false, &keys, &args),
        .deadline = call->deadline,
        .retry_ms = NO_RETRY,
        .action = "notify the waiters of",
        .name = name,
        .error = &call->error,
    };
    redis_submit(conn, &command, on_rescheduled, call);
}

static redis_handler_fn on_single_renewal;

static void submit_next_step(struct backend_conn *conn, struct single_renewal *single,
                             long long group_time) {
    const struct lock_request *request = request_of(single->renewal);
    struct redis_keys keys;
    redis_format_keys(conn, request->name, KEYS_HOLDER, true, &keys);

    static const char *const kinds[RENEWAL_STEPS] = {"lock", "leases", "lock", "readers"};
    const char *step_keys[RENEWAL_STEPS] = {keys.lock, keys.leases, keys.lock, keys.readers};
    int step = single->n_steps++;
    assert(step < RENEWAL_STEPS);

    struct buffers buffers;
    struct resp_args args;
    args.n = 0;
    resp_arg_string(&args, step_keys[step]);
    struct redis_command command =
        build_command(conn, single->batch->call, single->renewal, 1, &buffers, &args);
    command.script = &script_renew_by_key;
    command.give_up_ns = &single->batch->give_up_ns;

    char time_text[UINT64_DIGITS + 1];
    snprintf(time_text, sizeof time_text, "%lld", group_time);
    resp_arg_string(&args, kinds[step]);
    resp_arg_string(&args, time_text);
    redis_submit(conn, &command, on_single_renewal, single);
}

/* A reader has several keys. If a migration has separated them, the cluster refuses its script with
 * TRYAGAIN, and the reader renews one key at a time. */
static bool needs_next_step(const struct single_renewal *single, const redisReply *reply) {
    if (!reply || !request_of(single->renewal)->shared || single->renewal->may_shorten)
        return false;
    if (single->n_steps == 0) return resp_reply_has_code(reply, "TRYAGAIN");
    return single->n_steps < RENEWAL_STEPS && reply->type == REDIS_REPLY_INTEGER;
}

static void on_single_renewal(struct redis_result *result, void *data) {
    struct single_renewal *single = data;
    struct split_batch *batch = single->batch;
    if (needs_next_step(single, result->reply)) {
        submit_next_step(result->conn, single, result->reply->integer);
        return;
    }

    enum op_result status = parse_reply(result, single->renewal, 1, &batch->call->error);
    bool may_have_run = status == OP_INDETERMINATE || single->n_steps > 1;
    if (status == OP_OK) {
        batch->result = OP_OK;
        batch->give_up_ns = batch->overdue_ns;
    } else if (may_have_run && batch->result == OP_FAILED) {
        batch->result = OP_INDETERMINATE;
    }
    assert(batch->n_pending > 0);
    if (--batch->n_pending > 0) return;

    finish_call(result->conn, batch->call, batch->result);
    free(batch);
}

static int64_t shortest_ttl_ms(const struct call *call) {
    int64_t ttl_ms = INT64_MAX;
    for (int i = 0; i < call->n_renewals; i++)
        ttl_ms = min_i64(ttl_ms, call->renewals[i].lease->ttl_ms);
    return ttl_ms;
}

static void renew_separately(struct backend_conn *conn, struct call *call) {
    int n = call->n_renewals;
    struct split_batch *batch = malloc(sizeof *batch + (size_t)n * sizeof *batch->singles);
    if (!batch) {
        fail_out_of_memory(call);
        return;
    }

    *batch = (struct split_batch){
        .call = call,
        .n_pending = n,
        .result = OP_FAILED,
        .overdue_ns = clock_after_ms(clock_now_ns(), shortest_ttl_ms(call) / 8),
        .give_up_ns = INT64_MAX,
    };
    for (int i = 0; i < n; i++) {
        const struct lock_request *request = request_of(&call->renewals[i]);
        struct redis_keys keys;
        struct resp_args args;
        redis_declare_keys(conn, request->name, KEYS_HOLDER, request->shared, &keys, &args);

        struct buffers buffers;
        struct redis_command command =
            build_command(conn, call, &call->renewals[i], 1, &buffers, &args);
        command.give_up_ns = &batch->give_up_ns;
        batch->singles[i] = (struct single_renewal){.batch = batch, .renewal = &call->renewals[i]};
        redis_submit(conn, &command, on_single_renewal, &batch->singles[i]);
    }
}

static void on_batch(struct redis_result *result, void *data) {
    struct call *call = data;
    const redisReply *reply = result->reply;
    bool missed = reply && reply->type == REDIS_REPLY_STRING && strchr(reply->str, '0');

    if (resp_reply_has_code(reply, "TRYAGAIN") || (missed && call->n_renewals > 1))
        renew_separately(result->conn, call);
    else
        finish_call(result->conn, call,
                    parse_reply(result, call->renewals, call->n_renewals, &call->error));
}

static void renew_together(struct backend_conn *conn, struct call *call) {
    struct buffers *buffers = malloc((size_t)call->n_renewals * sizeof *buffers);
    if (!buffers) {
        fail_out_of_memory(call);
        return;
    }

    struct resp_args args = {0};
    for (int i = 0; i < call->n_renewals; i++) {
        const struct lock_request *request = request_of(&call->renewals[i]);
        char *key = buffers[i].key;
        resp_arg(&args, key, resp_lock_key(conn->config, request->name, request->name_len, key));
    }

    struct redis_command command =
        build_command(conn, call, call->renewals, call->n_renewals, buffers, &args);
    redis_submit(conn, &command, on_batch, call);
    free(buffers);
}

static bool has_shared_lock(const struct call *call) {
    for (int i = 0; i < call->n_renewals; i++)
        if (request_of(&call->renewals[i])->shared) return true;
    return false;
}

void redis_renew(struct backend_conn *conn, struct call *call) {
    assert(call->n_renewals > 0 && call->n_renewals <= MAX_BATCH);
    if (conn->spread || has_shared_lock(call))
        renew_separately(conn, call);
    else
        renew_together(conn, call);
}
