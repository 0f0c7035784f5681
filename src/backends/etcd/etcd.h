/* The state that all connections of a client share. lock.h describes the algorithm. */
#ifndef PAWL_BACKENDS_ETCD_ETCD_H
#define PAWL_BACKENDS_ETCD_ETCD_H
#include "backends/etcd/config.h"
#include "net/grpc.h"
#include <pthread.h>
#include <stdatomic.h>

#define RETIRED_BUCKETS 1024

/* What the client knows about one host in the URL. */
struct etcd_endpoint {
    atomic_ullong cluster_id;     /* the last ID that it reported, or 0 */
    atomic_llong failed_ns;       /* when it last failed or stalled, or 0 */
    atomic_llong renewal_sent_ns; /* 0 unless a renewal is waiting for its reply */

    /* A host name can stand for several members. See struct address_cursor. */
    atomic_ullong avoided_address;
    atomic_ullong renewal_address;
};

/* Passes watches from any thread to the subscription. See notify.h. */
struct etcd_watch_inbox {
    pthread_mutex_t mutex;
    LIST_OF(watch) watches;
    bool is_open;       /* there is a subscription */
    bool has_new_watch; /* cancellations alone can wait */
    int64_t last_id;
    atomic_llong last_closed_id; /* The watches up to this ID have ended with their stream. */
};

struct backend {
    struct etcd_config config;
    int64_t ttl_ms; /* the client's TTL, or 0 if it is not configured */

    struct etcd_endpoint *endpoints; /* parallel to config.hosts */
    atomic_uint preferred_endpoint;  /* New connections try this endpoint first. */
    atomic_bool can_renew;           /* A renewal has received a reply. */
    atomic_llong peak_latency_ns;
    atomic_llong peak_expires_ns;

    int64_t probe_timeout_ns; /* Only the subscription uses this, but it outlasts a reconnect. */
    struct etcd_watch_inbox inbox;

    /* A restore can bring back a key that this client has released or cancelled, and a later
     * request must not adopt it (adopt_or_replace_key in lock.c). So each bucket has the highest
     * create revision of such keys. A hash of the name and the key slot selects the bucket. */
    atomic_llong retired_revisions[RETIRED_BUCKETS];
};

/* The key of a waiter or holder. It is stored in request->priv, and moves to grant->priv. */
struct queue_entry {
    int64_t revision;                /* the create revision of the key */
    struct predecessor *predecessor; /* the key that a waiter watches, or NULL */
    uint64_t token;
    int64_t watch_id; /* 0 if there is no watch */

    /* These are 0 until the key moves to a lease of its own. See fixed.h. */
    atomic_llong own_lease;
    atomic_llong moved_revision;

    atomic_bool releasing; /* a delayed release has started */
};
#endif
