/* The PostgreSQL backend's operation table. postgresql.h has an overview. */
#include "backends/postgresql/postgresql.h"
#include "module.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define INITIAL_TTL_MS 15000 /* applies until configure() is called */

static void close_backend(struct backend *backend, bool forked) {
    (void)forked;
    statements_free(backend);
    PQconninfoFree(backend->dsn);
    free(backend);
}

static enum op_result open_backend(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    backend->ttl_ms = INITIAL_TTL_MS;
    strcpy(backend->application, "pawl");

    if (!pg_config_parse(url, backend, error)) goto fail;
    if (!statements_build(backend)) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        goto fail;
    }
    *ret = backend;
    return OP_OK;

fail:
    close_backend(backend, false);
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
static void configure(struct backend *backend, int64_t ttl_ms, const char *holder_info) {
    static const char *const by_priority[] = {"pid=", "label=", "host=", "command=", "user="};
    backend->ttl_ms = ttl_ms;

    strcpy(backend->application, APPLICATION_PREFIX);
    if (strlen(APPLICATION_PREFIX) + strlen(holder_info) < sizeof backend->application) {
        strcat(backend->application, holder_info);
        return;
    }
    for (size_t i = 0; i < sizeof by_priority / sizeof *by_priority; i++)
        append_field(backend->application, holder_info, by_priority[i]);
}

static const char *init_script(void) {
    return pawl_sql;
}

static const struct backend_ops postgresql_backend = {
    .caps = {.scheme = "postgresql",
             .lease_scope = LEASE_SCOPE_NONE,
             .session_scoped = true,
             .shared = true,
             .fifo = true,
             .max_grants_per_conn = 256},
    .open = open_backend,
    .close = close_backend,
    .configure = configure,
    .connect = pg_connect,
    .disconnect = pg_disconnect,
    .ping = query_ping,
    .fds = pg_conn_fds,
    .acquire = pg_lock_acquire,
    .cancel = pg_lock_cancel,
    .release = pg_lock_release,
    .verify = pg_lock_verify,
    .free_grant = pg_lock_free_grant,
    .list = pg_admin_list,
    .break_lock = pg_admin_break_lock,
    .doctor = pg_doctor,
    .tokens = pg_admin_tokens,
    .init = pg_init,
    .init_script = init_script,
};
MODULE_EXPORT_BACKEND(postgresql_backend);
