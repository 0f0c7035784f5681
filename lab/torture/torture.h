/* The targets of a torture run and the fault schedule, which is generated in advance. */
#ifndef PAWL_LAB_TORTURE_TORTURE_H
#define PAWL_LAB_TORTURE_TORTURE_H
#include "lab/harness/proxy.h"
#include "lab/harness/redis_cluster.h"
#include "lab/harness/server.h"
#include "lab/torture/failover.h"
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

enum { TORTURE_CLIENTS = 6, TORTURE_MIN_LOCKS = 3, TORTURE_SERVERS = 6 };

/* A kill resolves a deadlock, so the end of a run has the full load but no faults. */
enum { TORTURE_QUIET_MS = 5000 };

enum fault_kind {
    FAULT_PAUSE,     /* a client is paused */
    FAULT_KILL,      /* a client is killed and replaced */
    FAULT_FREEZE,    /* a proxy stops forwarding */
    FAULT_CUT,       /* a proxy resets its connections and refuses new ones */
    FAULT_DELAY,     /* a proxy delays the server's replies */
    FAULT_STOP,      /* a server is paused */
    FAULT_RESTART,   /* a server is killed, and started again with its data */
    FAULT_DATA_LOSS, /* a server loses its data */

    /* For Redis Cluster, where the index selects a lock. FAULT_CRASH also applies to failover.h. */
    FAULT_MIGRATE, /* its slot moves to another primary */
    FAULT_SWITCH,  /* its primary hands over to the replica */
    FAULT_CRASH,   /* its primary is killed and restarted */
    FAULT_HANG,    /* its primary is paused */
    FAULT_ISOLATE, /* its primary is cut off from the other nodes */
    FAULT_KINDS
};
#define FIRST_CLUSTER_FAULT FAULT_MIGRATE

struct fault {
    enum fault_kind kind;
    int64_t at_ms;
    int64_t duration_ms;
    /* The index of a client or server. For a network fault, the server count selects all
     * servers. */
    int index;
    int64_t began_ns;
    int64_t ended_ns;     /* 0 while the fault is active */
    bool caused_failover; /* a replica was promoted before the next cluster fault */
    /* In a cluster, the slots of the primary that it hit, and of any other that was replaced. */
    struct hash_slots hash_slots;
};

/* A lock service and the faults that apply to it. */
struct torture_target {
    const char *name;
    int servers;
    int restartable; /* restarts and data loss affect only the first `restartable` servers */
    int64_t ttl_ms;
    int64_t restart_gap_ms; /* the least time between restarts, for servers that start slowly */
    bool no_shared_mode;
    bool no_guard;
    unsigned faults;                     /* bit mask of the faults to inject */
    unsigned permitted;                  /* faults that may cause overlaps (docs/guarantees.md) */
    const char *cluster_prefix;          /* set for a Redis Cluster */
    const struct failover_ops *failover; /* set for a primary with one replica */
    void (*start)(struct server servers[]);
    void (*erase_data)(struct server *server);
    /* Called before a pause. If it returns false, a restart ends the pause. May be NULL. */
    bool (*can_resume)(const struct server *server);
};

extern const struct torture_target *const torture_targets[]; /* ends with NULL */

/* Generates the faults for a run of `ms`, in time order. The last TORTURE_QUIET_MS have none.
 * Returns the number of faults. The caller frees *ret. */
int torture_schedule(const struct torture_target *target, uint64_t seed, int64_t ms,
                     struct fault **ret);
const char *fault_name(enum fault_kind kind);

/* Starts a proxy that delays each direction by half of `rtt_ns`. */
struct proxy *torture_start_proxy(const struct server *server, int64_t rtt_ns);

/* Formats the lock URL. It points to the proxies unless `proxies` is NULL. */
void target_lock_url(const struct torture_target *target, const struct server servers[],
                     struct proxy *const proxies[], const char *dir, char *ret, size_t size);

/* Formats the URL of a guard on the lock service. Injected data loss does not affect it. The
 * target must have servers. */
void target_guard_url(const struct torture_target *target, const struct server servers[],
                      struct proxy *const proxies[], const char *dir, char *ret, size_t size);

uint64_t torture_random(uint64_t *state);

/* Returns a pseudorandom integer between `low` and `high`, inclusive. */
int64_t torture_random_between(uint64_t *state, int64_t low, int64_t high);
#endif
