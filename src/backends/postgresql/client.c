/* The state of a client, which both kinds of lock share. */
#include "backends/postgresql/hash.h"
#include "backends/postgresql/postgresql.h"
#include <string.h>

#define INITIAL_TTL_MS 15000 /* applies until start() is called */

void pg_close(struct backend *backend, bool forked) {
    (void)forked;
    pg_statements_free(backend);
    PQconninfoFree(backend->dsn);
    free(backend);
}

enum op_result pg_open(const struct url *url, struct backend_caps *caps, struct backend **ret,
                       pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    backend->ttl_ms = INITIAL_TTL_MS;
    backend->resolver = url->resolver;
    strcpy(backend->application, "pawl");

    if (!pg_config_parse(url, backend, error)) goto fail;
    if (!pg_statements_build(backend)) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        goto fail;
    }

    if (caps) {
        caps->max_waiters = backend->max_waiters;
        caps->connect_timeout_ms = backend->connect_timeout_ms;
        caps->no_tokens = !backend->tokens;
    }
    *ret = backend;
    return OP_OK;

fail:
    pg_close(backend, false);
    return OP_FAILED;
}

static uint64_t key_part(enum key_mode mode, const char *text) {
    if (mode == KEY_HASHTEXTEXTENDED) return pg_hash_text(text);
    if (mode == KEY_HASHTEXT) return (uint32_t)pg_hash_text(text);

    uint64_t number = (uint64_t)strtoll(text, NULL, 10);
    if (mode != KEY_INT4X2) return number;

    const char *digits = text + (*text == '-');
    bool is_number = *digits && strspn(digits, "0123456789") == strlen(digits);
    return (uint32_t)(is_number ? number : pg_hash_text(text));
}

int pg_identify(struct backend *backend, const char *name, struct lock_identity *ret,
                pawl_error *error) {
    struct key key;
    if (!pg_key_from_name(backend->key_mode, name, strlen(name), &key, error)) return PAWL_EINVALID;

    ret->has_key = true;
    ret->is_estimate = backend->key_mode == KEY_HASHTEXTEXTENDED ||
                       backend->key_mode == KEY_HASHTEXT || backend->key_mode == KEY_INT4X2;
    for (int i = 0; i < key.count; i++)
        ret->key[i] = key_part(backend->key_mode, key.values[i]);
    return PAWL_OK;
}
