/* tokens.c: where the numbers of a service stand, and lifting them: one question each, on a
 * borrowed session. */
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/metrics.h"
#include "base/token.h"
#include "core/client.h"
#include "os/clock.h"
#include <stdio.h>
#include <string.h>

static int ask(pawl_client *c, bool advance, uint64_t to, int64_t wait_ms, pawl_tokens *ret,
               pawl_error *error) {
    struct pool_conn *s;
    struct token_info answer = {0};
    pawl_error own = PAWL_ERROR_INIT;
    enum op_result result;
    int code = client_enter(c, error), tries = 0;
    if (code) return code;
    const struct deadline deadline = client_deadline(c, wait_ms);
    do { /* lifted twice is lifted */
        code = pool_checkout(c, POOL_ANY, deadline, &s, error);
        if (code) return code;
        result = c->ops->tokens(s->handle, advance, to, deadline, &answer, &own);
    } while (pool_checkin_should_retry(c, s, result, &own, deadline, &tries));
    if (result != OP_OK) {
        error_copy(error, &own);
        return own.code ? own.code : PAWL_EUNREACHABLE;
    }
    int64_t skew_us = answer.clock_us - clock_wall_us();
    if (answer.clock_us && c->url->n_hosts)
        metrics_skew(&process_metrics, c->url->hosts[0].host, skew_us);
    pawl_tokens tokens = {
        sizeof tokens, (int64_t)answer.last, (int64_t)answer.since, answer.clock_us, "", ""};
    snprintf(tokens.stored_id, sizeof tokens.stored_id, "%s", answer.stored_id);
    snprintf(tokens.server_id, sizeof tokens.server_id, "%s", answer.server_id);
    abi_struct_write(ret, &tokens);
    return PAWL_OK;
}

PAWL_EXPORT int pawl_tokens_get(pawl_client *c, int64_t wait_ms, pawl_tokens *ret,
                                pawl_error *error) {
    return ask(c, false, 0, wait_ms, ret, error);
}

PAWL_EXPORT int pawl_tokens_advance(pawl_client *c, int64_t to, int64_t wait_ms, pawl_tokens *ret,
                                    pawl_error *error) {
    int code = to ? token_check_advance(to, clock_wall_us(), error) : PAWL_OK;
    if (code) return code;
    return ask(c, true, (uint64_t)to, wait_ms, ret, error);
}
