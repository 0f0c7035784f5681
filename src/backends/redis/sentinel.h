/* Finds the primary through Redis Sentinel. Tokens do not depend on the sentinels.
 *
 * A sentinel that is cut off from the others can still name an old primary. A new connection
 * therefore asks two sentinels if it can, and believes the one with the higher configuration epoch.
 *
 * Asking once is not enough. An old primary stays writable for about ten seconds after a failover,
 * and would keep confirming locks that the new primary can grant to others. A connection that is in
 * use therefore keeps polling a sentinel. The poll is sent together with a request, and the
 * primary's replies are not read until the sentinel has replied or is overdue. If it names another
 * primary, the connection breaks and those replies are discarded. The poll is repeated while the
 * primary is silent. Polls are at least half a second apart, so they shorten the overlap of two
 * primaries but do not remove it. */
#ifndef PAWL_BACKENDS_REDIS_SENTINEL_H
#define PAWL_BACKENDS_REDIS_SENTINEL_H
#include "net/resp/link.h"

struct sentinel_watch {
    const struct resp_config *config;
    struct resp_link link;
    size_t host_index; /* the sentinel's position in the URL */
    char primary_host[RESP_HOST_SIZE];
    int primary_port;
    int64_t polled_ns;
    int64_t hold_until_ns; /* until when the primary's replies wait for the poll, or 0 */
    pawl_error failover;   /* set once a sentinel reports another primary */
};

/* Queries the sentinels and keeps the link to the one with the highest epoch. */
enum op_result redis_sentinel_find_primary(const struct resp_config *config,
                                           struct deadline deadline, struct sentinel_watch *ret,
                                           pawl_error *error);

/* Starts a poll, at most twice per second. */
void redis_sentinel_poll(struct sentinel_watch *watch);
int64_t redis_sentinel_next_poll_ns(const struct sentinel_watch *watch);
#endif
