/* Constants that the C code and the Lua scripts of the Redis backend share. See also
 * net/resp/layout.h. */
#ifndef PAWL_BACKENDS_REDIS_LAYOUT_H
#define PAWL_BACKENDS_REDIS_LAYOUT_H

/* The identity key is PREFIX IDENTITY_TAG. The counter key is IDENTITY_KEY ':' SUFFIX. The suffix
 * is the server's run ID, CLUSTER_COUNTER, or empty if the client cannot use the count rule. */
#define IDENTITY_TAG "%n"
#define CLUSTER_COUNTER "cluster"

/* The error "UNDECLARED_COUNTER RUN_ID" requests that counter as an additional, last key. */
#define UNDECLARED_COUNTER "PAWLCOUNTER"

/* The token rules. See base/token.h. */
#define RULE_COUNT "count"
#define RULE_CLOCK "clock"

/* Shared mode. See lua/group.lua. */
#define LEASES_TAG "%s:"
#define READERS_TAG "%h:"
#define GROUP_MARK "00000000000000000000000000000000" /* starts the owner of a group */
#define READER_MARK "&mode=shared"                    /* ends the queue member of a reader */

/* How acquire.lua checks the server's identity. See "The identity check" in lock.c. */
#define CHECK_NONE "n"
#define CHECK_PROMOTION "p" /* sufficient if the counter key contains the run ID */
#define CHECK_FULL "f"

/* Options of the acquire scripts. */
#define OPTION_JOIN "j"      /* join the queue if the lock is busy */
#define OPTION_POLL "p"      /* with OPTION_JOIN: the caller gets no notifications */
#define OPTION_COUNT "n"     /* fail rather than use the clock rule */
#define OPTION_CLOCK "c"     /* use the clock rule */
#define OPTION_KEEP_RULE "k" /* the token protects nothing, so do not switch to the clock rule */

/* What follows the token in the reply to an acquire, unless the count rule issued it. */
#define NOTE_CLOCK " clock"
#define NOTE_SWITCHED " switched" /* this request replaced the count rule */

/* Queue positions that acquire.lua reports for a caller that is not in the queue. */
#define POSITION_NONE (-1)
#define POSITION_DENIED (-2)

/* Results of release.lua. */
#define RELEASE_NOT_HELD 0
#define RELEASE_DONE 1
#define RELEASE_NOT_NOTIFIED 2
#endif
