#include "backends/redlock/lock.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/fanout.h"
#include "backends/redlock/keys.h"
#include <stdlib.h>
#include <string.h>

/* commit.lua receives the metadata key and the epoch, and five values per lease. */
_Static_assert(SCRIPT_HEADER_ARGS + 2 + 5 * RENEW_BATCH <= RESP_MAX_ARGS,
               "a renewal batch must fit in one command");

/* The number of instances that confirmed or denied that the client holds a lock. */
struct tally {
    int yes;
    int no;
};

/* Storage for the script arguments that identify one grant. */
struct grant_args {
    struct redlock_keys keys;
    char owner[RESP_OWNER_LEN + 1];
    char token[DECIMAL_SIZE];
    char ttl[DECIMAL_SIZE];
};

static enum op_result tally_result(const struct backend *backend, const struct tally *tally) {
    if (tally->yes >= backend->quorum) return OP_OK;
    return redlock_blocks_quorum(backend, tally->no) ? OP_REJECTED : OP_INDETERMINATE;
}

static bool are_all_decided(const struct backend *backend, const struct tally tallies[], int n) {
    for (int i = 0; i < n; i++)
        if (tally_result(backend, &tallies[i]) == OP_INDETERMINATE) return false;
    return true;
}

/* An instance that lost its data counts as "no", but error messages do not count it as a voter. */
static int count_votes(const struct backend_conn *conn, const struct tally *tally) {
    return tally->yes + tally->no - node_set_count(conn->fanout.nonvoters);
}

static void get_owner(const struct backend *backend, const struct lock_grant *grant,
                      char ret[RESP_OWNER_LEN + 1]) {
    const struct redlock_grant *state = grant->priv;

    if (state)
        memcpy(ret, state->owner, sizeof state->owner);
    else
        keys_format_owner(backend, grant->request, redlock_attempt_number(grant->request), ret);
}

/* A release returns as soon as its result is known. A cancellation waits for every responsive
 * instance. */
static enum op_result collect_release_replies(struct backend_conn *conn, bool cancelling,
                                              pawl_error *error) {
    struct tally tally = {0, 0};

    while (cancelling || !are_all_decided(conn->backend, &tally, 1)) {
        int i;
        AUTO_REPLY reply = fanout_next(conn, &i);
        if (!reply) break;

        struct redlock_node *node = &conn->nodes[i];
        if (reply->type != REDIS_REPLY_INTEGER) {
            redlock_record_bad_reply(conn, i, reply);
        } else if (reply->integer) {
            tally.yes++;
        } else if (cancelling || !node_set_has(conn->fanout.interrupted, i)) {
            tally.no++;
        } else {
            /* The request was sent twice, and the first copy may have released the lock. */
            error_set(&node->error, PAWL_EUNREACHABLE, node->name, "%s: the reply was lost",
                      node->name);
        }
    }

    int replies = tally.yes + tally.no;
    if (cancelling && tally.yes && replies >= conn->backend->quorum) return OP_OK;

    enum op_result result = tally_result(conn->backend, &tally);
    return result == OP_INDETERMINATE ? redlock_report_failure(conn, replies, error) : result;
}

/* Releases `grant` on all instances. If it is NULL, cancels every attempt of the request. */
static enum op_result release_lock(struct backend_conn *conn, const struct lock_request *request,
                                   const struct lock_grant *grant, struct deadline deadline,
                                   pawl_error *error) {
    const struct backend *backend = conn->backend;
    struct fanout_request call = FANOUT_SCRIPT(script_release, 3);
    struct grant_args args;
    char channel[INTERNAL_KEY_SIZE];
    char member[QUEUE_MEMBER_SIZE];

    keys_for_lock(backend, request, &args.keys);
    keys_format_member(backend, request, member);
    keys_add_lock(&call.args, &args.keys);
    keys_add_queue_and_turn(&call.args, &args.keys);
    if (grant) {
        get_owner(backend, grant, args.owner);
        resp_arg_string(&call.args, args.owner);
        fanout_add_number(&call, grant->token, args.token);
    } else {
        resp_arg(&call.args, member, OWNER_PREFIX_LEN);
        resp_arg_string(&call.args, "");
    }
    resp_arg_string(&call.args, keys_channel(&backend->config, "", channel));

    /* The request may still be queued on instances that did not grant it. */
    if (!grant || redlock_queued_at_ms(request)) resp_arg_string(&call.args, member);

    fanout_start(conn, &call, redlock_all_nodes(conn), request->ttl_ms, deadline);
    return collect_release_replies(conn, !grant, error);
}

enum op_result redlock_cancel(struct backend_conn *conn, struct lock_request *request,
                              struct deadline deadline, pawl_error *error) {
    redlock_set_action(conn, "cancel the request for", request->name);
    return release_lock(conn, request, NULL, deadline, error);
}

enum op_result redlock_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                               struct deadline deadline, enum op_result ret[], pawl_error *error) {
    for (int i = 0; i < n; i++)
        ret[i] = OP_INDETERMINATE;

