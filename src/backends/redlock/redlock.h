/* Types shared by the Redlock backend.
 *
 * A client holds a lock if a quorum of independent Redis instances stores its owner value. The
 * token is committed on a quorum, whose members then issue only higher tokens. Any two quorums
 * overlap, so tokens are unique and increasing regardless of clocks. See docs/backends/redlock.md.
 *
 * Each recovery of an instance that lost its data starts a new epoch, which the instances store. An
 * acquisition names one epoch, and instances in another one refuse it. Votes from before and after
 * a recovery therefore never form one quorum.
 *
 * For locking, read acquire.h, fanout.h, batch.h and repair.h. For data loss, read recovery.h and
 * step.h. The scripts in lua/ are the instances' half of each protocol. */
#ifndef PAWL_BACKENDS_REDLOCK_REDLOCK_H
#define PAWL_BACKENDS_REDLOCK_REDLOCK_H
#include "backends/redlock/node.h"
#include "net/resp/subscriber.h"
#include <assert.h>
#include <stdatomic.h>

#define NODES_MAX 15
#define INTERNAL_KEY_SIZE (RESP_PREFIX_MAX + 24)

/* The timeout for steps that need every instance, such as the first start. */
#define ALL_NODES_TIMEOUT_MS 3000

/* Bit i represents instance i. */
typedef uint32_t node_set;

static inline node_set node_set_of(int i) {
    return 1u << i;
}

static inline bool node_set_has(node_set set, int i) {
    return set >> i & 1;
}

static inline int node_set_count(node_set set) {
    return __builtin_popcount(set);
}

static inline int node_set_first(node_set set) {
    assert(set != 0);
    return __builtin_ctz(set);
}

struct backend {
    struct resp_config config;
    int node_count;
    int quorum;
    int64_t connect_timeout_ms; /* from the URL, or 0 */
    int64_t timeout_ms; /* how long to wait for a slow instance; 0 derives it from RTT and TTL */
    bool durable;       /* instances lose no writes when they restart */
    int64_t ttl_ms;     /* the client's default */
    const char *holder_info; /* likewise */
    char client_id[RESP_CLIENT_ID_LEN + 1];
    char meta_key[INTERNAL_KEY_SIZE];
    char marker_key[INTERNAL_KEY_SIZE];
    char leases_key[INTERNAL_KEY_SIZE];
    char channel_prefix[INTERNAL_KEY_SIZE];

    _Atomic uint64_t highest_token; /* the highest token that was reported or sent as a hint */
    _Atomic node_set slow;          /* these instances timed out and have not caught up since */
    _Atomic uint32_t connections;   /* the number of connections opened so far */
    _Atomic bool warned_of_long_lease;
};

struct fanout_list {
    LIST_OF(fanout) fanouts;
};

/* One operation, and the progress of its current request. See fanout.h. */
struct fanout {
    struct backend_conn *conn;
    const char *action;
    const char *lock_name;   /* empty if the operation is not about one lock */
    int64_t ttl_ms;          /* the lock's TTL, or 0 */
    int64_t deadline_ns;     /* each request ends at this time at the latest */
    int64_t useful_until_ns; /* until then, a link that owes a reply is not replaced */
    bool awaits_recovery;    /* the fanout sleeps, and the end of the recovery wakes it */
    pawl_error *errors[NODES_MAX];

    int64_t started_ns;
    node_set targets;
    node_set replied;
    node_set nonvoters;   /* these instances replied that they do not vote */
    node_set wrong_epoch; /* these instances replied that they are in another epoch */
    node_set refused;     /* these instances replied with an error */
    node_set failed;
    node_set skipped;     /* these instances failed without an attempt to connect */
    node_set interrupted; /* a link broke after sending, so the request may have run */
    node_set resent;      /* later requests may have overtaken this one */

    const struct fanout_handlers *handlers;
    void *data;
    struct fanout_command *command; /* NULL unless replies are awaited */
    int required_replies;
    bool background;
    int64_t slow_at_ns; /* the end of the grace period */
    int64_t ends_at_ns;
    struct fanout_list *list;
    LIST_LINK(fanout) link;
};

/* Stored in call.state. The operation itself is allocated, because it can outlast the call. */
struct redlock_call {
    const struct fanout *fanout; /* NULL after the completion */
};

/* One link to each instance. */
struct backend_conn {
    struct backend *backend;
    uint32_t id; /* starts at 1 */
    bool closing;
    struct resp_subscriber *subscriber; /* NULL unless this is the subscription */

    struct fanout_list active;
    struct fanout_list due;
    int64_t next_timer_ns; /* no active fanout ends before this time */

    struct fanout fanout; /* the current blocking operation */
    bool cancelled;       /* its cancel_fd is readable */

    struct recovery *recovery; /* NULL unless one is running */
    int64_t next_recovery_ns;
    char warning[320]; /* reported with the next grant */
    struct redlock_node nodes[];
};

static inline node_set redlock_all_nodes(const struct backend_conn *conn) {
    return (1u << conn->backend->node_count) - 1;
}

static inline int redlock_node_index(const struct backend_conn *conn,
                                     const struct resp_link *link) {
    int i = 0;
    while (&conn->nodes[i].link != link)
        i++;
    return i;
}

/* Returns true if no quorum is possible without `count` of the instances. */
static inline bool redlock_blocks_quorum(const struct backend *backend, int count) {
    return backend->node_count - count < backend->quorum;
}

/* Decides a vote on whether the client holds a lock. */
static inline enum op_result redlock_tally(const struct backend *backend, int yes, int no) {
    assert(2 * backend->quorum > backend->node_count); /* any two quorums overlap */
    if (yes >= backend->quorum) return OP_OK;
    return redlock_blocks_quorum(backend, no) ? OP_REJECTED : OP_INDETERMINATE;
}

/* Atomically raises *value to at least `minimum`. */
static inline void redlock_raise(_Atomic uint64_t *value, uint64_t minimum) {
    uint64_t current = atomic_load(value);
    while (current < minimum && !atomic_compare_exchange_weak(value, &current, minimum))
        continue;
}

static inline enum op_result redlock_out_of_memory(pawl_error *error) {
    error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return OP_FAILED;
}
#endif
