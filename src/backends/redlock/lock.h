/* Operations on an existing grant or a pending request. Acquisition is in acquire.c. */
#ifndef PAWL_BACKENDS_REDLOCK_LOCK_H
#define PAWL_BACKENDS_REDLOCK_LOCK_H
#include "backends/redlock/redlock.h"

#define RENEW_BATCH 48 /* leases per call of commit.lua */

/* Stored in lock_grant.priv. */
struct redlock_grant {
    char owner[RESP_OWNER_LEN + 1];
};

/* A request's attempt number and the time at which it first queued are packed into the pointer
 * lock_request.priv, so that a granted request has nothing to free. */
#define ATTEMPT_BITS 16
#define ATTEMPT_MASK ((1u << ATTEMPT_BITS) - 1)
_Static_assert(sizeof(uintptr_t) >= 8,
               "lock_request.priv must hold a 16-bit count and a 41-bit time");

static inline unsigned redlock_attempt_number(const struct lock_request *request) {
    return (unsigned)((uintptr_t)request->priv & ATTEMPT_MASK);
}

/* Returns a Unix time, or 0 if the request has never queued. */
static inline uint64_t redlock_queued_at_ms(const struct lock_request *request) {
    return (uintptr_t)request->priv >> ATTEMPT_BITS;
}

static inline void redlock_set_request_state(struct lock_request *request, unsigned attempt,
                                             uint64_t queued_at_ms) {
    request->priv = (void *)((uintptr_t)queued_at_ms << ATTEMPT_BITS | (attempt & ATTEMPT_MASK));
}

/* Returns true if `reply` is the result of commit.lua or verify.lua for `lock_count` locks. */
bool redlock_is_status_reply(const redisReply *reply, int lock_count);

enum op_result redlock_cancel(struct backend_conn *conn, struct lock_request *request,
                              struct deadline deadline, pawl_error *error);
enum op_result redlock_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                               struct deadline deadline, enum op_result ret[], pawl_error *error);
enum op_result redlock_renew(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                             struct deadline deadline, enum op_result ret[],
                             int64_t ret_remaining_ms[], pawl_error *error);
enum op_result redlock_verify(struct backend_conn *conn, const struct lock_grant *grant,
                              struct deadline deadline, pawl_error *error);
void redlock_free_grant(struct lock_grant *grant, bool forked);
#endif
