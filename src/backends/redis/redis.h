/* Locks on a Redis primary or cluster. A lock is a key with a TTL, and each change to it is one Lua
 * script. Start reading at lua/acquire.lua and lua/release.lua, then lock.c. The harder parts are
 * explained where they are implemented:
 *
 *     lua/handover.lua     the queue, and how a lock passes to a waiter
 *     lua/next_token.lua   how tokens keep rising after a failover
 *     lua/group.lua        shared locks
 *     batch.h              how concurrent calls share a script call
 *     cluster.h            routing in a Redis Cluster
 *     connect.c            proxies
 *     sentinel.h           following the primary through Redis Sentinel */
#ifndef PAWL_BACKENDS_REDIS_REDIS_H
#define PAWL_BACKENDS_REDIS_REDIS_H
#include "backends/redis/layout.h"
#include "backends/redis/topology.h"
#include "net/resp/config.h"
#include "net/resp/conn.h"
#include "net/resp/reply.h"
#include "net/resp/script.h"
#include "net/resp/subscriber.h"
#include <stdatomic.h>

/* The number of locks per renewal. Larger batches would delay other clients. */
#define MAX_BATCH 100

/* The size of lock_request.owner. */
#define REQUEST_ID_BYTES 16

/* The URL parameter `token`. */
enum token_rule { TOKEN_RULE_AUTO, TOKEN_RULE_COUNT, TOKEN_RULE_CLOCK };

struct backend {
    struct resp_config config;
    struct resp_config cluster_config; /* A shallow copy with the prefix for a cluster. */
    enum token_rule token_rule;
    bool for_correctness;
    int64_t connect_timeout_ms; /* from the URL, or 0 */
    char client_id[RESP_CLIENT_ID_LEN + 1];
    struct redis_topology topology;
    atomic_bool proxied; /* see "Proxies" in connect.c */
    atomic_bool permission_warning_sent;
};

struct backend_conn {
    struct backend *backend;
    const struct resp_config *config; /* has the prefix that applies to this server */
    struct redis_node *node;          /* the primary, or the first node of a cluster */
    struct redis_cluster *cluster;    /* NULL outside a cluster */
    bool proxied;                     /* `node` is a proxy, and `cluster` is NULL */
    bool clustered;               /* the keys are those of a cluster, which may be behind a proxy */
    bool spread;                  /* the locks are in different slots of a cluster */
    struct sentinel_watch *watch; /* NULL without sentinels */
    LIST_OF(redis_request) requests; /* in flight, oldest first */
    LIST_OF(redis_request) ready;    /* those that wait for the flush; see batch.h */
    int64_t timer_ns;                /* when to call redis_run_timers(), or INT64_MAX */
    enum conn_status status;
    pawl_error error;    /* why the status is not CONN_OK */
    bool saw_clock_rule; /* the latest token did not come from the count rule */
    bool has_probed;     /* see "sharded servers" in batch.c */
    int n_probes_agreed;

    struct resp_subscriber *subscriber; /* NULL unless this is the subscription */
    uint64_t subscribed_primaries;      /* see struct redis_topology */

    /* The latest result's origin, for error messages. */
    struct redis_node *last_node;
    const char *last_action;
    const char *last_name;
};

/* The state of an acquire call. See "The identity check" in lock.c. */
struct acquire_state {
    const struct redis_node *node;
    int64_t sent_ns;
    int64_t trusted_until_ns; /* 0 if the request includes the check */
    bool granted;             /* an earlier request of this call was granted */
};

struct scan_state {
    int n_pending; /* scripts */
    bool failed;
};

union call_state {
    struct acquire_state acquire;
    struct scan_state scan;
};

/* Returns whether a proxy may divide the keys among independent servers, each with its own token
 * counter. */
static inline bool redis_may_be_sharded(const struct backend_conn *conn) {
    return conn->proxied && !conn->clustered;
}

extern const struct resp_script script_acquire_shared;
extern const struct resp_script script_delete;
extern const struct resp_script script_fence;
extern const struct resp_script script_list_readers;
extern const struct resp_script script_period;
extern const struct resp_script script_release_shared;
extern const struct resp_script script_renew_by_key;
extern const struct resp_script script_renew_shared;
extern const struct resp_script script_reschedule;
extern const struct resp_script script_scan;
extern const struct resp_script script_transfer;
extern const struct resp_script script_verify_shared;
extern const struct resp_script script_verify;

/* Formats TOKEN ':' OWNER, the start of a lock's value. */
void redis_format_grant(const struct backend *backend, const struct lock_grant *grant,
                        char ret[RESP_GRANT_LEN + 1]);

/* The functions below implement struct backend_ops. See backend.h for their contracts. */

/* scan.c */
call_submit_fn redis_scan;

/* backend.c */
extern const struct conn_ops redis_conn_ops;

/* connect.c */
enum op_result redis_connect(struct backend *backend, struct deadline deadline,
                             struct backend_conn **ret, pawl_error *error);

/* renew.c */
call_submit_fn redis_renew;

/* lock.c */
call_submit_fn redis_acquire; /* also implements transfer */
call_submit_fn redis_cancel;
call_submit_fn redis_release;
call_submit_fn redis_verify;
enum op_result redis_break(struct backend_conn *conn, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error);

/* admin.c */
enum op_result redis_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                          void *data, struct deadline deadline, pawl_error *error);

/* fence.c */
extern const struct fence_ops redis_fence_ops;
period_fn redis_update_period;

/* tokens.c */
enum op_result redis_tokens(struct backend_conn *conn, bool advance, uint64_t target,
                            struct deadline deadline, struct token_info *ret, pawl_error *error);

/* doctor_cluster.c */
enum op_result redis_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                            struct deadline deadline, pawl_error *error);

/* notify.c */
enum op_result redis_subscribe(struct backend *backend, struct waker *waker,
                               struct deadline deadline, struct backend_conn **ret,
                               pawl_error *error);
#endif