    for (int i = 0; i < n; i++) {
        redlock_set_action(conn, "release", grants[i]->request->name);
        ret[i] = release_lock(conn, grants[i]->request, grants[i], deadline, error);
        if (ret[i] == OP_INDETERMINATE) return OP_INDETERMINATE;
    }
    return OP_OK;
}

bool redlock_is_status_reply(const redisReply *reply, int lock_count) {
    return reply->type == REDIS_REPLY_STRING && reply->len == (size_t)lock_count + 1 &&
           reply->str[0] == REPLY_STATUS;
}

/* Reads the replies of commit.lua or verify.lua until the result for all n locks is known. */
static void collect_status_replies(struct backend_conn *conn, struct tally tallies[], int n) {
    while (!are_all_decided(conn->backend, tallies, n)) {
        int i;
        AUTO_REPLY reply = fanout_next(conn, &i);
        if (!reply) return;

        bool votes = !fanout_check_abstention(conn, i, reply, NULL);
        if (votes && !redlock_is_status_reply(reply, n)) {
            redlock_record_bad_reply(conn, i, reply);
            continue;
        }

        for (int j = 0; j < n; j++) {
            if (votes && reply->str[1 + j] == STATUS_HELD)
                tallies[j].yes++;
            else
                tallies[j].no++;
        }

        struct redlock_node *node = &conn->nodes[i];
        if (votes && n == 1 && reply->str[1] != STATUS_HELD)
            error_set(&node->error, PAWL_ELOST, node->name, "%s: does not have the lock",
                      node->name);
    }
}

static void renew_batch(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                        struct grant_args args[], struct deadline deadline,
                        struct tally tallies[]) {
    struct fanout_request call = FANOUT_SCRIPT(script_commit, 1 + 2 * n);
    char meta_key[INTERNAL_KEY_SIZE];

    resp_arg_string(&call.args, keys_metadata(&conn->backend->config, meta_key));
    for (int i = 0; i < n; i++) {
        keys_for_lock(conn->backend, leases[i]->grant->request, &args[i].keys);
        keys_add_lock(&call.args, &args[i].keys);
        keys_add_counter(&call.args, &args[i].keys);
    }

    /* A renewal issues no token, so it is valid in any epoch. */
    resp_arg_string(&call.args, "");
    for (int i = 0; i < n; i++) {
        get_owner(conn->backend, leases[i]->grant, args[i].owner);
        resp_arg_string(&call.args, args[i].owner);
        fanout_add_number(&call, (uint64_t)leases[i]->ttl_ms, args[i].ttl);
        fanout_add_number(&call, leases[i]->grant->token, args[i].token);
    }

    fanout_start(conn, &call, redlock_all_nodes(conn), leases[0]->ttl_ms, deadline);
    collect_status_replies(conn, tallies, n);
}

enum op_result redlock_renew(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                             struct deadline deadline, enum op_result ret[],
                             int64_t ret_remaining_ms[], pawl_error *error) {
    struct grant_args *args = malloc((size_t)(n < RENEW_BATCH ? n : RENEW_BATCH) * sizeof *args);
    if (!args) return redlock_out_of_memory(error);

    for (int first = 0; first < n; first += RENEW_BATCH) {
        struct tally tallies[RENEW_BATCH] = {{0, 0}};
        int count = n - first < RENEW_BATCH ? n - first : RENEW_BATCH;

        redlock_set_action(conn, n == 1 ? "renew" : "renew several locks, including",
                           leases[first]->grant->request->name);
        renew_batch(conn, leases + first, count, args, deadline, tallies);

        for (int i = 0; i < count; i++) {
            enum op_result result = tally_result(conn->backend, &tallies[i]);
            ret[first + i] = result;
            ret_remaining_ms[first + i] = result == OP_OK ? leases[first + i]->ttl_ms : 0;
            if (result == OP_INDETERMINATE)
                redlock_report_no_quorum(conn, count_votes(conn, &tallies[i]), error);
        }
    }
    free(args);
    return OP_OK;
}

enum op_result redlock_verify(struct backend_conn *conn, const struct lock_grant *grant,
                              struct deadline deadline, pawl_error *error) {
    struct fanout_request call = FANOUT_SCRIPT(script_verify, 2);
    struct grant_args args;
    struct tally tally = {0, 0};
    char meta_key[INTERNAL_KEY_SIZE];

    redlock_set_action(conn, "verify", grant->request->name);
    keys_for_lock(conn->backend, grant->request, &args.keys);
    get_owner(conn->backend, grant, args.owner);
    resp_arg_string(&call.args, keys_metadata(&conn->backend->config, meta_key));
    keys_add_lock(&call.args, &args.keys);
    resp_arg_string(&call.args, args.owner);
    fanout_add_number(&call, grant->token, args.token);

    fanout_start(conn, &call, redlock_all_nodes(conn), grant->request->ttl_ms, deadline);
    collect_status_replies(conn, &tally, 1);

    enum op_result result = tally_result(conn->backend, &tally);
    if (result == OP_INDETERMINATE) redlock_report_failure(conn, count_votes(conn, &tally), error);
    return result;
}

void redlock_free_grant(struct lock_grant *grant, bool forked) {
    (void)forked;
    free(grant->priv);
    grant->priv = NULL;
}
