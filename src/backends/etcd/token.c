/* An update of the base has these steps:
 *
 *   read the base -> read the member's clock -> [read its start time] -> write the base
 *
 * It ends early if the base is current, and starts again if another client wrote first. */
#include "backends/etcd/token.h"
#include "backends/etcd/cluster.h"
#include "backends/etcd/identity.h"
#include "backends/etcd/txn.h"
#include "base/token.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define CONFLICT_LAG_US 100000 /* How far a concurrent update may be behind this one. */
#define CLOCK_ERROR_US 2000000 /* How far two readings of the same time can differ. */
#define MAX_CONFLICTS 20       /* Updates only raise the base, so conflicts end soon. */

struct token_update {
    struct etcd_task task; /* Must be first. */
    bool advance;
    uint64_t advance_to;
    int conflicts;

    struct token_base base;
    Pb__Header header; /* from the reply that contained the base */
    int64_t now_us;    /* the time to raise the counter to */

    LIST_OF(etcd_task) waiting;
    pawl_error error;
};

static struct token_update *update_of(struct etcd_task *task) {
    return (struct token_update *)(void *)task;
}

static int64_t last_token(const struct token_update *update) {
    return update->base.base + update->header.revision;
}

/* If the counter restarts, the last token cannot confirm either clock. The clocks of the client and
 * the member must then agree. */
