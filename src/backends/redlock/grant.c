#include "backends/redlock/grant.h"
#include "backends/redlock/keys.h"
#include "os/clock.h"
#include <assert.h>
#include <stdlib.h>
#include <string.h>

_Static_assert(sizeof(struct redlock_grant) <= 72, "a held lock must fit in 1 KiB");
_Static_assert(NODES_MAX <= 16, "the sets in struct redlock_request have 16 bits");

struct redlock_grant *redlock_grant_new(const struct backend *backend,
                                        const struct lock_request *request) {
    const struct redlock_request *state = request->priv;
    const char *holder_info = request->holder_info ? request->holder_info : "";
    size_t info_size = holder_info == backend->holder_info ? 0 : strlen(holder_info) + 1;

    struct redlock_grant *grant = malloc(sizeof *grant + request->name_len + info_size);
    if (!grant) return NULL;

    *grant = (struct redlock_grant){
        .refcount = 1,
        .queued = state->queued_at_ms != 0,
        .name_len = (uint16_t)request->name_len,
        .repair_ms = (int32_t)(min_i64(request->ttl_ms, TTL_MAX_MS) / 2),
        .created_at_ms = (uint64_t)(clock_wall_us() / 1000),
        .holder_info = holder_info,
    };
    keys_derive_owner(request, state->attempt, grant->owner);

    char *name_end = mempcpy(grant->name, request->name, request->name_len);
    if (info_size > 0) grant->holder_info = memcpy(name_end, holder_info, info_size);
    return grant;
}

void redlock_grant_format_value(const struct backend *backend, const struct redlock_grant *grant,
                                char ret[GRANT_VALUE_SIZE]) {
    char created_at[UINT64_DIGITS];
    resp_format_digits(grant->created_at_ms, RESP_TIME_LEN, created_at);

    keys_format_owner(backend, grant->owner, ret);
    char *end = mempcpy(ret + RESP_OWNER_LEN, created_at, RESP_TIME_LEN);
    end = mempcpy(end, grant->holder_info, strnlen(grant->holder_info, HOLDER_INFO_SIZE - 1));
    *end = 0;
}

struct redlock_grant *redlock_grant_ref(struct redlock_grant *grant) {
    assert(grant->refcount > 0);
    atomic_fetch_add(&grant->refcount, 1);
    return grant;
}

void redlock_grant_unref(struct redlock_grant *grant) {
    if (grant && atomic_fetch_sub(&grant->refcount, 1) == 1) free(grant);
}

void redlock_free_grant(struct lock_grant *grant, bool forked) {
    struct redlock_grant *state = grant->priv;
    (void)forked;

    if (state) state->ended = true;
    redlock_grant_unref(state);
    grant->priv = NULL;
}

void redlock_free_request(struct lock_request *request, bool forked) {
    struct redlock_request *state = request->priv;
    (void)forked;

    if (state) redlock_grant_unref(state->grant);
    free(state);
    request->priv = NULL;
}
