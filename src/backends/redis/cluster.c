#include "backends/redis/cluster.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define REFRESH_INTERVAL_NS (200 * NS_PER_MS)
#define RECONNECT_INTERVAL_NS (100 * NS_PER_MS)
#define SILENCE_NS (500 * NS_PER_MS)

/* The elements of a range in CLUSTER SLOTS. The replicas follow the primary. */
enum { RANGE_FIRST, RANGE_LAST, RANGE_PRIMARY };

struct redis_cluster *redis_cluster_new(struct backend *backend, const struct resp_config *config,
                                        struct redis_node *seed) {
    struct redis_cluster *cluster = calloc(1, sizeof *cluster);
    if (!cluster) return NULL;

    cluster->backend = backend;
    cluster->config = config;
    cluster->lock_slot = ALL_SLOTS;
    if (redis_has_hash_tag(config->prefix, config->prefix_length))
        cluster->lock_slot = redis_key_slot(config->prefix, config->prefix_length);
    cluster->nodes[cluster->n_nodes++] = seed;
    return cluster;
}

void redis_cluster_free(struct redis_cluster *cluster) {
    for (int i = 1; i < cluster->n_nodes; i++) {
        assert(cluster->nodes[i]->link.state == LINK_CLOSED);
        free(cluster->nodes[i]);
    }
    free(cluster);
}

/* --- the view --- */

/* Returns the index of the node with an announced address, adding it if necessary, or -1. An empty
 * host stands for that of `source`. */
static int find_node(struct redis_cluster *cluster, const struct redis_node *source,
                     const char *host, long long port) {
    if (port < 1 || port > UINT16_MAX) return -1;

    struct redis_address address = {.port = (int)port};
    snprintf(address.host, sizeof address.host, "%s", host && *host ? host : source->address.host);
    resp_config_map_address(cluster->config, address.host, &address.port);

    for (int i = 0; i < cluster->n_nodes; i++) {
        const struct redis_address *known = &cluster->nodes[i]->address;
        if (known->port == address.port && strcmp(known->host, address.host) == 0) return i;
    }

    struct redis_node *node = cluster->n_nodes < CLUSTER_MAX_NODES ? calloc(1, sizeof *node) : NULL;
    if (!node) return -1;

    node->address = address;
    cluster->nodes[cluster->n_nodes] = node;
    return cluster->n_nodes++;
}

static bool is_valid_range(const redisReply *range) {
    if (range->elements <= RANGE_PRIMARY) return false;
    for (size_t i = RANGE_PRIMARY; i < range->elements; i++)
        if (range->element[i]->elements < 2) return false;
    return range->element[RANGE_FIRST]->integer >= 0 &&
           range->element[RANGE_FIRST]->integer <= range->element[RANGE_LAST]->integer &&
           range->element[RANGE_LAST]->integer < CLUSTER_SLOTS;
}

static void assign_range(struct redis_cluster *cluster, const redisReply *range, int owner) {
    int first = (int)range->element[RANGE_FIRST]->integer;
    int last = (int)range->element[RANGE_LAST]->integer;
    assert(first >= 0 && last < CLUSTER_SLOTS); /* see is_valid_range */
    for (int slot = first; slot <= last; slot++)
        cluster->owner[slot] = (uint16_t)owner;

    int lock_slot = cluster->lock_slot;
    cluster->nodes[owner]->owns_slots = true;
    if (lock_slot == ALL_SLOTS || (first <= lock_slot && lock_slot <= last))
        cluster->nodes[owner]->serves_locks = true;
}

static void apply_range(struct redis_cluster *cluster, const struct redis_node *source,
                        const redisReply *range) {
    for (size_t i = RANGE_PRIMARY; i < range->elements; i++) {
        redisReply *const *address = range->element[i]->element;
        int index = find_node(cluster, source, address[0]->str, address[1]->integer);
        if (index < 0) continue;

        cluster->nodes[index]->is_member = true;
        if (i == RANGE_PRIMARY) assign_range(cluster, range, index);
    }
}

bool redis_cluster_update(struct redis_cluster *cluster, const struct redis_node *source,
                          const redisReply *reply) {
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements == 0) return false;
    for (size_t i = 0; i < reply->elements; i++)
        if (!is_valid_range(reply->element[i])) return false;

    for (int i = 0; i < cluster->n_nodes; i++) {
        cluster->nodes[i]->is_member = false;
        cluster->nodes[i]->owns_slots = false;
        cluster->nodes[i]->serves_locks = false;
    }
    for (size_t i = 0; i < reply->elements; i++)
        apply_range(cluster, source, reply->element[i]);

    redis_topology_set_cluster(&cluster->backend->topology, cluster->nodes, cluster->n_nodes);
    return true;
}

