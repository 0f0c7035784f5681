/* Remembers for how long a client has seen each Lease unchanged. Thread-safe.
 *
 * Forgetting a Lease is safe, because that only starts its observation again. The table therefore
 * has a fixed size. If it is full of Leases that are still being watched, another one must wait. */
#ifndef PAWL_BACKENDS_KUBERNETES_OBSERVER_H
#define PAWL_BACKENDS_KUBERNETES_OBSERVER_H
#include <jansson.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>

struct kube_observation {
    uint64_t name_hash;
    uint64_t content_hash;
    int64_t unchanged_since_ns; /* when the first reply with this content arrived */
    int64_t changed_after_ns;   /* the content was written after this time; INT64_MIN if unknown */
    int64_t last_sent_ns;
    int64_t keep_until_ns;
};

struct kube_observer {
    pthread_mutex_t mutex;
    size_t n;
    struct kube_observation entries[1024];
};

/* Records the reply to a read that was sent at `sent_ns`. With `keep`, other Leases cannot displace
 * this one for a few seconds. */
struct kube_observation kube_observe(struct kube_observer *, const char *name, const json_t *object,
                                     int64_t sent_ns, bool keep);

void kube_forget(struct kube_observer *, const char *name);
#endif
