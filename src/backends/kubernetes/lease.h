/* How a lock is stored in a Lease. These functions do no I/O.
 *
 * The spec has the fields that client-go uses. Annotations hold the rest:
 *
 *     pawl/name     the lock's name
 *     pawl/token    the last token; it outlives the holder
 *     pawl/owner    the end of holderIdentity; if that differs, another program holds the Lease
 *     pawl/holder   the holder info
 *     pawl/ending   "true" after a delayed release */
#ifndef PAWL_BACKENDS_KUBERNETES_LEASE_H
#define PAWL_BACKENDS_KUBERNETES_LEASE_H
#include "backends/kubernetes/api.h"
#include "base/holder_info.h"
#include "blocking/blocking.h"

/* A decoded Lease. Times are Unix times, or 0 if absent. */
struct kube_lease {
    json_t *object;
    const char *name;             /* the lock's name; points into `object` */
    char owner[LEASE_OWNER_SIZE]; /* "" if free; a hash of the identity of a foreign holder */
    char holder_info[HOLDER_INFO_SIZE];
    bool is_foreign;
    bool is_ending;
    uint64_t last_token; /* 0 if unknown */
    int64_t acquired_s;
    int64_t renewed_s; /* by the server's clock, unless the holder is foreign */
    int64_t duration_s;
};

/* Returns the name of the Lease that stores a lock. */
void kube_lease_name(const char *lock_name, char ret[KUBE_NAME_SIZE]);

/* Returns a new Lease that is free, or NULL if memory is exhausted. */
json_t *kube_lease_new(const char *lease_name);

void kube_lease_decode(json_t *object, struct kube_lease *ret);

/* The following functions change lease->object and keep all fields that they do not know. `now_s`
 * is the server's time. They return false if memory is exhausted. */

/* Sets the holder, and the token unless that is 0. */
bool kube_lease_set_holder(struct kube_lease *, const struct lease_record *holder, int64_t now_s);
bool kube_lease_clear_holder(struct kube_lease *);

/* Starts the duration again. The object always changes, and so does its resourceVersion. */
bool kube_lease_set_duration(struct kube_lease *, int64_t duration_s, bool is_ending,
                             int64_t now_s);
#endif
