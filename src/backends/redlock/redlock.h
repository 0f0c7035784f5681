/* Types shared by the Redlock backend.
 *
 * A client holds a lock if a quorum of independent Redis instances stores its owner value. The
 * token is committed on a quorum, whose members then issue only higher tokens. Any two quorums
 * overlap, so tokens are unique and increasing regardless of clocks. See docs/backends/redlock.md.
 *
 * For locking, read acquire.lua, commit.lua, acquire.c and fanout.c. For recovery after data loss,
 * read check_voter.lua, recover.lua and recovery.c. */
#ifndef PAWL_BACKENDS_REDLOCK_REDLOCK_H
#define PAWL_BACKENDS_REDLOCK_REDLOCK_H
#include "backends/redlock/node.h"
#include <stdatomic.h>

#define NODES_MAX 15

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

struct backend {
    struct resp_config config;
    int node_count;
    int quorum;
    int64_t timeout_ms; /* how long to wait for a slow instance; 0 derives it from the TTL */
    bool durable;       /* instances lose no writes when they restart */
    char client_id[RESP_CLIENT_ID_LEN + 1];
    _Atomic uint64_t highest_token; /* the highest token that any instance has reported */
    atomic_bool slow[NODES_MAX];    /* the instance timed out and has not caught up since */
    struct redlock_notifier *notifier;
};

/* The progress of one request that is sent to several instances. See fanout.h. */
struct fanout {
    struct fanout_request *request;
    node_set targets;
    node_set sent;        /* the request was sent on the current connection */
    node_set ever_sent;   /* the request was sent on any connection */
    node_set interrupted; /* a connection broke after sending, so the request may run twice */
    node_set reconnected;
    node_set runnable; /* these nodes may make progress without another poll */
    node_set replied;
    node_set nonvoters; /* these instances replied that they do not vote */
    node_set failed;
    int required_replies; /* a quorum, unless the caller changes it after fanout_start */
    int64_t ttl_ms;
    int64_t started_ns;
    int64_t slow_at_ns; /* instances that have not replied by this time are marked as slow */
    struct deadline deadline;
};

/* One connection to each instance. */
struct backend_conn {
    struct backend *backend;
    char epoch[EPOCH_LEN + 1]; /* the newest known epoch, which is sent with requests */
    const char *action;        /* the current operation, for error messages */
    const char *lock_name;     /* empty if the operation is not about one lock */
    struct fanout fanout;
    char warning[320]; /* reported with the next grant */
    int64_t next_recovery_ns;
    struct redlock_node nodes[];
};

static inline node_set redlock_all_nodes(const struct backend_conn *conn) {
    return (1u << conn->backend->node_count) - 1;
}

/* Returns true if no quorum is possible without `count` of the instances. */
static inline bool redlock_blocks_quorum(const struct backend *backend, int count) {
    return backend->node_count - count < backend->quorum;
}
#endif
