#include "lab/harness/redis_cluster.h"
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { SETTLE_MS = 120000 };

/* The fields of an entry of CLUSTER SLOTS. */
enum { FIRST, LAST, PRIMARY, REPLICA };

/* Nodes ping each other twice per node timeout, so a short one spreads changes faster. */
enum { SHORT_TIMEOUT_MS = 1000, LONG_TIMEOUT_MS = 600000 };

/* Each node connects from its own loopback address, so that a proxy can recognize it. */
enum { LOOPBACK_NETWORK = 127 << 24, FIRST_SOURCE = 10 };

/* These two functions free the reply. */
static bool succeeded(char *reply) {
    bool ok = reply && *reply != '-';
    free(reply);
    return ok;
}

static bool contains(char *reply, const char *text) {
    bool found = reply && strstr(reply, text);
    free(reply);
    return found;
}

/* Sends `command` with the ID of `subject` as its last argument. */
static bool send_with_id(const struct server *node, const char *command,
                         const struct server *subject) {
    char *id = server_redis(subject->port, "CLUSTER MYID");
    bool ok = id && succeeded(server_redis(node->port, "%s %s", command, id));
    free(id);
    return ok;
}

static void require(bool condition, const char *action) {
    if (condition) return;
    fprintf(stderr, "server: the Redis Cluster did not %s\n", action);
    exit(1);
}

/* --- health --- */

void redis_cluster_configure_failover(struct server nodes[], int timeout_ms, bool automatic) {
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        free(server_redis(nodes[i].port,
                          "CONFIG SET cluster-node-timeout %d cluster-replica-no-failover %s",
                          timeout_ms, automatic ? "no" : "yes"));
}

static bool agrees(const struct server *node, const char *slots) {
    char address[32];
    snprintf(address, sizeof address, "127.0.0.1\n%d\n", node->port);
    return strstr(slots, address) && contains(server_redis(node->port, "CLUSTER SLOTS"), slots) &&
           contains(server_redis(node->port, "CLUSTER INFO"),
                    "state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:16384") &&
           !contains(server_redis(node->port, "INFO replication"), "master_link_status:down");
}

bool redis_cluster_is_healthy(struct server nodes[]) {
    char *slots = server_redis(nodes[0].port, "CLUSTER SLOTS");
    bool healthy = slots != NULL;
    for (int i = 0; healthy && i < REDIS_CLUSTER_NODES; i++)
        healthy = agrees(&nodes[i], slots);
    free(slots);
    return healthy;
}

/* The second check matters, because a node that is marked as failed stays so for two timeouts. */
static bool try_to_settle(void *nodes) {
    if (!redis_cluster_is_healthy(nodes)) return false;

    redis_cluster_configure_failover(nodes, LONG_TIMEOUT_MS, false);
    if (redis_cluster_is_healthy(nodes)) return true;

    redis_cluster_configure_failover(nodes, SHORT_TIMEOUT_MS, false);
    return false;
}

void redis_cluster_settle(struct server nodes[]) {
    if (try_to_settle(nodes)) return;

    redis_cluster_configure_failover(nodes, SHORT_TIMEOUT_MS, false);
    require(poll_until(try_to_settle, nodes, SETTLE_MS), "become healthy");
}

/* --- starting --- */

/* Returns the bus port that the node announces. */
static int start_node(struct server *node, int index, const char *const options[],
                      bool partitionable) {
    int bus_port = server_free_port();
    if (partitionable) node->bus_proxy = proxy_start(bus_port);
    int announced_port = partitionable ? proxy_port(node->bus_proxy) : bus_port;

    char bus[16];
    char announced[16];
    char source[24];
    snprintf(source, sizeof source, "127.0.0.%d", FIRST_SOURCE + index);
    snprintf(bus, sizeof bus, "%d", bus_port);
    snprintf(announced, sizeof announced, "%d", announced_port);
    const char *const settings[][2] = {
        {"--bind-source-addr", source},
        {"--protected-mode", "no"}, /* It would refuse those addresses. */
        {"--cluster-enabled", "yes"},
        {"--cluster-port", bus},
        {"--cluster-announce-bus-port", announced},
        {"--cluster-announce-ip", "127.0.0.1"},
        {"--cluster-allow-replica-migration", "no"},
        {"--cluster-replica-validity-factor", "0"},
        {"--repl-ping-replica-period", "1"}, /* CLUSTER SLOTS omits a replica without data. */
    };

    const char *arguments[SERVER_ARGS] = {NULL};
    memcpy(arguments, settings, sizeof settings);
    for (size_t n = sizeof settings / sizeof *arguments; options && *options; n++)
        arguments[n] = *options++;
    server_start_redis(node, arguments);
    return announced_port;
}

static bool follow_primary(void *data) {
    const struct server *replica = data;
    return send_with_id(replica, "CLUSTER REPLICATE", replica - REDIS_CLUSTER_PRIMARIES);
}

void redis_cluster_start(struct server nodes[], const char *const options[], bool partitionable) {
    int bus_ports[REDIS_CLUSTER_NODES];
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++) {
        bus_ports[i] = start_node(&nodes[i], i, options, partitionable);
        free(server_redis(nodes[i].port, "CLUSTER SET-CONFIG-EPOCH %d", i + 1));
    }

    redis_cluster_configure_failover(nodes, LONG_TIMEOUT_MS, false);
    for (int i = 0; i < REDIS_CLUSTER_PRIMARIES; i++)
        free(server_redis(nodes[i].port, "CLUSTER ADDSLOTSRANGE %d %d",
                          i * CLUSTER_SLOTS / REDIS_CLUSTER_PRIMARIES,
                          (i + 1) * CLUSTER_SLOTS / REDIS_CLUSTER_PRIMARIES - 1));
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        for (int j = 0; j < i; j++)
            free(server_redis(nodes[i].port, "CLUSTER MEET 127.0.0.1 %d %d", nodes[j].port,
                              bus_ports[j]));

    for (int i = REDIS_CLUSTER_PRIMARIES; i < REDIS_CLUSTER_NODES; i++)
        require(poll_until(follow_primary, &nodes[i], SETTLE_MS), "form");
    redis_cluster_settle(nodes);
}

