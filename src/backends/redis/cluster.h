/* One connection's view of a Redis Cluster: its nodes, their links, and the owner of each slot.
 *
 * All keys of a lock are in one slot (keys.h), so one script on the slot's owner serves a request.
 * The owner can change at any time. The view is therefore only a hint, and correctness rests on the
 * nodes, which refuse a request for a slot that they do not serve. request.c reacts to the refusal:
 *
 *     MOVED      the slot has a new owner; update the view and send the request there
 *     ASK        the slot is migrating and the keys are not here; send only this request there
 *     TRYAGAIN   the slot is migrating and only some of the keys are here; retry after a delay
 *
 * Redirections alone are not enough, because a primary that has failed sends none. So the view is
 * also refreshed in the background, with CLUSTER SLOTS, while a node fails or does not reply. Nodes
 * are never removed from the view, so requests can keep pointers to them. */
#ifndef PAWL_BACKENDS_REDIS_CLUSTER_H
#define PAWL_BACKENDS_REDIS_CLUSTER_H
#include "backends/redis/redis.h"
#include "backends/redis/slot.h"

#define CLUSTER_MAX_NODES 1024
#define ALL_SLOTS (-1)

struct redis_cluster {
    struct backend *backend;
    const struct resp_config *config;
    int lock_slot; /* the slot of all locks, or ALL_SLOTS */
    struct redis_node *nodes[CLUSTER_MAX_NODES];
    int n_nodes;
    uint16_t owner[CLUSTER_SLOTS]; /* an index into `nodes`; the first node if unknown */
    bool stale;                    /* makes the next flush refresh the view */
    int next_refresh;              /* the node to ask */
    int64_t refreshed_ns;
};

/* `seed` becomes the first node, but the caller keeps owning it. Returns NULL if out of memory. */
struct redis_cluster *redis_cluster_new(struct backend *backend, const struct resp_config *config,
                                        struct redis_node *seed);

/* All links must be closed. */
void redis_cluster_free(struct redis_cluster *cluster);

/* Applies a reply to CLUSTER SLOTS from `source`. Returns false if it is malformed. */
bool redis_cluster_update(struct redis_cluster *cluster, const struct redis_node *source,
                          const redisReply *reply);

/* Returns the node that a MOVED or ASK error names, or NULL. MOVED also updates the view. */
struct redis_node *redis_cluster_redirect(struct redis_cluster *cluster,
                                          const struct redis_node *source, const char *error);

/* Prepares a node for a command. Opens its link, unless that failed very recently. */
void redis_cluster_use_node(struct redis_cluster *cluster, struct redis_node *node);

/* Returns whether the node has owed a reply for some time. */
bool redis_cluster_is_silent(const struct redis_node *node, int64_t now_ns);

/* These functions apply the operations of struct conn_ops to all links. */
void redis_cluster_flush(struct redis_cluster *cluster);
void redis_cluster_wait_set(struct redis_cluster *cluster, struct wait_set *set);
void redis_cluster_process(struct redis_cluster *cluster, const struct wait_set *ready);
#endif
