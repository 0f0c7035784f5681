/* Runs getaddrinfo(3), which cannot be interrupted, in a detached thread.
 *
 * A lookup can take longer than the connection attempt that started it. If the first name server is
 * silent, the C library asks the second one only after 5 s. Attempts that each waited for their own
 * lookup could all give up just before the answer. A client's resolver therefore keeps the oldest
 * unfinished lookup of each host. A later attempt starts its own lookup too, in case only one
 * packet was lost, and uses the first answer of the two.
 *
 * This is no cache, because an old address can lead to an old primary. The resolver forgets an
 * answer when an attempt has used it, or after 2 s if none was waiting. */
#ifndef PAWL_BASE_LOOKUP_H
#define PAWL_BASE_LOOKUP_H
#include "os/socket.h"
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#define NO_DNS_REPLY "no name server (DNS) replied in time"

/* All fields are read-only. `status` and `found` are valid once `done_ns` is set. */
struct lookup {
    atomic_int refcount;
    _Atomic int64_t done_ns; /* 0 until the lookup has finished */
    int done_fd;             /* becomes readable then; -1 for a numeric address */
    int status;              /* the result of getaddrinfo */
    struct addrinfo *found;
    int64_t started_ns;
    int port;
    char host[];
};

/* Resolves a numeric address at once. Returns NULL and sets errno on failure. */
struct lookup *lookup_start(const char *host, int port);

/* Does not wait for the thread. Accepts NULL. */
void lookup_unref(struct lookup *lookup);

/* The functions below are thread-safe, and accept a NULL resolver, which shares nothing. */
struct resolver;

/* Returns NULL if memory is exhausted. */
struct resolver *resolver_new(void);

/* Safe in a forked child. */
void resolver_free(struct resolver *resolver);

/* Returns a reference to an earlier lookup of the same host. If there is none, keeps `lookup` for
 * later attempts and returns NULL. */
struct lookup *resolver_join(struct resolver *resolver, struct lookup *lookup);

/* Notes that an attempt has used the result of a finished lookup. */
void resolver_consume(struct resolver *resolver, const struct lookup *lookup);

/* Returns the latest time at which a slow lookup was in progress, or 0. */
int64_t resolver_busy_ns(struct resolver *resolver, int64_t now_ns);

/* Returns whether the name servers have not answered for some host, and writes its name. */
bool resolver_find_unanswered(struct resolver *resolver, int64_t now_ns, char ret_host[256]);
#endif
