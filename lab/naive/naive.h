/* Common lock recipes without pawl, which the scenarios use for comparison. None of them detects
 * the loss of a lock. All calls block, and a client is not thread-safe. */
#ifndef PAWL_LAB_NAIVE_NAIVE_H
#define PAWL_LAB_NAIVE_NAIVE_H
#include "pawl.h"
#include <stdbool.h>

struct naive {
    const char *description;
    int (*open)(const char *url, int64_t ttl_ms, void **ret, pawl_error *error);
    /* Makes one attempt. Returns PAWL_EBUSY if the lock is held. *ret_token is 0 if the recipe has
     * no tokens. */
    int (*try_acquire)(void *client, const char *name, int64_t *ret_token, pawl_error *error);
    int (*release)(void *client, pawl_error *error);
    void (*close)(void *client);
};

extern const struct naive naive_redis; /* SET NX PX, polling; compare-and-delete */
extern const struct naive naive_del;   /* SET NX PX, released with DEL */
extern const struct naive naive_setnx; /* SETNX, then EXPIRE: two requests */
extern const struct naive naive_wait;  /* SET NX PX, then WAIT for a replica */
extern const struct naive naive_redlock;
extern const struct naive naive_postgresql; /* pg_advisory_lock in a session */
extern const struct naive naive_flock;
extern const struct naive naive_counter; /* flock, and a counter as token */
extern const struct naive naive_pidfile;

/* Reads its token after the grant, and renews only through the first endpoint. */
extern const struct naive naive_etcd;

/* Tries to acquire the lock every 50 ms and returns PAWL_ETIMEOUT after `wait_ms`. If `wait_ms` is
 * 0, it makes one attempt. */
int naive_acquire(const struct naive *naive, void *client, const char *name, int64_t wait_ms,
                  int64_t *ret_token, pawl_error *error);
#endif
