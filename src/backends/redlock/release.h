/* Releases grants and cancels requests.
 *
 * A release also tells the caller whether it still held the lock, so it is a vote like a renewal.
 * Unlike a renewal, it destroys its own evidence. If a reply is lost, the retry finds no lock on
 * that instance, just as after an expiry. The request therefore remembers which instances an
 * earlier release may have reached, and which ones had lost the lock (struct redlock_request). A
 * missing lock on one of the former does not count as a loss.
 *
 * A release can also overtake the acquire or repair that it should undo, if they use different
 * links. The late reply then shows a grant that was already released, and the client releases it
 * again. */
#ifndef PAWL_BACKENDS_REDLOCK_RELEASE_H
#define PAWL_BACKENDS_REDLOCK_RELEASE_H
#include "backends/redlock/fanout.h"
#include "backends/redlock/grant.h"
#include "backends/redlock/keys.h"

call_submit_fn redlock_release;
call_submit_fn redlock_cancel;

/* A call of release.lua, with the storage for its arguments. */
struct release_request {
    struct fanout_request request;
    struct redlock_keys keys;
    char owner[RESP_OWNER_LEN + 1];
};

/* The caller may append the optional arguments. */
void redlock_prepare_release(const struct backend *backend, const struct redlock_grant *grant,
                             struct release_request *ret);

/* Releases the grant again on one instance, where it may have arrived after its release. */
void redlock_release_late_grant(struct backend_conn *conn, const struct redlock_grant *grant,
                                int node);

/* Repeats the rollback of earlier attempts, whose grants would otherwise block the next one. */
void redlock_release_unsettled(struct backend_conn *conn, const struct lock_request *request);

/* Releases the key that made an instance busy, if an earlier attempt of the request has left it.
 * Each attempt has its own owner value, so this cannot affect a later grant. */
void redlock_release_if_own(struct backend_conn *conn, const struct lock_request *request,
                            const char *owner, int node);

/* Tells the first waiter when the lock expires after a delayed release. Does not wait. */
void redlock_reschedule_waiter(struct backend_conn *conn, const struct redlock_grant *grant);
#endif
