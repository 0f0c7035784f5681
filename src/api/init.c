/* init.c: preparing a service: asked once by whoever may, not by every client. */
#include "base/export.h"
#include "base/token.h"
#include "core/client.h"
#include "os/clock.h"

static struct deadline patience(const pawl_client *c, int64_t wait_ms) {
    return (struct deadline){
        .at_ns = clock_after_ms(client_now(c), wait_ms > 0 ? wait_ms : REQUEST_TIMEOUT_MS),
        .cancel_fd = -1};
}

static int result(enum op_result status, const pawl_error *own, pawl_error *error) {
    if (status == OP_OK && (own->code || !*own->message)) return PAWL_OK;
    error_copy(error, own);
    if (status == OP_OK) return PAWL_OK;
    return own->code ? own->code : PAWL_EUNREACHABLE;
}

PAWL_EXPORT int pawl_init(pawl_client *c, int64_t wait_ms, pawl_error *error) {
    pawl_error own = PAWL_ERROR_INIT;
    int code = client_enter(c, error);
    if (code) return code;
    if (!c->ops->init)
        return error_set(error, PAWL_EUNSUPPORTED, NULL, "%s: needs no preparing",
                         c->ops->caps.scheme);
    return result(c->ops->init(c->backend, patience(c, wait_ms), &own), &own, error);
}

PAWL_EXPORT int pawl_init_above(pawl_client *c, int64_t floor, int64_t wait_ms, pawl_error *error) {
    pawl_error own = PAWL_ERROR_INIT;
    int code = client_enter(c, error);
    if (code) return code;
    if (!c->ops->init_above)
        return error_set(
            error, PAWL_EUNSUPPORTED, NULL,
            "%s: has no floor to go on above; its tokens are lifted by pawl token advance --to",
            c->ops->caps.scheme);
    code = token_check_advance(floor, clock_wall_us(), error);
    if (code) return code;
    return result(c->ops->init_above(c->backend, (uint64_t)floor, patience(c, wait_ms), &own), &own,
                  error);
}

PAWL_EXPORT const char *pawl_init_script(pawl_client *c) {
    return c->ops->init_script ? c->ops->init_script() : NULL;
}
