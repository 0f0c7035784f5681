/* Remembers for how long a client has seen each Lease unchanged. Thread-safe. Forgetting a Lease is
 * safe, because that only starts its observation again. */
#ifndef PAWL_BACKENDS_KUBERNETES_OBSERVER_H
#define PAWL_BACKENDS_KUBERNETES_OBSERVER_H
#include <jansson.h>
#include <pthread.h>
#include <stdint.h>

struct kube_observation {
    int64_t unchanged_since_ns; /* when the first reply with this content arrived */
    int64_t changed_after_ns;   /* the content was written after this time; INT64_MIN if unknown */
};

struct kube_observer {
    pthread_mutex_t mutex;
    struct watched_lease *first;
};

/* Records that the Lease `name` has the content `object`, and returns since when it has had it.
 * `sent_ns` is the monotonic time at which the request for `object` was sent. */
struct kube_observation kube_observe(struct kube_observer *, const char *name, const json_t *object,
                                     int64_t sent_ns);

void kube_observer_free(struct kube_observer *);
#endif
