/* A reservation is the grant that holds a detached lock. Its owner is the hash of a ticket, and no
 * client renews it.
 *
 * Detaching and adopting are the same backend operation, `transfer`:
 *
 *     detach   holder's owner  ->  hash of the ticket    in place of the release
 *     adopt    hash of the ticket  ->  adopter's owner   in place of the acquire
 *
 * Each step removes the owner that it requires, and no owner is used twice. A step thus takes
 * effect at most once, and a delayed renewal or release of the old owner finds nothing to change. A
 * retry after a lost reply finds its new owner, as any acquire does.
 *
 * If a detach is not confirmed, the application gets no ticket. The cleanup then releases the old
 * grant, after which no delayed transfer can succeed, and finally cancels the reservation. */
#ifndef PAWL_CORE_RESERVATION_H
#define PAWL_CORE_RESERVATION_H
#include "backend.h"
#include "base/holder_info.h"

struct reservation {
    struct lock_request request;
    struct lock_grant grant;
    bool needs_cancel; /* it may exist on the service, but the application has no ticket */
    char holder_info[HOLDER_INFO_SIZE];
};

/* Describes the reservation of `ticket`, with the name, pid and label of `holder`, which must
 * outlive it. Returns NULL if memory is exhausted. Free the result with free(3). */
struct reservation *reservation_new(const struct lock_request *holder, const char *ticket,
                                    int64_t ttl_ms);
#endif
