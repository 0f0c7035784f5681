/* Scans the slots of a semaphore. A slot counts as held if its keys rule out a quorum. An instance
 * that has lost its data makes slots appear free, which only causes an acquire. */
#include "backends/redlock/scan.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/fanout.h"
#include "backends/redlock/keys.h"
#include <stdlib.h>
#include <string.h>

struct scan {
    struct fanout fanout;
    struct call *call;
    int n_replies;
    unsigned char n_held[]; /* instances per slot */
};

static void finish_scan(void *data) {
    struct scan *scan = data;
    const struct backend *backend = scan->fanout.conn->backend;
    struct call *call = scan->call;
    bool has_quorum = scan->n_replies >= backend->quorum;

    for (int slot = 0; slot <= call->scan->n_slots; slot++)
        if (redlock_blocks_quorum(backend, scan->n_held[slot]))
            slot_set_add(&call->scan->held, slot);

    if (!has_quorum) redlock_explain_failure(&scan->fanout, &call->error);
    fanout_complete_call(call, has_quorum ? OP_OK : OP_FAILED);
    fanout_destroy(&scan->fanout);
    free(scan);
}

static void on_reply(void *data, int node, redisReply **reply) {
    struct scan *scan = data;
    int n = scan->call->scan->n_slots + 1;

    if (!resp_is_flags(*reply, 0, n)) {
        fanout_record_bad_reply(&scan->fanout, node, *reply);
        return;
    }

    for (int slot = 0; slot < n; slot++)
        if ((*reply)->str[slot] == '1') scan->n_held[slot]++;
    if (++scan->n_replies == scan->fanout.conn->backend->quorum) finish_scan(scan);
}

void redlock_scan(struct backend_conn *conn, struct call *call) {
    static const struct fanout_handlers handlers = {on_reply, finish_scan};
    const char *name = call->scan->name;
    struct scan *scan = calloc(1, sizeof *scan + (size_t)call->scan->n_slots + 1);
    if (!scan) {
        call_complete(call, redlock_out_of_memory(&call->error));
        return;
    }

    struct fanout_request request;
    struct redlock_keys keys;
    char n_slots[DECIMAL_SIZE];
    fanout_request_init(&request, &redlock_script_scan, 1);
    keys_for_lock(conn->backend, name, strlen(name), &keys);
    keys_add_lock(&request.args, &keys);
    fanout_add_number(&request, (uint64_t)call->scan->n_slots, n_slots);

    scan->call = call;
    fanout_init_call(&scan->fanout, conn, call, "acquire", &(struct lock_request){.name = name},
                     scan);
    fanout_start(&scan->fanout, &request, redlock_all_nodes(conn), ALL_REPLIES, &handlers);
}
