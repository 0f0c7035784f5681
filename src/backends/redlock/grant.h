/* The client's state for requests and grants. */
#ifndef PAWL_BACKENDS_REDLOCK_GRANT_H
#define PAWL_BACKENDS_REDLOCK_GRANT_H
#include "backends/redlock/keys.h"
#include "base/holder_info.h"

#define RENEW_BATCH 48  /* leases per call of commit.lua */
#define UNSETTLED_MAX 8 /* the grants of older attempts are left to expire */
#define GRANT_VALUE_SIZE (RESP_OWNER_LEN + RESP_TIME_LEN + HOLDER_INFO_SIZE)

/* Each attempt creates a grant, and a successful one stores it in lock_grant.priv. Late replies and
 * repairs keep references, because they can outlast the core's lock. Threads share the grant, so
 * only its atomic fields change after the attempt. */
struct redlock_grant {
    atomic_int refcount;
    atomic_bool ended; /* the lock was released, lost or freed */
    bool queued;       /* the request has joined a queue */
    uint16_t name_len;
    uint64_t token;
    /* No other grant has a token from `token` up to this value. An instance confirms the lock only
     * if its proposal is not above it. See repair.h. */
    _Atomic uint64_t ceiling;
    _Atomic int64_t expires_at_ns;
    _Atomic uint32_t released_on; /* the ID of the connection that sent the release, or 0 */
    int32_t repair_ms;            /* how long to retry a repair */
    uint64_t created_at_ms;       /* Unix time */
    const char *holder_info;
    unsigned char owner[OWNER_BYTES];
    char name[]; /* followed by the holder info, unless that is the client's */
};

/* Stored in lock_request.priv. */
struct redlock_request {
    uint16_t attempt;  /* selects the owner value */
    uint8_t unsettled; /* this many of the latest attempts may not have been rolled back */

    /* What earlier releases of the grant have found. The sets are narrow to save memory. */
    bool release_undecided;
    uint16_t release_reached; /* a release may have run on these instances */
    uint16_t release_denied;  /* these instances had lost the lock */

    /* These instances may have voted in a tie, and no cancellation has reached them. */
    uint16_t tied;

    uint64_t queued_at_ms;       /* the Unix time at which the request first queued, or 0 */
    struct redlock_grant *grant; /* the latest successful attempt, or NULL */
};

/* Returns NULL unless this backend issued the grant. */
static inline struct redlock_grant *redlock_grant_of(const struct lock_grant *grant) {
    struct redlock_grant *state = grant->priv;
    return state && state->token == grant->token ? state : NULL;
}

/* Returns NULL if out of memory. */
struct redlock_grant *redlock_grant_new(const struct backend *backend,
                                        const struct lock_request *request);
struct redlock_grant *redlock_grant_ref(struct redlock_grant *grant);
void redlock_grant_unref(struct redlock_grant *grant); /* accepts NULL */

/* Formats the lock value without the token: owner, time and holder info. */
void redlock_grant_format_value(const struct backend *backend, const struct redlock_grant *grant,
                                char ret[GRANT_VALUE_SIZE]);

void redlock_free_grant(struct lock_grant *grant, bool forked);
void redlock_free_request(struct lock_request *request, bool forked);
#endif
