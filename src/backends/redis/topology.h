/* What a client's connections have most recently learned about its servers. Thread-safe. */
#ifndef PAWL_BACKENDS_REDIS_TOPOLOGY_H
#define PAWL_BACKENDS_REDIS_TOPOLOGY_H
#include "backends/redis/node.h"
#include <pthread.h>
#include <stdatomic.h>

#define MAX_KNOWN_NODES 16

/* Cluster nodes to connect to if those in the URL are down. */
struct known_nodes {
    struct redis_address address[MAX_KNOWN_NODES];
    size_t n;
};

struct redis_topology {
    pthread_mutex_t mutex; /* protects `known` */
    struct known_nodes known;

    /* The subscription breaks if it is on other primaries than these. */
    _Atomic uint64_t primaries; /* a hash */
    atomic_int changed_fd;      /* a wakeup that the first subscription creates, or -1 */
};

/* Hashes the primaries that serve locks. */
uint64_t redis_topology_hash(struct redis_node *const nodes[], int n);

void redis_topology_set_primary(struct redis_topology *topology, struct redis_node *primary);
void redis_topology_set_cluster(struct redis_topology *topology, struct redis_node *const nodes[],
                                int n);
void redis_topology_get_known(struct redis_topology *topology, struct known_nodes *ret);
#endif
