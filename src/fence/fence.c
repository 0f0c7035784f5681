#include "fence/fence.h"
#include "base/abi_struct.h"
#include "base/holder_info.h"
#include "base/token.h"
#include "base/utf8.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* --- claims --- */

static bool is_scheme(const char *text) {
    size_t length = strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789+-.");
    return length > 0 && length <= FENCE_BACKEND_MAX && !text[length];
}

static int check_grant(const pawl_grant *grant, pawl_error *error) {
    size_t length = grant->lock ? strlen(grant->lock) : 0;
    if (length == 0 || length > FENCE_NAME_MAX || !utf8_is_valid(grant->lock, length))
        return error_set(error, PAWL_EINVALID, NULL, "a lock name must be 1 to %d bytes of UTF-8",
                         FENCE_NAME_MAX);
    if (!grant->backend || !is_scheme(grant->backend))
        return error_set(
            error, PAWL_EINVALID, NULL,
            "a grant must name its lock's backend: a URL scheme in lower case, such as "
            "\"redis\", or \"" PAWL_UNKNOWN_BACKEND "\" for a token from elsewhere");
    if (grant->token == 0)
        return error_set(error, PAWL_ENOTOKEN, NULL,
                         "cannot fence with token 0; use a lock that has a fencing token");
    if (grant->token < 0 || (uint64_t)grant->token > TOKEN_MAX)
        return error_set(error, PAWL_EBADTOKEN, NULL,
                         "bad token %" PRId64 ": a token is between 1 and 2^53-1", grant->token);
    return PAWL_OK;
}

int fence_claim(const pawl_grant *given, const char *writer, struct fence *ret, pawl_error *error) {
    pawl_grant grant = PAWL_GRANT_INIT;
    int code = abi_struct_read(&grant, given, "grant", error);
    if (!code) code = check_grant(&grant, error);
    if (code) return code;
    if (writer && (strlen(writer) > FENCE_WRITER_MAX || strchr(writer, '\n')))
        return error_set(error, PAWL_EINVALID, NULL, "a writer must be one line of up to %d bytes",
                         FENCE_WRITER_MAX);

    *ret = (struct fence){.token = grant.token, .at_ms = clock_wall_us() / 1000};
    strcpy(ret->lock, grant.lock);
    if (strcmp(grant.backend, PAWL_UNKNOWN_BACKEND) != 0) strcpy(ret->backend, grant.backend);
    if (writer) {
        strcpy(ret->writer, writer);
        return PAWL_OK;
    }

    char holder_info[HOLDER_INFO_SIZE];
    holder_info_encode(NULL, 0, holder_info);
    holder_info_describe(holder_info, ret->writer, sizeof ret->writer);
    ret->writer[strcspn(ret->writer, "\n")] = 0;
    return PAWL_OK;
}

/* --- the rule --- */

static bool is_local(const char *backend) {
    return strcmp(backend, "file") == 0 || strcmp(backend, "mem") == 0;
}

int fence_check(const struct fence *stored, const struct fence *claim, bool single_use) {
    /* Tokens never run ahead of the clock, so a token far above both the fence and the clock is
     * probably corrupt. Accepting it would lock out every later holder. */
    if (claim->token > max_i64(stored->token, claim->at_ms * 1000) + TOKEN_DAY_US)
        return PAWL_EBADTOKEN;
    if (is_local(claim->backend) && *stored->backend && !is_local(stored->backend))
        return PAWL_EWRONGLOCK;

    if (claim->token != stored->token) return claim->token < stored->token ? PAWL_ESTALE : PAWL_OK;

    bool is_own_seal = claim->seal_id && claim->seal_id == stored->seal_id;
    if (claim->is_strict_seal && !is_own_seal) return PAWL_ESTALE;
    return single_use && stored->has_written ? PAWL_ESTALE : PAWL_OK;
}

/* --- refusals --- */

