/* break.c: taking a lock away from whoever holds it. */
#include "base/abi_struct.h"
#include "base/export.h"
#include "core/client.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>
#include <string.h>

/* A grant of this client that preceded the break request has certainly ended. */
static void lose_own_locks(pawl_client *c, const char *name, int64_t sent_ns) {
    pthread_mutex_lock(&c->mutex);
    list_for_each (l, &c->locks, link) {
        if (l->state != LOCK_HELD || l->stats.granted_ns >= sent_ns) continue;
        if (strcmp(l->name, name) != 0) continue;

        if (l->conn)
            pool_mark_dead_locked(c, l->conn, "this client broke a lock on it");
        else
            lock_mark_lost_locked(l, PAWL_LOST_REVOKED, "this client broke the lock");
    }
    pthread_mutex_unlock(&c->mutex);
}

PAWL_EXPORT int pawl_break(pawl_client *c, const char *name, unsigned flags, int64_t wait_ms,
                           pawl_break_result *ret, pawl_error *error) {
    struct pool_conn *s;
    struct break_result evicted = {.token = 0};
    pawl_error own = PAWL_ERROR_INIT;
    enum op_result result;
    int code = client_enter(c, error), tries = 0;
    if (!code) code = client_check_name(name, error);
    if (code) return code;
    if (flags & ~PAWL_BREAK_IMMEDIATE)
        return error_set(error, PAWL_EINVALID, NULL, "pawl_break: unknown flags");
    if (!c->ops->break_lock)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "%s: has no way to take a lock from its holder: end that process (pawl "
                         "who tells which)",
                         c->ops->caps.scheme);
    const struct deadline deadline = client_deadline(c, wait_ms);
    struct lock_request request = {.name = name,
                                   .name_len = strlen(name),
                                   .holder_info = c->holder_info,
                                   .ttl_ms = c->options.ttl_ms};
    random_bytes(request.owner, sizeof request.owner);
    int64_t sent_ns = client_now(c);
    do {
        /* The request must not travel on a connection that it terminates. */
        code = pool_checkout(c, POOL_DEDICATED, deadline, &s, error);
        if (code) return code;
        result = c->ops->break_lock(s->handle, &request, flags & PAWL_BREAK_IMMEDIATE, deadline,
                                    &evicted, &own);
    } while (pool_checkin_should_retry(c, s, result, &own, deadline, &tries) &&
             result == OP_FAILED); /* else it may be the next one's */
    if (result > OP_REJECTED) {
        error_copy(error, &own);
        return own.code ? own.code : PAWL_EUNREACHABLE;
    }
    lose_own_locks(c, name, sent_ns);
    pawl_break_result broken = {.size = sizeof broken, .was_held = result == OP_OK};
    if (result == OP_OK) {
        holder_info_describe(evicted.holder, broken.holder, sizeof broken.holder);
        broken.token = (int64_t)evicted.token;
        broken.free_in_ms = evicted.free_in_ms;
    }
    abi_struct_write(ret, &broken);
    return PAWL_OK;
}
