/* Sends acquires or releases that are ready together as one transaction.
 *
 * Most of a write's cost is its entry in the Raft log, whatever the number of keys. A call that may
 * share a request is therefore held back until the flush, which the core makes as soon as it has
 * submitted the calls that are ready. A lone call does not wait, and sends its usual request.
 *
 * Each member of a batch builds its own transaction, and the batch joins their parts:
 *
 *     member   IF a is free              THEN put a          ELSE read a
 *     member   IF b is free              THEN put b          ELSE read b
 *     batch    IF a is free, b is free   THEN put a, put b   ELSE read a, read b
 *
 * If all conditions hold, each member gets its part of the reply. Otherwise nothing is written, and
 * the reads show whose conditions were false. Those members get their part of the reply, and the
 * others form a smaller batch. Nested transactions would save that second request. But many
 * releases of etcd check neither permissions nor the storage quota inside them.
 *
 * All keys that one transaction creates have the same revision. The revision is a key's position in
 * its queue, and determines its token. So a batch never has two members with the same name.
 *
 * etcd refuses a whole transaction for one forbidden key or expired lease. The core then repeats
 * each call by itself, so that it gets its own result and error message. */
#ifndef PAWL_BACKENDS_ETCD_BATCH_H
#define PAWL_BACKENDS_ETCD_BATCH_H
#include "backends/etcd/conn.h"

struct lock_keys;
struct txn;

/* Only calls of the same kind share a batch. */
struct batch_kind {
    /* Fills an empty transaction, and returns the handler of its reply. If its conditions can be
     * false, the TXN_ELSE branch must then find a key. Unless the request is for a shared lock,
     * that branch must find no key while they are true. */
    etcd_reply_fn *(*build)(const struct etcd_task *, const struct lock_keys *, struct txn *);

    /* Sends the request of a call that is in no batch. It receives a NULL reply. */
    etcd_reply_fn *send_alone;
};

/* Holds the task of an acquire or a release back until the next flush, if its call allows that. */
void etcd_batch_add(struct etcd_task *task, const struct batch_kind *kind);

/* Implements conn_ops.flush. */
enum conn_status etcd_batch_flush(struct backend_conn *conn, pawl_error *error);
#endif
