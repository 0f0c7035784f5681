/* The guard store of a mem: service. It shares the outages of the locks with the same URL. */
#include "backends/mem/service.h"
#include "os/clock.h"
#include <poll.h>
#include <stdlib.h>

#define POLL_INTERVAL_MS 1

struct guard_store {
    struct store_resource *locked; /* between begin and end */
    char service[];
};

static int out_of_memory(pawl_error *error) {
    return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

static int mem_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    int code = service_check_url(url, error);
    if (code) return code;

    struct guard_store *guard = calloc(1, sizeof *guard + strlen(url->path) + 1);
    if (!guard) return out_of_memory(error);
    strcpy(guard->service, url->path);
    *ret = guard;
    return PAWL_OK;
}

static void mem_close(struct guard_store *guard) {
    free(guard);
}

/* Creates the resource without a record if necessary. Requires the mutex. */
static int find_resource(const struct guard_store *guard, const char *name,
                         struct store_resource **ret, pawl_error *error) {
    struct store *store = service_find(guard->service);
    if (store && service_check_outage(store, error)) return PAWL_EUNREACHABLE;

    *ret = store ? store_find_resource(store, name) : NULL;
    return *ret ? PAWL_OK : out_of_memory(error);
}

static int mem_begin(struct guard_store *guard, const struct guard_target *target,
                     struct guard_state *ret, pawl_error *error) {
    struct store_resource *resource;
    LOCK_SERVICES;
    int code = find_resource(guard, target->resource, &resource, error);
    if (code) return code;

    while (resource->locked || (resource->n_waiting_seals > 0 && !target->is_seal)) {
        if (clock_now_ns() >= target->deadline_ns)
            return error_set(error, PAWL_ETIMEOUT, "mem",
                             "timed out waiting for another writer of '%s'", target->resource);

        resource->n_waiting_seals += target->is_seal;
        pthread_mutex_unlock(&service_mutex);
        poll(NULL, 0, POLL_INTERVAL_MS);
        pthread_mutex_lock(&service_mutex);
        resource->n_waiting_seals -= target->is_seal;
    }

    resource->locked = true;
    guard->locked = resource;
    *ret = (struct guard_state){.mark = resource->mark, .now_us = clock_wall_us()};
    return PAWL_OK;
}

static int mem_commit(struct guard_store *guard, const struct guard_change *change,
                      pawl_error *error) {
    struct store_resource *resource = guard->locked;
    LOCK_SERVICES;
    if (change->data) {
        void *data = realloc(resource->data, change->length + 1);
        if (!data) return out_of_memory(error);
        resource->data = memcpy(data, change->data, change->length);
        resource->length = change->length;
    }
    resource->mark = *change->mark;
    return PAWL_OK;
}

static void mem_end(struct guard_store *guard) {
    LOCK_SERVICES;
    guard->locked->locked = false;
}

static int mem_read(struct guard_store *guard, const struct guard_target *target,
                    pawl_guard_record **ret, pawl_error *error) {
    struct store_resource *resource;
    LOCK_SERVICES;
    int code = find_resource(guard, target->resource, &resource, error);
    if (code) return code;
    if (resource->mark.rule == PAWL_RULE_DEFAULT) return PAWL_GNORECORD;

    pawl_guard_record *record =
        guard_record_new(resource->name, &resource->mark, resource->data, resource->length);
    if (!record) return out_of_memory(error);
    *ret = record;
    return PAWL_OK;
}

extern const struct guard_store_ops guard_mem;
const struct guard_store_ops guard_mem = {
    .scheme = "mem",
    .open = mem_open,
    .close = mem_close,
    .begin = mem_begin,
    .commit = mem_commit,
    .end = mem_end,
    .read = mem_read,
};
