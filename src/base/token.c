#include "base/token.h"

#define MAX_ADVANCE_US (3653 * TOKEN_DAY_US) /* ten years */

static uint64_t max_u64(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static uint64_t clamp_to_unsigned(int64_t value) {
    return value > 0 ? (uint64_t)value : 0;
}

void token_reseed(struct token_state *state, int64_t now_us) {
    token_advance(state, now_us, 0);
}

void token_advance(struct token_state *state, int64_t now_us, uint64_t to) {
    state->since = state->last = token_advanced_value(state->last, now_us, to);
}

uint64_t token_advanced_value(uint64_t last, int64_t now_us, uint64_t to) {
    /* If the counter is ahead of the clock, the clock cannot bound lost grants, so skip about a
     * million tokens. Always skipping would push the counter ahead of the clock, and the next data
     * loss would lower it. */
    uint64_t now = clamp_to_unsigned(now_us);
    return max_u64(last > now ? last + TOKEN_RESEED_GAP : now, to);
}

int token_check_advance(int64_t to, int64_t now_us, pawl_error *error) {
    if (to < 1 || (uint64_t)to > TOKEN_MAX)
        return error_set(error, PAWL_EINVALID, NULL, "a token must be a number from 1 to %llu",
                         (unsigned long long)TOKEN_MAX);
    if (to - now_us <= MAX_ADVANCE_US) return PAWL_OK;
    return error_set(
        error, PAWL_EINVALID, NULL,
        "%lld is more than ten years ahead of this clock, and tokens can never be lowered again; "
        "use the highest token issued so far (see pawl token show and pawl fence show)",
        (long long)to);
}

uint64_t token_grant(struct token_state *state, int64_t now_us) {
    uint64_t next = max_u64(state->last + 1, clamp_to_unsigned(now_us));
    if (next > TOKEN_MAX) return 0;
    return state->last = next;
}

bool token_clocks_agree(int64_t a_us, int64_t b_us) {
    return a_us - b_us <= TOKEN_SKEW_US && b_us - a_us <= TOKEN_SKEW_US;
}

bool token_choose_time(uint64_t last, int64_t service_us, int64_t client_us, int64_t *ret_us) {
    int64_t earlier_us = service_us < client_us ? service_us : client_us;
    int64_t later_us = service_us < client_us ? client_us : service_us;

    if (token_clocks_agree(service_us, client_us))
        *ret_us = service_us;
    else if (later_us <= (int64_t)last + TOKEN_SKEW_US)
        *ret_us = later_us;
    else if (token_clocks_agree(earlier_us, (int64_t)last))
        *ret_us = earlier_us;
    else
        return false;
    return true;
}

bool token_choose_start_time(uint64_t last, int64_t start_us, int64_t client_us, int64_t *ret_us) {
    if (start_us > client_us) return token_choose_time(last, start_us, client_us, ret_us);
    *ret_us = start_us;
    return true;
}

int64_t token_limit_time(int64_t wall_us, int64_t steady_us) {
    return wall_us - steady_us > TOKEN_SKEW_US ? steady_us : wall_us;
}

bool token_parse(const char *text, uint64_t *ret) {
    uint64_t value = 0;
    if (!*text) return false;
    for (const char *digit = text; *digit; digit++) {
        if (*digit < '0' || *digit > '9') return false;
        value = value * 10 + (uint64_t)(*digit - '0');
        if (value > TOKEN_MAX) return false;
    }

    if (value == 0) return false;
    *ret = value;
    return true;
}
