/* break.c: taking a lock away from whoever holds it. */
#include "core/client.h"
#include "os/clock.h"
#include "base/export.h"
#include "os/random.h"
#include "base/abi_struct.h"
#include <stdio.h>
#include <string.h>

/* A grant of this client that preceded the break request has certainly ended. */
static void lose_own_locks(pawl_client *c, const char *name, int64_t sent_ns) {
    pthread_mutex_lock(&c->mutex);
    list_for_each(l, &c->locks, link) {
        if (l->state != LOCK_HELD || l->seen.granted_ns >= sent_ns) continue;
        if (strcmp(l->name, name) != 0) continue;

        if (l->session) session_died_locked(c, l->session, "this client broke a lock on it");
        else lock_lose_locked(l, PAWL_LOST_GONE, "this client broke the lock");
    }
    pthread_mutex_unlock(&c->mutex);
}

PAWL_EXPORT int pawl_break(pawl_client *c, const char *name, unsigned flags, int64_t wait_ms, pawl_broken *ret,
                           pawl_error *error) {
    struct session *s;
    struct bk_evicted evicted = {.token = 0};
    pawl_error own = PAWL_ERROR_INIT;
    enum bk_says says;
    int code = client_enter(c, error), tries = 0;
    if (!code) code = client_check_name(name, error);
    if (code) return code;
    if (flags & ~PAWL_BREAK_AT_ONCE) return error_set(error, PAWL_EINVALID, NULL, "pawl_break: unknown flags");
    if (!c->be->evict)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "%s: has no way to take a lock from its holder: end that process (pawl who tells which)",
                         c->be->caps.scheme);
    const struct bk_until until = client_until(c, wait_ms);
    struct bk_claim claim = {.name = name, .name_len = strlen(name), .about = c->about, .ttl_ms = c->options.ttl_ms};
    random_bytes(claim.owner, sizeof claim.owner);
    int64_t sent_ns = client_now(c);
    do {
        /* The request must not travel on a connection that it terminates. */
        code = session_borrow(c, SESSION_EMPTY, until, &s, error);
        if (code) return code;
        says = c->be->evict(s->bk, &claim, flags & PAWL_BREAK_AT_ONCE, until, &evicted, &own);
    } while (session_try_another(c, s, says, &own, until, &tries) &&
             says == BK_FAULT); /* else it may be the next one's */
    if (says > BK_NO) {
        error_copy(error, &own);
        return own.code ? own.code : PAWL_EUNREACHABLE;
    }
    lose_own_locks(c, name, sent_ns);
    pawl_broken broken = {.size = sizeof broken, .was_held = says == BK_YES};
    if (says == BK_YES) {
        about_describe(evicted.holder, broken.holder, sizeof broken.holder);
        broken.token = (int64_t)evicted.token;
        broken.free_in_ms = evicted.free_in_ms;
    }
    sized_give(ret, &broken);
    return PAWL_OK;
}
