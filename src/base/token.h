/* token.h: the rules for fencing tokens, as pure functions.
 *
 * A token is a counter on the scale of microseconds since 1970. While clocks are correct it never
 * runs ahead of them. A service that lost data can therefore restart at the current time, above all
 * earlier tokens. See docs/internals/architecture.md; tests/c/sim/tokens.c simulates the rules.
 *
 *   RESEED   on first use, or when the identity of the service has changed:
 *            since = last = now, or last + 2^20 if the counter is ahead of the clock
 *   ADVANCE  like RESEED, but at least to a given number
 *   GRANT    redis, postgresql:  last + 1
 *            file, mem, mysql:   max(last + 1, now)
 *            redis, clock rule:  the same; used if the server's identity cannot be checked
 *            etcd:               max(last + 1, the member's start time); see etcd/token.h
 *
 * A counter cannot be lowered, so backends check `now` against a second clock. */
#ifndef PAWL_BASE_TOKEN_H
#define PAWL_BASE_TOKEN_H
#include "base/error.h"
#include <stdbool.h>
#include <stdint.h>

#define TOKEN_MAX ((UINT64_C(1) << 53) - 1)
#define TOKEN_RESEED_GAP (UINT64_C(1) << 20)
#define TOKEN_HOUR_US (INT64_C(3600) * 1000000)
#define TOKEN_DAY_US (24 * TOKEN_HOUR_US)
/* The clock error that file, etcd and MySQL tolerate: half of the day that fences allow. */
#define TOKEN_SKEW_US (12 * TOKEN_HOUR_US)

struct token_state {
    uint64_t since;
    uint64_t last;
};

void token_reseed(struct token_state *state, int64_t now_us);
void token_advance(struct token_state *state, int64_t now_us, uint64_t to);

/* Returns the value to which token_advance would set the counter. */
uint64_t token_advanced_value(uint64_t last, int64_t now_us, uint64_t to);

/* Returns PAWL_EINVALID unless `to` is a valid token at most ten years ahead of the clock. */
int token_check_advance(int64_t to, int64_t now_us, pawl_error *error);

/* Issues the next token. Returns 0 and changes nothing if it would exceed TOKEN_MAX. */
uint64_t token_grant(struct token_state *state, int64_t now_us);

/* Whether two times are at most TOKEN_SKEW_US apart. */
bool token_clocks_agree(int64_t a_us, int64_t b_us);

/* Chooses the time that a counter follows: the service's, if the client agrees with it. Otherwise
 * the last token decides between them. Returns false if it supports neither. */
bool token_choose_time(uint64_t last, int64_t service_us, int64_t client_us, int64_t *ret_us);

/* The same for a service that reports only when it started. Any time in the past is plausible. */
bool token_choose_start_time(uint64_t last, int64_t start_us, int64_t client_us, int64_t *ret_us);

/* Returns wall_us, or steady_us if the wall clock is far ahead of that unsettable clock. */
int64_t token_limit_time(int64_t wall_us, int64_t steady_us);

/* Parses a decimal number from 1 to TOKEN_MAX. Returns false for any other text. */
bool token_parse(const char *text, uint64_t *ret);
#endif
