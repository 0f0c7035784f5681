/* rule.c: is this token new enough? The one place where guards of every kind decide. Pure: no I/O,
 * no clock. */
#include "base/token.h"
#include "guard/store.h"
#include <stdio.h>
#include <string.h>

/* Tokens never run ahead of the clocks that made them, so one far above both the mark and the
 * guard's clock is a damaged number; accepted, it would shut out every honest holder. */
static bool damaged(const struct guard_state *found, const struct guard_fence *fence) {
    if (fence->token < 0 || (uint64_t)fence->token > TOKEN_MAX) return true;
    if (fence->accept_jump) return false;
    uint64_t clock = found->now_us > 0 ? (uint64_t)found->now_us : 0;
    uint64_t top = found->mark.token > clock ? found->mark.token : clock;
    return (uint64_t)fence->token > top + TOKEN_DAY_US;
}

static bool fresh(const struct guard_mark *mark, uint64_t token, uint64_t seq,
                  enum guard_operation intent) {
    if (token != mark->token) return token > mark->token;
    if (intent == GUARD_SEAL || mark->rule == PAWL_RULE_GE) return true;
    return mark->rule == PAWL_RULE_GT ? !mark->used : seq > mark->seq;
}

int guard_check(const struct guard_state *found, const struct guard_fence *fence,
                enum guard_operation intent, struct guard_mark *ret) {
    bool exists = found->mark.rule != PAWL_RULE_DEFAULT;
    struct guard_mark mark = found->mark;
    if (fence->token == 0) return PAWL_GNOTOKEN;
    if (exists && strcmp(mark.lock, fence->lock) != 0) return PAWL_GWRONGLOCK;
    if (!exists)
        mark.rule = fence->rule           ? fence->rule
                    : found->default_rule ? found->default_rule
                                          : PAWL_RULE_GE;
    else if (fence->rule && fence->rule != mark.rule)
        return PAWL_EINVALID;
    bool counts = mark.rule == PAWL_RULE_SEQ && intent == GUARD_WRITE;
    if (counts ? fence->seq < 1 : fence->seq != 0) return PAWL_EINVALID;
    if (damaged(found, fence)) return PAWL_GBADTOKEN;
    uint64_t token = (uint64_t)fence->token, seq = (uint64_t)fence->seq;
    if (exists && !fresh(&mark, token, seq, intent)) return PAWL_GSTALE;
    bool same = exists && token == mark.token;
    if (intent == GUARD_WRITE)
        mark.used = true;
    else if (!same)
        mark.used = false;
    if (counts || !same) mark.seq = seq;
    mark.token = token;
    mark.at_us = found->now_us;
    snprintf(mark.lock, sizeof mark.lock, "%s", fence->lock);
    if (fence->service || !same)
        snprintf(mark.service, sizeof mark.service, "%s", fence->service ? fence->service : "");
    *ret = mark;
    return PAWL_OK;
}

void guard_reset_mark(const struct guard_state *found, const struct guard_request *request,
                      struct guard_mark *ret, pawl_guard_reset_entry *ret_entry) {
    const struct guard_fence *fence = &request->fence;
    *ret_entry =
        (pawl_guard_reset_entry){request->writer, request->reason, (int64_t)found->mark.token,
                                 fence->token, found->now_us / 1000};

    *ret = found->mark;
    if (*fence->lock) snprintf(ret->lock, sizeof ret->lock, "%s", fence->lock);
    ret->token = (uint64_t)fence->token;
    ret->seq = 0;
    ret->used = false;
    ret->at_us = found->now_us;
    *ret->service = 0;
    snprintf(ret->writer, sizeof ret->writer, "%s", request->writer);
}