void redis_cluster_url(const struct server nodes[], struct proxy *const proxies[],
                       const char *prefix, char *ret, size_t size) {
    FILE *url = fmemopen(ret, size, "w");
    if (!url) abort();

    for (int i = 0; i < REDIS_CLUSTER_PRIMARIES; i++)
        fprintf(url, "%s127.0.0.1:%d", i ? "," : "redis://",
                proxies ? proxy_port(proxies[i]) : nodes[i].port);
    for (int i = 0; proxies && i < REDIS_CLUSTER_NODES; i++)
        fprintf(url, "%s127.0.0.1:%d>127.0.0.1:%d", i ? "," : "?map=", nodes[i].port,
                proxy_port(proxies[i]));
    if (prefix) fprintf(url, "%cprefix=%s", proxies ? '&' : '?', prefix);
    fclose(url);
}

/* --- changes --- */

static struct server *node_of_entry(struct server nodes[], const redisReply *entry) {
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        if (nodes[i].port == entry->element[1]->integer) return &nodes[i];
    return NULL;
}

struct redis_shard redis_cluster_locate(struct server nodes[], const struct server *witness,
                                        const char *key) {
    struct redis_shard shard = {
        .slot = (int)server_redis_int(witness->port, "CLUSTER KEYSLOT %s", key)};
    redisContext *conn = redisConnectFd(server_connect(witness->port));
    redisReply *ranges = redisCommand(conn, "CLUSTER SLOTS");

    for (size_t i = 0; ranges && i < ranges->elements; i++) {
        redisReply **range = ranges->element[i]->element;
        if (shard.slot < range[FIRST]->integer || shard.slot > range[LAST]->integer) continue;

        shard.primary = node_of_entry(nodes, range[PRIMARY]);
        if (ranges->element[i]->elements > REPLICA)
            shard.replica = node_of_entry(nodes, range[REPLICA]);
    }
    for (size_t i = 0; ranges && i < ranges->elements; i++) {
        struct server *primary = node_of_entry(nodes, ranges->element[i]->element[PRIMARY]);
        if (primary != shard.primary) shard.other_primary = primary;
    }

    freeReplyObject(ranges);
    redisFree(conn);
    return shard;
}

void redis_cluster_add_slots(struct server nodes[], const struct server *primary,
                             struct hash_slots *set) {
    redisContext *conn = redisConnectFd(server_connect(primary->port));
    redisReply *ranges = redisCommand(conn, "CLUSTER SLOTS");

    for (size_t i = 0; ranges && i < ranges->elements; i++) {
        redisReply **range = ranges->element[i]->element;
        if (node_of_entry(nodes, range[PRIMARY]) != primary) continue;

        for (long long slot = range[FIRST]->integer; slot <= range[LAST]->integer; slot++)
            hash_slots_add(set, (int)slot);
    }

    freeReplyObject(ranges);
    redisFree(conn);
}

static bool set_slot(const struct server *node, int slot, const char *state,
                     const struct server *subject) {
    char command[64];
    snprintf(command, sizeof command, "CLUSTER SETSLOT %d %s", slot, state);
    return send_with_id(node, command, subject);
}

bool redis_cluster_begin_migration(const struct redis_shard *shard) {
    return set_slot(shard->other_primary, shard->slot, "IMPORTING", shard->primary) &&
           set_slot(shard->primary, shard->slot, "MIGRATING", shard->other_primary);
}

bool redis_cluster_move_key(const struct redis_shard *shard, const char *key) {
    return succeeded(server_redis(shard->primary->port, "MIGRATE 127.0.0.1 %d %s 0 10000",
                                  shard->other_primary->port, key));
}

static bool move_all_keys(const struct redis_shard *shard) {
    for (;;) {
        char *key = server_redis(shard->primary->port, "CLUSTER GETKEYSINSLOT %d 1", shard->slot);
        bool empty = key && !*key;
        bool moved = key && *key && *key != '-' && redis_cluster_move_key(shard, key);
        free(key);
        if (!moved) return empty;
    }
}

bool redis_cluster_finish_migration(struct server nodes[], const struct redis_shard *shard) {
    const struct server *target = shard->other_primary;
    if (!move_all_keys(shard) || !set_slot(target, shard->slot, "NODE", target)) return false;

    /* Replicas refuse the command and learn of the change from their peers. */
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        set_slot(&nodes[i], shard->slot, "NODE", target);
    return true;
}

static void block_replication(const struct server *primary, bool on) {
    free(server_redis(primary->port, "ACL SETUSER default %s", on ? "-psync -sync" : "+@all"));
    if (on) free(server_redis(primary->port, "CLIENT KILL TYPE replica"));
}

void redis_cluster_isolate(struct server nodes[], const struct server *node, bool on) {
    uint32_t source = LOOPBACK_NETWORK + FIRST_SOURCE + (uint32_t)(node - nodes);
    block_replication(node, on);
    proxy_freeze(node->bus_proxy, on);
    for (int i = 0; i < REDIS_CLUSTER_NODES; i++)
        proxy_freeze_source(nodes[i].bus_proxy, on ? source : 0);
}
