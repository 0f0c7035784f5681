/* Scans the slots of a semaphore. A lock is held if it has any key. The transaction contains only
 * reads, so etcd does not append it to the Raft log. */
#include "backends/etcd/scan.h"
#include "backends/etcd/txn.h"
#include <ctype.h>

enum { FIRST_SLOT, OTHER_SLOTS };

/* Parses the "NUMBER/" after `offset`. Returns -1 if the key belongs to no slot. */
static int slot_of_key(ProtobufCBinaryData key, size_t offset, int n_slots) {
    int slot = 0;
    size_t i = offset;

    for (; i < key.len && isdigit(key.data[i]) && slot <= n_slots; i++)
        slot = 10 * slot + key.data[i] - '0';

    bool is_number = i > offset && i < key.len && key.data[i] == '/' &&
                     (key.data[offset] != '0' || i == offset + 1);
    return is_number && slot != 1 && slot <= n_slots ? slot : -1;
}

static void on_scanned(struct etcd_task *task, const void *reply) {
    const Pb__TxnResponse *response = txn_check_reply(task, reply);
    if (!response) return;

    struct slot_scan *scan = task->call->scan;
    const Pb__RangeResponse *others = txn_range_at(response, OTHER_SLOTS);
    struct lock_keys keys;
    lock_keys_for_name(task->conn->backend, scan->name, strlen(scan->name), &keys);

    if (range_first(txn_range_at(response, FIRST_SLOT))) slot_set_add(&scan->held, 1);
    for (size_t i = 0; others && i < others->n_kvs; i++) {
        int slot = slot_of_key(others->kvs[i]->key, strlen(keys.start), scan->n_slots);
        if (slot >= 0) slot_set_add(&scan->held, slot);
    }
    etcd_task_finish(task, OP_OK);
}

void etcd_scan(struct backend_conn *conn, struct call *call) {
    const char *name = call->scan->name;
    struct etcd_task *task = etcd_task_for_call(conn, call, "acquire", name);
    task->lock_unchanged = true;

    /* The keys of the first slot start with "NAME/", and those of the others with "NAME#". */
    struct lock_keys first, others;
    lock_keys_for_name(conn->backend, name, strlen(name), &first);
    others = first;
    others.start[strlen(others.start) - 1] = '#';
    others.end[strlen(others.end) - 1] = '#' + 1;

    struct txn txn;
    txn_init(&txn);
    const struct lock_keys *ranges[] = {[FIRST_SLOT] = &first, [OTHER_SLOTS] = &others};
    for (int i = FIRST_SLOT; i <= OTHER_SLOTS; i++) {
        Pb__RangeRequest *range = txn_get(&txn, TXN_THEN, ranges[i]->start);
        range->range_end = text_bytes(ranges[i]->end);
        range->keys_only = true;
    }
    txn_send(task, &txn, on_scanned);
}
