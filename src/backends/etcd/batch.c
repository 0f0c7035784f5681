#include "backends/etcd/batch.h"
#include "backends/etcd/txn.h"
#include <assert.h>
#include <stdlib.h>

/* A branch of a member has at most four operations, and --max-txn-ops is 128 by default. With the
 * longest names, such a batch has less than a third of the default --max-request-bytes. */
#define MAX_MEMBERS 32

struct member {
    struct etcd_task *task;
    etcd_reply_fn *on_reply;
    struct lock_keys keys;
    struct txn txn;
};

struct batch {
    struct etcd_task task; /* Must be first. */
    pawl_error error;
    bool answered; /* The members have received the reply. */
    int n;
    struct member members[];
};

static void send_batches(struct etcd_task_list *ready);

static struct batch *batch_of(struct etcd_task *task) {
    return (struct batch *)(void *)task;
}

static const struct lock_request *request_of(const struct etcd_task *task) {
    return task->call->request ? task->call->request : task->call->grant->request;
}

/* --- replies --- */

/* Makes the core repeat the call by itself. Use it only if the batch has had no effect. */
static void repeat_alone(struct etcd_task *task) {
    task->call->unbatched = true;
    etcd_task_finish(task, OP_FAILED);
}

static size_t count_ops(const struct member *member, const Pb__TxnResponse *response) {
    return response->succeeded ? member->txn.request.n_success : member->txn.request.n_failure;
}

static bool has_found_key(const Pb__TxnResponse *response) {
    for (size_t i = 0; i < response->n_responses; i++)
        if (range_first(txn_range_at(response, i))) return true;
    return false;
}

/* If a condition was false, the reads must have found a key. Otherwise no member would leave the
 * batch, and the batch would be repeated forever. */
static bool is_valid(const struct batch *batch, const Pb__TxnResponse *response) {
    size_t n_ops = 0;
    for (int i = 0; i < batch->n; i++)
        n_ops += count_ops(&batch->members[i], response);
    return response->n_responses == n_ops && (response->succeeded || has_found_key(response));
}

static void on_batch_reply(struct etcd_task *task, const void *reply) {
    struct batch *batch = batch_of(task);
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;
    if (!is_valid(batch, response)) {
        etcd_task_protocol_error(task);
        return;
    }

    struct etcd_task_list unblocked = {0};
    Pb__TxnResponse part = *response;
    for (int i = 0; i < batch->n; i++) {
        struct member *member = &batch->members[i];
        part.n_responses = count_ops(member, response);

        if (!part.succeeded && !has_found_key(&part))
            list_append(&unblocked.tasks, member->task, link);
        else if (!part.succeeded && request_of(member->task)->shared)
            repeat_alone(member->task); /* The key may be that of another reader. */
        else
            member->on_reply(member->task, &part);
        part.responses += part.n_responses;
    }

    batch->answered = true;
    etcd_task_finish(task, OP_OK);
    send_batches(&unblocked);
}

static void on_batch_finished(struct etcd_task *task) {
    struct batch *batch = batch_of(task);

    /* etcd reports its limits on operations and bytes with this status, and has no call to read
     * them. Later batches are therefore half as large. That is harmless if the status had another
     * cause. */
    if (task->grpc_status == GRPC_INVALID) task->conn->reduced_batch_size = batch->n / 2;

    for (int i = 0; i < batch->n && !batch->answered; i++) {
        if (task->result == OP_FAILED)
            repeat_alone(batch->members[i].task);
        else
            etcd_task_fail_like(batch->members[i].task, OP_INDETERMINATE, task);
    }
    free(batch);
}

/* --- sending --- */

static void join_transactions(Pb__TxnRequest *joined, const Pb__TxnRequest *part) {
    for (size_t i = 0; i < part->n_compare; i++)
        joined->compare[joined->n_compare++] = part->compare[i];
    for (size_t i = 0; i < part->n_success; i++)
        joined->success[joined->n_success++] = part->success[i];
    for (size_t i = 0; i < part->n_failure; i++)
        joined->failure[joined->n_failure++] = part->failure[i];
}

/* Returns false if memory is exhausted. */
static bool send_batch(struct etcd_task *const tasks[], int n) {
    struct batch *batch = malloc(sizeof *batch + (size_t)n * sizeof *batch->members);
    if (!batch) return false;

    *batch = (struct batch){.error = PAWL_ERROR_INIT, .n = n};
    batch->task = (struct etcd_task){
        .conn = tasks[0]->conn,
        .context = {tasks[0]->context.action, NULL},
        .error = &batch->error,
        .on_finish = on_batch_finished,
    };

    Pb__Compare *conditions[MAX_MEMBERS * TXN_MAX_CONDITIONS];
    Pb__RequestOp *then_ops[MAX_MEMBERS * TXN_MAX_OPS], *else_ops[MAX_MEMBERS * TXN_MAX_OPS];
    Pb__TxnRequest joined = PB__TXN_REQUEST__INIT;
    joined.compare = conditions;
    joined.success = then_ops;
    joined.failure = else_ops;

    for (int i = 0; i < n; i++) {
        struct member *member = &batch->members[i];
        member->task = tasks[i];
        lock_keys_for_request(tasks[i]->conn->backend, request_of(tasks[i]), &member->keys);
        txn_init(&member->txn);
        member->on_reply = tasks[i]->batch_kind->build(tasks[i], &member->keys, &member->txn);
        join_transactions(&joined, &member->txn.request);
    }

    etcd_task_send(&batch->task, &etcd_txn, &joined.base, on_batch_reply);
    return true;
}

static bool can_join(const struct etcd_task *task, struct etcd_task *const members[], int n) {
    for (int i = 0; i < n; i++) {
        if (task->batch_kind != members[i]->batch_kind) return false;
        if (strcmp(request_of(task)->name, request_of(members[i])->name) == 0) return false;
    }
    return true;
}

static void send_batches(struct etcd_task_list *ready) {
    while (!list_is_empty(&ready->tasks)) {
        struct etcd_task *members[MAX_MEMBERS];
        int reduced_size = list_first(&ready->tasks)->conn->reduced_batch_size;
        int limit = reduced_size > 0 ? reduced_size : MAX_MEMBERS;
        int n = 0;

        list_for_each_safe (task, &ready->tasks, link) {
            if (!can_join(task, members, n)) continue;
            list_remove(&ready->tasks, task, link);
            members[n++] = task;
            if (n == limit) break;
        }

        if (n > 1 && send_batch(members, n)) continue;
        for (int i = 0; i < n; i++)
            members[i]->batch_kind->send_alone(members[i], NULL);
    }
}

void etcd_batch_add(struct etcd_task *task, const struct batch_kind *kind) {
    assert(!task->had_effect); /* A refused batch counts as a call without any effect. */
    task->batch_kind = kind;
    if (task->call->may_batch)
        list_append(&task->conn->ready.tasks, task, link);
    else
        kind->send_alone(task, NULL);
}

enum conn_status etcd_batch_flush(struct backend_conn *conn, pawl_error *error) {
    send_batches(&conn->ready);
    return etcd_flush(conn, error);
}
