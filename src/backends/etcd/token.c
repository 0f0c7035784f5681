/* An update of the base has these steps:
 *
 *   read the base -> read the member's start time -> write the base
 *
 * It ends early if the base is current, and starts again if another client wrote first. */
#include "backends/etcd/token.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/identity.h"
#include "backends/etcd/txn.h"
#include "base/token.h"
#include "os/clock.h"
#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SLOW_CLIENT_US 60000000 /* A client that is this far behind still counts as correct. */
#define MAX_CONFLICTS 20        /* Updates only raise the base, so conflicts end soon. */

struct token_update {
    struct etcd_task task; /* Must be first. */
    bool advance;
    uint64_t advance_to;
    int conflicts;

    struct token_base base;
    Pb__Header header; /* from the reply that contained the base */
    int64_t start_us;  /* the start time of the member */

    LIST_OF(etcd_task) waiting;
    pawl_error error;
};

static struct token_update *update_of(struct etcd_task *task) {
    return (struct token_update *)(void *)task;
}

static int64_t last_token(const struct token_update *update) {
    return update->base.base + update->header.revision;
}

static bool is_first_use(const struct token_update *update) {
    return update->base.mod_revision == 0;
}

/* Whether the counter starts again: at first use, in an advance, or after a visible restore. */
static bool is_restart(const struct token_update *update) {
    return update->advance || is_first_use(update) ||
           update->base.cluster != update->header.cluster_id ||
           update->header.raft_term < update->base.term;
}

bool etcd_token_parse_base(const Pb__RangeResponse *range, struct token_base *ret) {
    char text[128];
    struct token_base base = {0};
    int end = 0;
    size_t length = range && range->n_kvs == 1 ? range->kvs[0]->value.len : 0;

    if (length == 0 || length >= sizeof text) return false;
    memcpy(text, range->kvs[0]->value.data, length);
    text[length] = 0;
    if (sscanf(text, "%" SCNd64 " %" SCNd64 " %" SCNu64 " %" SCNu64 "%n", &base.since, &base.base,
               &base.term, &base.cluster, &end) != 4 ||
        text[end] || base.since < 0 || base.base < 0 || base.base > (int64_t)TOKEN_MAX)
        return false;

    base.mod_revision = range->kvs[0]->mod_revision;
    *ret = base;
    return true;
}

static void read_base(struct etcd_task *task, etcd_reply_fn *on_reply) {
    static const struct etcd_method method = {"/etcdserverpb.KV/Range",
                                              &pb__range_response__descriptor, GRPC_OK};
    char key[INTERNAL_KEY_SIZE];
    etcd_token_key(&task->conn->backend->config, key);

    Pb__RangeRequest request = PB__RANGE_REQUEST__INIT;
    request.key = text_bytes(key);
    etcd_task_send(task, &method, &request.base, on_reply);
}

/* Stores the reply to read_base. If it is invalid, this fails the task and returns false. */
static bool store_base(struct etcd_task *task, const Pb__RangeResponse *range) {
    const struct etcd_config *config = &task->conn->backend->config;
    if (!etcd_check_header(task, range->header)) return false;
    if (range->header->revision > (int64_t)TOKEN_MAX) {
        etcd_task_protocol_error(task);
        return false;
    }

    struct token_update *update = update_of(task);
    update->header = *range->header;
    update->base = (struct token_base){0};
    if (config->revision_tokens || range->n_kvs == 0 || etcd_token_parse_base(range, &update->base))
        return true;

    char key[INTERNAL_KEY_SIZE];
    etcd_token_key(config, key);
    etcd_task_fail(task, OP_FAILED, PAWL_EUNSAFE,
                   "the key %s does not contain a valid token base, so tokens could decrease; "
                   "inspect it with etcdctl (nothing was changed)",
                   key);
    return false;
}

static etcd_reply_fn on_base_read;

static void on_base_written(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    if (response->succeeded)
        etcd_task_finish(task, OP_OK);
    else if (++update_of(task)->conflicts < MAX_CONFLICTS)
        read_base(task, on_base_read);
    else
        etcd_task_fail(task, OP_FAILED, PAWL_EUNREACHABLE,
                       "too many concurrent updates of the token base; try again");
}