static void format_age(int64_t ms, char *ret, size_t size) {
    enum { SECOND = 1000, MINUTE = 60 * SECOND, HOUR = 60 * MINUTE, DAY = 24 * HOUR };

    if (ms < 2 * SECOND)
        snprintf(ret, size, "%" PRId64 " ms", max_i64(ms, 0));
    else if (ms < 2 * MINUTE)
        snprintf(ret, size, "%" PRId64 " s", ms / SECOND);
    else if (ms < 2 * HOUR)
        snprintf(ret, size, "%" PRId64 " min", ms / MINUTE);
    else if (ms < 2 * DAY)
        snprintf(ret, size, "%" PRId64 " h", ms / HOUR);
    else
        snprintf(ret, size, "%" PRId64 " days", ms / DAY);
}

static int refuse_stale(const struct fence *stored, const struct fence *claim, const char *node,
                        pawl_error *error) {
    char age[32], origin[160] = "", advice[200] = "";
    format_age(clock_wall_us() / 1000 - stored->at_ms, age, sizeof age);
    if (*stored->writer)
        snprintf(origin, sizeof origin, ", %s by %.100s %s ago",
                 stored->has_written ? "written" : "sealed", stored->writer, age);
    if (claim->token == stored->token)
        return error_set(
            error, PAWL_ESTALE, node, "stale token %" PRId64 "%s: %s. Nothing was changed.",
            claim->token, origin,
            claim->is_strict_seal ? FENCE_TIE_ADVICE : "a single-use token writes only once");

    /* A different backend shows that the lock has moved. With the same backend, a token from an old
     * primary or another server looks like that of a later holder, so the advice is conditional. */
    if (*claim->backend && *stored->backend && strcmp(claim->backend, stored->backend) != 0)
        snprintf(advice, sizeof advice,
                 " The lock moved from another service (%s: to %s:). On the new service, run "
                 "pawl token advance URL --to %" PRId64 ".",
                 stored->backend, claim->backend, stored->token);
    else if (*claim->backend && !is_local(claim->backend))
        snprintf(advice, sizeof advice,
                 " If new holders are refused too, as after a failover or a move to a new service, "
                 "run pawl token advance URL --to %" PRId64 ".",
                 stored->token);
    return error_set(error, PAWL_ESTALE, node,
                     "stale token %" PRId64 "; current is %" PRId64 "%s. Nothing was changed.%s",
                     claim->token, stored->token, origin, advice);
}

int fence_refuse(int code, const struct fence *stored, const struct fence *claim, const char *node,
                 pawl_error *error) {
    if (code == PAWL_ESTALE) return refuse_stale(stored, claim, node, error);
    if (code == PAWL_EWRONGLOCK)
        return error_set(error, code, node,
                         "local token %" PRId64 ": it comes from a %s: lock, which does not "
                         "exclude the holders of the %s: lock that was used here before. Nothing "
                         "was changed. Use the URL of that lock service (-u). To leave it for "
                         "good, run pawl fence reset STORE LOCK --to %" PRId64 ".",
                         claim->token, claim->backend, stored->backend, stored->token);
    return error_set(error, code, node,
                     "damaged token %" PRId64 ": more than a day ahead of both the fence (%" PRId64
                     ") and the clock (%" PRId64 "). Nothing was changed. If the token is correct, "
                     "see RECOVERY in pawl-token(1).",
                     claim->token, stored->token, claim->at_ms * 1000);
}

/* --- listings --- */

struct fence *fence_page_add(struct fence_page *page, const char *lock, int64_t token,
                             int64_t at_ms, const char *writer, const char *backend) {
    if (page->n == page->capacity) {
        int capacity = 2 * page->capacity + 1;
        struct fence *fences = realloc(page->fences, (size_t)capacity * sizeof *fences);
        if (!fences) return NULL;
        page->fences = fences;
        page->capacity = capacity;
    }

    struct fence *fence = &page->fences[page->n++];
    *fence = (struct fence){.token = token, .at_ms = at_ms};
    snprintf(fence->lock, sizeof fence->lock, "%s", lock);
    snprintf(fence->writer, sizeof fence->writer, "%s", writer ? writer : "");
    snprintf(fence->backend, sizeof fence->backend, "%s", backend ? backend : "");
    return fence;
}
