/* A driver is a lock client for the benchmarks. One driver uses pawl. The others are baselines that
 * use a service directly. All run in the same loop, so the difference is pawl's overhead. */
#ifndef PAWL_BENCH_DRIVER_H
#define PAWL_BENCH_DRIVER_H
#include "pawl.h"
#include <stdbool.h>

struct driver {
    /* Connects. `contended` means that other clients compete for the lock. */
    int (*open)(const char *url, const char *key, bool contended, void **ret, pawl_error *error);

    /* Blocks until the lock is held. */
    int (*acquire)(void *client, pawl_error *error);
    int (*release)(void *client, pawl_error *error);

    /* Returns the token of the latest grant. NULL if the driver has no tokens. */
    int64_t (*token)(const void *client);

    /* Set `remove_files` only when no other client uses the lock files. */
    void (*close)(void *client, bool remove_files);

    /* Baselines only. Acquires n locks as cheaply as possible and holds them until close. */
    int (*acquire_many)(void *client, long n, pawl_error *error);

    /* Optional. Implements driver_server_info. */
    void (*server_info)(const char *url, char *ret_version, size_t size, uint64_t *ret_requests);
};

extern const struct driver driver_pawl;
extern const struct driver driver_file;
extern const struct driver driver_redis;
extern const struct driver driver_redlock;
extern const struct driver driver_postgresql;
extern const struct driver driver_etcd;

/* Returns another caller of a client of driver_pawl, which acquires one of `slots` slots. Pass it
 * to free(3) instead of closing it. */
void *driver_add_slot_caller(const void *client, int slots);

/* Returns the slot that such a caller holds. */
int driver_slot(const void *caller);

/* Returns the baseline driver for a URL, or NULL if there is none. */
const struct driver *driver_baseline(const char *url);

/* Gets the server's name and version and the number of requests that it has received.
 * Unknown values are "" and 0. */
void driver_server_info(const char *url, char *ret_version, size_t size, uint64_t *ret_requests);
#endif