static void raise_base(struct etcd_task *task, int64_t now_us) {
    const struct token_update *update = update_of(task);
    if (!is_restart(update) && last_token(update) >= now_us) {
        etcd_task_finish(task, OP_OK);
        return;
    }

    int64_t raised =
        (int64_t)token_advanced_value((uint64_t)last_token(update), now_us, update->advance_to);
    int64_t since = is_restart(update) ? raised : update->base.since;
    /* A waiter has an older revision, and its token must be above advance_to as well. */
    int64_t base = max_i64(raised - update->header.revision, (int64_t)update->advance_to);
    assert(base >= update->base.base);
    assert(base + update->header.revision >= now_us);

    char key[INTERNAL_KEY_SIZE];
    char value[128];
    etcd_token_key(&task->conn->backend->config, key);
    snprintf(value, sizeof value, "%" PRId64 " %" PRId64 " %" PRIu64 " %" PRIu64, since, base,
             update->header.raft_term, update->header.cluster_id);

    struct txn txn;
    txn_init(&txn);
    txn_if_modified_at(&txn, text_bytes(key), update->base.mod_revision);
    txn_put(&txn, key, text_bytes(value), NO_LEASE);
    txn_send(task, &txn, on_base_written);
}

static long long hours_between(int64_t earlier_us, int64_t later_us) {
    return (later_us - earlier_us + TOKEN_HOUR_US / 2) / TOKEN_HOUR_US;
}

/* Only the start time and the counter can confirm the client's clock. On a member that has run for
 * long, a correct clock looks like one that is ahead, so the user must name the time. */
static void advance_to_client_clock(struct etcd_task *task, int64_t client_us) {
    const struct token_update *update = update_of(task);
    int64_t known_us = max_i64(update->start_us, last_token(update));
    if (client_us - known_us > TOKEN_SKEW_US) {
        etcd_task_fail(task, OP_FAILED, PAWL_EUNSAFE,
                       "etcd cannot confirm this client's clock, which is %lld hours after the "
                       "member's start and the last token; if the clock is correct, pass --to "
                       "$(date +%%s%%6N) (nothing was changed)",
                       hours_between(known_us, client_us));
        return;
    }

    /* An advance skips about a million tokens if the counter is ahead of the given time. A client
     * whose clock is only a little slow must not cause that, so it uses the known time instead of
     * its own. */
    if (known_us - client_us > SLOW_CLIENT_US)
        raise_base(task, max_i64(client_us, update->start_us));
    else
        raise_base(task, max_i64(client_us, known_us));
}

static void choose_time(struct etcd_task *task) {
    const struct token_update *update = update_of(task);
    int64_t client_us = clock_wall_us();
    int64_t now_us = update->start_us;

    /* If the member's start time and the client's clock disagree, the last token normally decides
     * which one is right. A counter that starts again is no evidence, so the start time must then
     * be plausible by the client's clock. */
    bool plausible = is_restart(update)
                         ? update->start_us - client_us <= TOKEN_SKEW_US
                         : token_choose_start_time((uint64_t)last_token(update), update->start_us,
                                                   client_us, &now_us);
    if (!plausible) {
        etcd_skip_endpoint(task->conn->backend, task->conn->endpoint, task->conn->address.id);
        etcd_task_fail(task, OP_FAILED, PAWL_EUNSAFE,
                       "the clock of this client is %lld hours behind the server's start time, and "
                       "tokens depend on the time; correct the wrong clock, and restart the member "
                       "if it was the server's (nothing was changed)",
                       hours_between(client_us, update->start_us));
        return;
    }

    if (is_first_use(update))
        raise_base(task, max_i64(now_us, client_us));
    else if (update->advance_to)
        raise_base(task, max_i64(now_us, last_token(update)));
    else if (update->advance)
        advance_to_client_clock(task, client_us);
    else
        raise_base(task, now_us);
}

void etcd_token_request_lease_id(struct etcd_task *task, etcd_reply_fn *on_reply) {
    static const struct etcd_method method = {"/etcdserverpb.Lease/LeaseGrant",
                                              &pb__lease_grant_response__descriptor, GRPC_OK};
    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    request.ttl = 1;
    etcd_task_send(task, &method, &request.base, on_reply);
}

int64_t etcd_token_start_us(int64_t lease_id, int64_t near_us) {
    const int64_t period_ms = INT64_C(1) << 40;
    const int64_t year_2026_ms = INT64_C(1767225600000); /* An unset clock shows 1970. */
    int64_t earliest_ms = max_i64(near_us / 1000, year_2026_ms) - period_ms / 2;
    return (earliest_ms + (((lease_id >> 8) - earliest_ms) & (period_ms - 1))) * 1000;
}

