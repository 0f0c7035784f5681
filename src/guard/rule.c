/* Decides whether a guard accepts a token. These functions do no I/O and read no clock.
 *
 * A lock cannot stop a holder that was paused beyond its lease from writing later. So the resource
 * stores a mark, the highest token that it has accepted, and refuses lower ones. The rule `ge`
 * accepts any number of writes with the mark's token, and `gt` accepts one. The tokens of different
 * locks say nothing about each other, so the mark also names its lock.
 *
 * A local lock (file: or mem:) does not exclude the holders of a server's lock with the same name,
 * and its tokens follow the clock, so they are usually higher. One run with the wrong URL would
 * write beside the real holder and lock out all later ones. So the mark keeps the last known
 * service, and refuses local tokens if that is a server. Only a reset forgets the service.
 *
 * Checking writes is not enough for a holder that reads first, because the mark rises only with its
 * first write. A seal raises the mark without writing:
 *
 *     without a seal                     with a seal
 *     B (token 8) reads                  B (token 8) seals, and then reads
 *     A (token 7) writes: accepted       A (token 7) writes: refused
 *     B writes, and A's update is lost   B writes
 *
 * The Redis and PostgreSQL stores repeat these rules in guard.lua and guard.sql, which run in the
 * server. tests/c/contract/guard compares each store with guard_check. */
#include "base/token.h"
#include "guard/store.h"
#include <assert.h>
#include <stdio.h>
#include <string.h>

/* Tokens follow the clock, so a token far above both the stored token and the guard's clock is
 * probably corrupt. Accepting it would lock out every later holder. */
static bool is_implausible(const struct guard_state *state, const struct guard_fence *fence) {
    if (fence->token < 0 || (uint64_t)fence->token > TOKEN_MAX) return true;
    if (fence->accept_jump) return false;
    uint64_t clock = state->now_us > 0 ? (uint64_t)state->now_us : 0;
    uint64_t highest = state->mark.token > clock ? state->mark.token : clock;
    return (uint64_t)fence->token > highest + TOKEN_DAY_US;
}

static bool is_local_intruder(const struct guard_mark *mark, const char *service) {
    if (!service || !*mark->service) return false;
    return guard_is_local_service(service) && !guard_is_local_service(mark->service);
}

static bool is_current(const struct guard_mark *mark, uint64_t token, enum guard_operation intent) {
    if (token != mark->token) return token > mark->token;
    if (intent == GUARD_SEAL || mark->rule == PAWL_RULE_GE) return true;
    return !mark->used;
}

int guard_check(const struct guard_state *state, const struct guard_fence *fence,
                enum guard_operation intent, struct guard_mark *ret) {
    bool exists = state->mark.rule != PAWL_RULE_DEFAULT;
    struct guard_mark mark = state->mark;
    if (fence->token == 0) return PAWL_GNOTOKEN;
    if (exists && strcmp(mark.lock, fence->lock) != 0) return PAWL_GWRONGLOCK;
    if (!exists)
        mark.rule = fence->rule ? fence->rule : PAWL_RULE_GE;
    else if (fence->rule && fence->rule != mark.rule)
        return PAWL_EINVALID;
    if (is_implausible(state, fence)) return PAWL_GBADTOKEN;
    if (is_local_intruder(&mark, fence->service)) return PAWL_GWRONGLOCK;

    uint64_t token = (uint64_t)fence->token;
    if (exists && !is_current(&mark, token, intent)) return PAWL_GSTALE;

    bool same_token = exists && token == mark.token;
    if (intent == GUARD_WRITE)
        mark.used = true;
    else if (!same_token)
        mark.used = false;
    mark.token = token;
    mark.at_us = state->now_us;
    snprintf(mark.lock, sizeof mark.lock, "%s", fence->lock);
    if (fence->service) snprintf(mark.service, sizeof mark.service, "%s", fence->service);
    assert(!exists || mark.token >= state->mark.token); /* only a reset lowers the mark */
    *ret = mark;
    return PAWL_OK;
}

void guard_reset_mark(const struct guard_state *state, const struct guard_request *request,
                      struct guard_mark *ret) {
    *ret = state->mark;
    ret->token = (uint64_t)request->fence.token;
    ret->used = false;
    ret->at_us = state->now_us;
    *ret->service = 0;
    snprintf(ret->writer, sizeof ret->writer, "%s", request->writer);
}