static void on_slots(struct resp_outcome *outcome, void *data) {
    struct redis_cluster *cluster = data;

    for (int i = 0; outcome->reply && i < cluster->n_nodes; i++)
        if (&cluster->nodes[i]->link == outcome->link)
            redis_cluster_update(cluster, cluster->nodes[i], outcome->reply);
}

/* The nodes take turns, because any of them may be cut off from the others. The first one is asked
 * even if it is not a member, because its name may resolve to a new node. */
static void refresh(struct redis_cluster *cluster) {
    int64_t now = clock_now_ns();
    if (now - cluster->refreshed_ns < REFRESH_INTERVAL_NS) return;
    cluster->refreshed_ns = now;
    cluster->stale = false;

    for (int tried = 0; tried < cluster->n_nodes; tried++) {
        int index = cluster->next_refresh % cluster->n_nodes;
        struct redis_node *node = cluster->nodes[index];
        cluster->next_refresh = index + 1;
        if (!node->is_member && !node->owns_slots && index > 0) continue;
        if (redis_cluster_is_silent(node, now)) continue;

        const char *const argv[] = {"CLUSTER", "SLOTS", NULL};
        redis_cluster_use_node(cluster, node);
        if (resp_link_send_argv(&node->link, argv, on_slots, cluster)) return;
    }
}

/* The error has the form "MOVED SLOT HOST:PORT". */
struct redis_node *redis_cluster_redirect(struct redis_cluster *cluster,
                                          const struct redis_node *source, const char *error) {
    unsigned slot;
    char host[RESP_HOST_SIZE];
    if (sscanf(error, "%*s %5u %255s", &slot, host) != 2 || slot >= CLUSTER_SLOTS) return NULL;

    char *colon = strrchr(host, ':');
    if (!colon) return NULL;
    *colon = '\0';
    int index = find_node(cluster, source, host, strtoll(colon + 1, NULL, 10));
    if (index < 0) return NULL;

    cluster->nodes[index]->owns_slots = true;
    if (resp_error_has_code(error, "MOVED")) {
        cluster->owner[slot] = (uint16_t)index;
        cluster->next_refresh = index; /* The new owner has the newest view. */
        cluster->stale = true;
    }
    return cluster->nodes[index];
}

/* --- links --- */

void redis_cluster_use_node(struct redis_cluster *cluster, struct redis_node *node) {
    if (node->link.n_pending) return;

    int64_t now = clock_now_ns();
    node->progress_ns = now;
    if (node->link.state != LINK_CLOSED) return;
    if (node->link.error.code && now < node->reconnect_at_ns) return;

    struct url_host host = {.host = node->address.host, .port = node->address.port};
    node->reconnect_at_ns = now + RECONNECT_INTERVAL_NS;
    node->trusted_until_ns = 0;
    resp_link_open(&node->link, cluster->config, host.port ? &host : NULL, RESP_CLUSTER_NODE);
}

bool redis_cluster_is_silent(const struct redis_node *node, int64_t now_ns) {
    return node->link.n_pending && now_ns - node->progress_ns >= SILENCE_NS;
}

void redis_cluster_flush(struct redis_cluster *cluster) {
    if (cluster->stale) refresh(cluster);

    for (int i = 0; i < cluster->n_nodes; i++) {
        struct redis_node *node = cluster->nodes[i];
        if (node->link.n_pending)
            resp_link_flush(&node->link);
        else if (!node->owns_slots)
            resp_link_close(&node->link, CLOSE_NORMAL);
    }
}

/* Busy links come first. An idle link that does not fit in the set is not watched. */
void redis_cluster_wait_set(struct redis_cluster *cluster, struct wait_set *set) {
    for (int i = 0; i < cluster->n_nodes; i++) {
        const struct resp_link *link = &cluster->nodes[i]->link;
        if (resp_link_is_busy(link)) resp_link_wait_set(link, set);
    }
    for (int i = 0; i < cluster->n_nodes && set->n_fds < WAIT_SET_MAX_FDS; i++) {
        const struct resp_link *link = &cluster->nodes[i]->link;
        if (link->state == LINK_READY && !link->n_pending) resp_link_wait_set(link, set);
    }
}

void redis_cluster_process(struct redis_cluster *cluster, const struct wait_set *ready) {
    for (int i = 0; i < cluster->n_nodes; i++)
        resp_link_process_ready(&cluster->nodes[i]->link, ready);
}