static void on_lease_id(struct etcd_task *task, const void *reply) {
    const Pb__LeaseGrantResponse *lease = reply;
    struct token_update *update = update_of(task);
    int64_t near_us = is_first_use(update) ? clock_wall_us() : last_token(update);
    update->start_us = etcd_token_start_us(lease->id, near_us);
    choose_time(task);
}

static void on_base_read(struct etcd_task *task, const void *reply) {
    struct token_update *update = update_of(task);
    if (!store_base(task, reply)) return;

    enum op_result result =
        etcd_check_cluster_id(task->conn, update->header.cluster_id, task->error);
    if (result != OP_OK || task->conn->backend->config.revision_tokens) {
        etcd_task_finish(task, result);
        return;
    }

    if (update->conflicts > 0)
        choose_time(task);
    else
        etcd_token_request_lease_id(task, on_lease_id);
}

/* --- preparing a connection --- */

static void on_prepared(struct etcd_task *task) {
    struct token_update *update = update_of(task);
    task->conn->token_update = NULL;
    task->conn->ready_to_grant = task->result == OP_OK;

    list_for_each_safe (waiter, &update->waiting, link) {
        list_remove(&update->waiting, waiter, link);
        if (task->result == OP_OK)
            waiter->on_reply(waiter, NULL);
        else
            etcd_task_fail_like(waiter, OP_FAILED, task);
    }
    free(update);
}

void etcd_token_prepare(struct etcd_task *task, etcd_reply_fn *on_ready) {
    struct backend_conn *conn = task->conn;
    const struct etcd_config *config = &conn->backend->config;
    if (config->revision_tokens && config->n_hosts < 2) conn->ready_to_grant = true;
    if (conn->ready_to_grant) {
        on_ready(task, NULL);
        return;
    }

    task->on_reply = on_ready;
    if (conn->token_update) {
        list_append(&conn->token_update->waiting, task, link);
        return;
    }

    struct token_update *update = calloc(1, sizeof *update);
    if (!update) {
        etcd_task_finish(task, etcd_out_of_memory(task->error));
        return;
    }

    update->error = (pawl_error)PAWL_ERROR_INIT;
    update->task = (struct etcd_task){
        .conn = conn,
        .context = task->context,
        .error = &update->error,
        .on_finish = on_prepared,
    };
    list_append(&update->waiting, task, link);
    conn->token_update = update;
    read_base(&update->task, on_base_read);
}

/* --- pawl token --- */

static void on_base_inspected(struct etcd_task *task, const void *reply) {
    if (store_base(task, reply)) etcd_task_finish(task, OP_OK);
}

static enum op_result advance_base(struct backend_conn *conn, uint64_t to, struct deadline deadline,
                                   pawl_error *error) {
    struct token_update update = {
        .task = etcd_blocking_task(conn, error), .advance = true, .advance_to = to};
    read_base(&update.task, on_base_read);
    return etcd_wait(&update.task, deadline);
}

enum op_result etcd_token_get_or_advance(struct backend_conn *conn, bool advance, uint64_t to,
                                         struct deadline deadline, struct token_info *ret,
                                         pawl_error *error) {
    if (conn->backend->config.revision_tokens) {
        error_set(
            error, PAWL_EUNSUPPORTED, http2_node(conn->http),
            "cannot show or advance tokens: with token=revision, pawl keeps no token counter");
        return OP_FAILED;
    }

    etcd_set_context(conn, advance ? "advance the token counter" : "read the token counter", NULL);
    enum op_result result = advance ? advance_base(conn, to, deadline, error) : OP_OK;
    if (result != OP_OK) return result;

    struct token_update state = {.task = etcd_blocking_task(conn, error)};
    read_base(&state.task, on_base_inspected);
    result = etcd_wait(&state.task, deadline);
    if (result != OP_OK) return result;

    *ret = (struct token_info){.since = (uint64_t)state.base.since,
                               .last = (uint64_t)last_token(&state)};
    snprintf(ret->stored_id, sizeof ret->stored_id, "cluster %" PRIx64 " term %" PRIu64,
             state.base.cluster, state.base.term);
    snprintf(ret->server_id, sizeof ret->server_id, "cluster %" PRIx64 " term %" PRIu64,
             state.header.cluster_id, state.header.raft_term);
    return OP_OK;
}
