/* Runs one script for several grants, and counts the votes for each of them.
 *
 * The grants of a batch can be on different instances, so each entry is a separate vote. It is
 * confirmed when a quorum has the lock, and rejected when so many instances lack it or do not vote
 * that no quorum can have it. A missing or malformed reply counts for neither side. A batch holds a
 * reference to each grant, because late replies and repairs can outlast the lock. */
#ifndef PAWL_BACKENDS_REDLOCK_BATCH_H
#define PAWL_BACKENDS_REDLOCK_BATCH_H
#include "backends/redlock/fanout.h"
#include "backends/redlock/grant.h"

struct batch_entry {
    struct redlock_grant *grant;
    int64_t ttl_ms;
    node_set held;
    node_set not_held; /* includes the instances that do not vote */
};

struct batch {
    struct fanout fanout;
    struct call *call; /* valid until it completes; NULL for a repair */
    bool may_shorten;  /* see lease_renewal */
    bool repeatable;   /* an instance did not vote, but may do so right after a recovery */
    int repeats;
    int n;
    struct batch_entry entries[];
};

/* The caller initializes the fanout. Returns NULL if out of memory. */
struct batch *batch_new(int capacity);
void batch_add(struct batch *batch, struct redlock_grant *grant, int64_t ttl_ms);
void batch_free(void *batch);

/* Sends commit.lua to all instances. `new_ceiling` is 0 for a renewal. */
void batch_commit(struct batch *batch, const char *epoch, uint64_t new_ceiling,
                  const struct fanout_handlers *handlers);

/* Sends repair.lua to one instance. */
void batch_repair(struct batch *batch, int node, const struct fanout_handlers *handlers);

/* Counts a reply of commit.lua or verify.lua. */
void batch_record_statuses(struct batch *batch, int node, const redisReply *reply);

/* Returns OP_INDETERMINATE while the votes for entry i allow either result. */
enum op_result batch_result(const struct batch *batch, int i);
bool batch_is_decided(const struct batch *batch);
#endif
