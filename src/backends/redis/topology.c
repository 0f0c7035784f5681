#include "backends/redis/topology.h"
#include "base/map.h"
#include "os/poller.h"
#include <stdio.h>
#include <string.h>

/* A server outside a cluster is identified by its run ID, because its address can stay the same in
 * a failover. The hashes of the nodes are added, so that the result does not depend on their
 * order. */
uint64_t redis_topology_hash(struct redis_node *const nodes[], int n) {
    uint64_t sum = 0;
    for (int i = 0; i < n; i++) {
        const struct redis_node *node = nodes[i];
        if (!node->serves_locks) continue;

        char text[RESP_HOST_SIZE + UINT64_DIGITS + RESP_SERVER_ID_SIZE];
        snprintf(text, sizeof text, "%d %s %s", node->address.port, node->address.host,
                 node->is_member ? "" : node->link.handshake.run_id);
        sum += map_hash(text, strlen(text));
    }
    return sum;
}

static void set_primaries(struct redis_topology *topology, uint64_t hash) {
    if (atomic_exchange(&topology->primaries, hash) == hash) return;

    int changed_fd = topology->changed_fd;
    if (changed_fd >= 0) poller_signal(changed_fd);
}

void redis_topology_set_primary(struct redis_topology *topology, struct redis_node *primary) {
    set_primaries(topology, redis_topology_hash(&primary, 1));
}

void redis_topology_set_cluster(struct redis_topology *topology, struct redis_node *const nodes[],
                                int n) {
    struct known_nodes *known = &topology->known;

    pthread_mutex_lock(&topology->mutex);
    known->n = 0;
    for (int i = 0; i < n && known->n < MAX_KNOWN_NODES; i++)
        if (nodes[i]->is_member) known->address[known->n++] = nodes[i]->address;
    pthread_mutex_unlock(&topology->mutex);

    set_primaries(topology, redis_topology_hash(nodes, n));
}

void redis_topology_get_known(struct redis_topology *topology, struct known_nodes *ret) {
    pthread_mutex_lock(&topology->mutex);
    *ret = topology->known;
    pthread_mutex_unlock(&topology->mutex);
}
