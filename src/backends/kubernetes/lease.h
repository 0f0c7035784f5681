/* How a lock is stored in a Lease. These functions do no I/O.
 *
 * The spec has the fields that client-go uses. Annotations hold the rest:
 *
 *     pawl/name     the lock's name
 *     pawl/token    the last token; it outlives the holder
 *     pawl/owner    the end of holderIdentity; if that differs, another program holds the Lease
 *     pawl/holder   the holder info
 *     pawl/waiter   the owner that has claimed the next turn
 *     pawl/once-N   the record of once per period, for a length of N seconds */
#ifndef PAWL_BACKENDS_KUBERNETES_LEASE_H
#define PAWL_BACKENDS_KUBERNETES_LEASE_H
#include "base/holder_info.h"
#include "blocking/blocking.h"
#include <jansson.h>

#define KUBE_NAME_SIZE 254
#define KUBE_GROUP_LABEL "pawl/group"
#define KUBE_GROUP_SIZE 17

/* A decoded Lease. Times are Unix times, or 0 if absent. */
struct kube_lease {
    const char *name;             /* the lock's name; points into the object */
    char owner[LEASE_OWNER_SIZE]; /* "" if free; a hash of the identity of a foreign holder */
    char holder_info[HOLDER_INFO_SIZE];
    const char *waiter; /* "" if there is no claim; points into the object */
    bool is_foreign;
    bool is_recorded;    /* the server has recorded when the spec was last written */
    bool has_bad_token;  /* the annotation exists, but is not a token */
    uint64_t last_token; /* 0 if unknown */
    int64_t created_s;
    int64_t acquired_s; /* by the holder's clock if that is foreign */
    int64_t expires_s;  /* by the server's clock; unknown if foreign and not recorded */
    int64_t duration_s;
};

/* Returns whether `text` is a DNS subdomain, which Kubernetes requires of a Lease's name. */
bool kube_is_valid_name(const char *text);

/* Returns the name of the Lease that stores a lock. */
void kube_lease_name(const char *lock_name, char ret[KUBE_NAME_SIZE]);

/* Returns the value of KUBE_GROUP_LABEL, which all slots of a semaphore share. */
void kube_lease_group(const char *lock_name, char ret[KUBE_GROUP_SIZE]);

/* Returns a Lease without a spec, or NULL if memory is exhausted. */
json_t *kube_lease_new(const char *lease_name);

/* Returns a string member, or "" if there is none. */
const char *kube_text(const json_t *object, const char *key);

/* Returns whether `object` is a stored Lease, in which each field that pawl reads has the right
 * type. A field of another type would read as absent, and so the Lease as free. */
bool kube_lease_is_valid(json_t *object);

void kube_lease_decode(const json_t *object, struct kube_lease *ret);

/* The following functions keep all fields that they do not know. `now_s` is the server's time. They
 * return false if memory is exhausted. */

/* Sets the holder, and the token unless that is 0. An owner of "" frees the Lease. A token
 * clears the claim to the next turn. */
bool kube_lease_set_holder(json_t *object, const struct lease_record *holder, int64_t now_s);

/* Starts the duration again. The object always changes, and so does its resourceVersion. */
bool kube_lease_set_duration(json_t *object, int64_t duration_s, int64_t now_s);

bool kube_lease_set_annotation(json_t *object, const char *key, const char *value);

/* Records that the spec was written at `now_s`. The server then records all later writes. */
bool kube_lease_set_record(json_t *object, int64_t now_s);
#endif
