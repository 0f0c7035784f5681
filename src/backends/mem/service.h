/* The mem: services of this process. Clients that open the same "mem:NAME" share a
 * store, and one mutex protects all stores.
 *
 * Only tests free a store, so its tokens never decrease. A forked child starts with no stores. */
#ifndef PAWL_BACKENDS_MEM_SERVICE_H
#define PAWL_BACKENDS_MEM_SERVICE_H
#include "backends/mem/store.h"
#include <pthread.h>

extern pthread_mutex_t service_mutex;

static inline void service_unlock(pthread_mutex_t **held) {
    pthread_mutex_unlock(*held);
}

/* Holds the mutex until the end of the enclosing block. */
#define LOCK_SERVICES                                                                              \
    __attribute__((cleanup(service_unlock), unused)) pthread_mutex_t *held = &service_mutex;       \
    pthread_mutex_lock(held)

/* Returns PAWL_EINVALID for a malformed URL. Call it before using the other functions. */
int service_check_url(const struct url *, pawl_error *);

/* Finds or creates a store. Returns NULL if memory is exhausted. Requires the mutex. */
struct store *service_find(const char *name);

/* Returns PAWL_EUNREACHABLE during an outage. Requires the mutex. */
int service_check_outage(const struct store *, pawl_error *);
#endif
