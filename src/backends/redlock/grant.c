#include "backends/redlock/grant.h"
#include "backends/redlock/keys.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

struct redlock_grant *redlock_grant_new(const struct backend *backend,
                                        const struct lock_request *request) {
    const struct redlock_request *state = request->priv;
    const char *holder_info = request->holder_info ? request->holder_info : "";
    size_t value_size = RESP_OWNER_LEN + RESP_TIME_LEN + strlen(holder_info) + 1;

    struct redlock_grant *grant = malloc(sizeof *grant + value_size + request->name_len);
    if (!grant) return NULL;

    *grant = (struct redlock_grant){
        .refcount = 1,
        .queued = state->queued_at_ms != 0,
        .ttl_ms = request->ttl_ms,
        .name = grant->value + value_size,
        .name_len = request->name_len,
    };

    char now_ms[UINT64_DIGITS];
    resp_format_decimal((uint64_t)(clock_wall_us() / 1000), RESP_TIME_LEN, now_ms);
    keys_format_owner(backend, request, state->attempt, grant->value);
    memcpy(grant->value + RESP_OWNER_LEN, now_ms, RESP_TIME_LEN);
    strcpy(grant->value + RESP_OWNER_LEN + RESP_TIME_LEN, holder_info);
    memcpy(grant->value + value_size, request->name, request->name_len);
    return grant;
}

struct redlock_grant *redlock_grant_ref(struct redlock_grant *grant) {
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
