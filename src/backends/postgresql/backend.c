/* The PostgreSQL backend's operation table. postgresql.h has an overview. */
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

    if (caps) caps->max_waiters = backend->max_waiters;
    *ret = backend;
    return OP_OK;

fail:
    pg_close(backend, false);
    return OP_FAILED;
}

/* Appends the field of `holder_info` that starts with `prefix`, if it fits. */
static void append_field(char application[PG_NAME_SIZE], const char *holder_info,
                         const char *prefix) {
    for (const char *field = holder_info; *field;) {
        size_t length = strcspn(field, "&");
        size_t used = strlen(application);
        const char *separator = used > strlen(APPLICATION_PREFIX) ? "&" : "";
        if (strncmp(field, prefix, strlen(prefix)) == 0 && used + 1 + length < PG_NAME_SIZE)
            snprintf(application + used, PG_NAME_SIZE - used, "%s%.*s", separator, (int)length,
                     field);

        field += length;
        if (*field == '&') field++;
    }
}

/* Other clients read the holder info from application_name, which is limited to 63 bytes. */
static void start(struct backend *backend, const struct client_info *client) {
    static const char *const by_priority[] = {"pid=", "label=", "host=", "command=", "user="};
    const char *holder_info = client->holder_info;
    backend->ttl_ms = client->ttl_ms;

    strcpy(backend->application, APPLICATION_PREFIX);
    if (strlen(APPLICATION_PREFIX) + strlen(holder_info) < sizeof backend->application) {
        strcat(backend->application, holder_info);
        return;
    }
    for (size_t i = 0; i < sizeof by_priority / sizeof *by_priority; i++)
        append_field(backend->application, holder_info, by_priority[i]);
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
    .disconnect = pg_disconnect,
    .flush = pg_pipeline_flush,
    .wait_set = pg_pipeline_wait_set,
    .process = process,
    .explain_timeout = pg_explain_timeout,
};

static const struct lock_ops lock_ops = {
    .acquire = pg_lock_acquire,
    .cancel = pg_wait_cancel,
    .release = pg_lock_release,
    .verify = pg_lock_verify,
    .grant_fds = pg_grant_fds,
    .free_grant = pg_grant_free,
};

static const struct session_ops session_ops = {.ping = pg_lock_ping};

static const struct admin_ops admin_ops = {
    .list = pg_admin_list,
    .break_lock = pg_admin_break_lock,
    .doctor = pg_doctor,
    .tokens = pg_admin_tokens,
    .init = pg_init,
    .init_script = pawl_sql,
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
