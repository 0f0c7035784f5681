/* The PostgreSQL backend's operation table. postgresql.h has an overview. */
#include "backends/postgresql/hash.h"
#include "backends/postgresql/postgresql.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define INITIAL_TTL_MS 15000 /* applies until start() is called */

/* The end of every transaction takes time proportional to the number of locks in its session. */
#define MAX_LOCKS_PER_SESSION 1500

void pg_close(struct backend *backend, bool forked) {
    (void)forked;
    pg_statements_free(backend);
    PQconninfoFree(backend->dsn);
    free(backend);
}

static void adjust_caps(const struct backend *backend, struct backend_caps *caps) {
    caps->max_waiters = backend->max_waiters;
    caps->no_tokens = !backend->tokens;

    if (backend->pooler == POOLER_TRANSACTION) {
        caps->fifo = false;
        caps->max_grants_per_conn = 1;
        caps->session_expires = true;
    }
}

enum op_result pg_open(const struct url *url, struct backend_caps *caps, struct backend **ret,
                       pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    backend->ttl_ms = INITIAL_TTL_MS;
    strcpy(backend->application, "pawl");

    if (!pg_config_parse(url, backend, error)) goto fail;
    if (!pg_statements_build(backend)) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        goto fail;
    }

    if (caps) adjust_caps(backend, caps);
    *ret = backend;
    return OP_OK;

fail:
    pg_close(backend, false);
    return OP_FAILED;
}

static void start(struct backend *backend, const struct client_info *client) {
    backend->ttl_ms = client->ttl_ms;

    /* A label that does not fit is refused by acquire. Other operations do not need it. */
    pg_application_format(client->holder_info, backend->application, NULL);
}

static enum conn_status process(struct backend_conn *conn, const struct wait_set *ready,
                                pawl_error *error) {
    (void)ready;
    if (pg_wait_is_parked(conn)) return pg_pipeline_flush(conn, error);
    return pg_pipeline_process(conn, error);
}

static const struct conn_ops conn_ops = {
    .open = pg_open,
    .start = start,
    .close = pg_close,
    .connect = pg_connect,
    .check = pg_lock_ping,
    .disconnect = pg_disconnect,
    .flush = pg_pipeline_flush,
    .wait_set = pg_pipeline_wait_set,
    .process = process,
    .explain_timeout = pg_explain_timeout,
};

static uint64_t key_part(enum key_mode mode, const char *text) {
    if (mode == KEY_HASHTEXTEXTENDED) return pg_hash_text(text);
    if (mode == KEY_HASHTEXT) return (uint32_t)pg_hash_text(text);

    uint64_t number = (uint64_t)strtoll(text, NULL, 10);
    if (mode != KEY_INT4X2) return number;

    const char *digits = text + (*text == '-');
    bool is_number = *digits && strspn(digits, "0123456789") == strlen(digits);
    return (uint32_t)(is_number ? number : pg_hash_text(text));
}

static int identify(struct backend *backend, const char *name, struct lock_identity *ret,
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

static int check_slots(struct backend *backend, const char *name, pawl_error *error) {
    (void)name;
    if (backend->key_mode != KEY_INT8 && backend->key_mode != KEY_INT4X2) return PAWL_OK;

    return error_set(error, PAWL_EUNSUPPORTED, NULL,
                     "key=int8 and key=int4x2 have no slots; use a URL without the key parameter");
}

static const struct lock_ops lock_ops = {
    .acquire = pg_lock_acquire,
    .cancel = pg_wait_cancel,
    .release = pg_lock_release,
    .verify = pg_lock_verify,
    .scan = pg_lock_scan,
    .grant_fd = pg_grant_fd,
    .free_grant = pg_grant_free,
    .identify = identify,
    .check_slots = check_slots,
};

static const struct session_ops session_ops = {.ping = pg_lock_ping};

static const struct admin_ops admin_ops = {
    .list = pg_admin_list,
    .break_lock = pg_admin_break_lock,
    .doctor = pg_doctor,
    .tokens = pg_admin_tokens,
    .init = pg_init,
    .init_script = pawl_sql,
    .update_period = pg_update_period,
    .fence = &pg_fence_ops,
};

const struct backend_ops postgresql_backend = {
    .caps = {.scheme = "postgresql",
             .lease_scope = LEASE_SCOPE_NONE,
             .shared = true,
             .fifo = true,
             .max_grants_per_conn = MAX_LOCKS_PER_SESSION},
    .call_state_size = sizeof(struct pg_call),
    .conn = &conn_ops,
    .lock = &lock_ops,
    .session = &session_ops,
    .admin = &admin_ops,
};