static bool is_restart(const struct token_update *update) {
    return update->advance || update->base.mod_revision == 0 ||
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
    struct token_update *update = update_of(task);
    update->now_us = now_us;

    /* Even a recent base may be from a snapshot, unless it was written during this update. */
    int64_t allowed_lag_us = update->conflicts > 0 ? CONFLICT_LAG_US : 0;
    if (!is_restart(update) && last_token(update) + allowed_lag_us >= now_us) {
        etcd_task_finish(task, OP_OK);
        return;
    }

    /* A counter that is ahead of the clock skips a second. A coarse reading must not cause that. */
    int64_t lead_us = last_token(update) - now_us;
    if (lead_us > 0 && lead_us < CLOCK_ERROR_US) now_us += lead_us;

    int64_t raised =
        (int64_t)token_advanced_value((uint64_t)last_token(update), now_us, update->advance_to);
    int64_t since = is_restart(update) ? raised : update->base.since;
    /* A waiter has an older revision, and its token must be above advance_to as well. */
    int64_t base = max_i64(raised - update->header.revision, (int64_t)update->advance_to);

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

static void compare_clocks(struct etcd_task *task, int64_t member_us) {
    const struct token_update *update = update_of(task);
    int64_t client_us = clock_wall_us();
    int64_t now_us = member_us;
    bool trusted = is_restart(update) ? token_clocks_agree(member_us, client_us)
                                      : token_choose_time((uint64_t)last_token(update), member_us,
                                                          client_us, &now_us);
    if (trusted) {
        raise_base(task, now_us);
        return;
    }

    long long hours = (llabs(client_us - member_us) + TOKEN_HOUR_US / 2) / TOKEN_HOUR_US;
    etcd_skip_endpoint(task->conn->backend, task->conn->endpoint, task->conn->address.id);
    etcd_task_fail(task, OP_FAILED, PAWL_EUNSAFE,
                   "the clock of this client is %lld hours %s the server's, and tokens depend on "
                   "the time; correct the wrong clock (nothing was changed)",
                   hours, client_us > member_us ? "ahead of" : "behind");
}

/* Bits 8 to 47 of a lease ID that etcd chooses hold the member's start time in milliseconds, plus
 * one for every 256 requests since. near_us must be within 17 years of that time. */
static int64_t member_start_us(int64_t lease_id, int64_t near_us) {
    const int64_t period_ms = INT64_C(1) << 40;
    int64_t earliest_ms = near_us / 1000 - period_ms / 2;
    return (earliest_ms + (((lease_id >> 8) - earliest_ms) & (period_ms - 1))) * 1000;
}

/* The member's start time is enough to cover a restore, which restarts all members. It also exposes
 * a client that is behind, but not one that is ahead. */
static void on_start_time_read(struct etcd_task *task, const void *reply) {
    const Pb__LeaseGrantResponse *lease = reply;
    bool restart = is_restart(update_of(task));
    int64_t client_us = clock_wall_us();
    int64_t start_us =
        member_start_us(lease->id, restart ? client_us : last_token(update_of(task)));

    if (start_us <= client_us)
        raise_base(task, restart ? client_us : start_us);
    else
        compare_clocks(task, start_us);
}

/* The lease has no keys and expires by itself. */
static void read_start_time(struct etcd_task *task) {
    static const struct etcd_method method = {"/etcdserverpb.Lease/LeaseGrant",
                                              &pb__lease_grant_response__descriptor, GRPC_OK};
    Pb__LeaseGrantRequest request = PB__LEASE_GRANT_REQUEST__INIT;
    request.ttl = 1;
    etcd_task_send(task, &method, &request.base, on_start_time_read);
}

/* The member reports whole seconds. If the client's clock is consistent with that, it supplies the
 * fraction. */
static int64_t refine_date_us(const struct etcd_task *task, int64_t date_us) {
    int64_t client_us = clock_wall_us();
    int64_t latest_us = date_us + 1000000 + (clock_now_ns() - task->sent_ns) / 1000;
    return client_us >= date_us && client_us <= latest_us ? client_us : date_us;
}

static void on_clock_read(struct etcd_task *task, const void *reply) {
    int64_t date_us = *(const int64_t *)reply;
    if (date_us)
        compare_clocks(task, refine_date_us(task, date_us));
    else
        read_start_time(task);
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

    if (!is_restart(update) && update->conflicts > 0)
        raise_base(task, update->now_us); /* The winner has usually reached this time. */
    else
        etcd_task_read_clock(task, on_clock_read);
}

/* --- preparing a connection --- */

/* The update's error names the lock of the first waiter. Each waiter's error must name its own. */
static void fail_waiter(struct etcd_task *waiter, const struct token_update *update) {
    struct http2 *http = waiter->conn->http;
    http2_set_context(http, update->task.context.action, update->task.context.name);
    const char *prefix = http2_error_prefix(http);
    const char *message = update->error.message;
    size_t length = strlen(prefix);

    if (strncmp(message, prefix, length) == 0 && strncmp(message + length, ": ", 2) == 0) {
        etcd_task_fail(waiter, OP_FAILED, update->error.code, "%s", message + length + 2);
    } else {
        error_copy(waiter->error, &update->error);
        etcd_task_finish(waiter, OP_FAILED);
    }
}

static void on_prepared(struct etcd_task *task) {
    struct token_update *update = update_of(task);
    task->conn->token_update = NULL;
    task->conn->ready_to_grant = task->result == OP_OK;

    list_for_each_safe (waiter, &update->waiting, link) {
        list_remove(&update->waiting, waiter, link);
        if (task->result == OP_OK)
            waiter->on_reply(waiter, NULL);
        else
            fail_waiter(waiter, update);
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

static void on_clock_inspected(struct etcd_task *task, const void *reply) {
    int64_t date_us = *(const int64_t *)reply;
    update_of(task)->now_us = date_us ? refine_date_us(task, date_us) : clock_wall_us();
    etcd_task_finish(task, OP_OK);
}

static void on_base_inspected(struct etcd_task *task, const void *reply) {
    if (store_base(task, reply)) etcd_task_read_clock(task, on_clock_inspected);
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
                               .last = (uint64_t)last_token(&state),
                               .clock_us = state.now_us};
    snprintf(ret->stored_id, sizeof ret->stored_id, "cluster %" PRIx64 " term %" PRIu64,
             state.base.cluster, state.base.term);
    snprintf(ret->server_id, sizeof ret->server_id, "cluster %" PRIx64 " term %" PRIu64,
             state.header.cluster_id, state.header.raft_term);
    return OP_OK;
}
