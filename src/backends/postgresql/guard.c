/* The PostgreSQL guard store. Each operation calls a function of sql/guard.sql in its own
 * transaction. The connection keeps no session state, so it works through any pooler. */
#include "backends/postgresql/constants.h"
#include "backends/postgresql/errors.h"
#include "backends/postgresql/pooled.h"
#include "backends/postgresql/postgresql.h"
#include "guard/store.h"
#include "os/clock.h"
#include "pawl_private.h"
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define DATA_MAX (INT64_C(128) << 20) /* hex encoding doubles the size on the wire */
#define GRACE_MS 500 /* lets the server time out first, because its error names the cause */

_Static_assert(PERIOD_KEEP_S == GUARD_PERIOD_KEEP_S, "guard.sql needs the same time");

/* The columns of a high-water mark. MARK_DATA follows them only when a record is read. */
enum {
    MARK_LOCK,
    MARK_TOKEN,
    MARK_RULE,
    MARK_USED,
    MARK_WRITTEN,
    MARK_WRITER,
    MARK_AT_US,
    MARK_SERVICE,
    MARK_DATA
};

/* The result columns of pawl.guard_step. */
enum { STEP_STATUS, STEP_NOW_US, STEP_MARK, STEP_COLUMN_COUNT = STEP_MARK + MARK_SERVICE + 1 };

struct guard_store {
    struct backend *backend;
    struct backend_conn *conn; /* may be NULL */
};

static int store_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    struct guard_store *store = calloc(1, sizeof *store);
    pawl_error cause = PAWL_ERROR_INIT;
    if (!store) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (pg_open(url, NULL, &store->backend, &cause) != OP_OK) {
        error_copy(error, &cause);
        free(store);
        return cause.code;
    }

    /* The backend and libpq have already rejected unknown parameters. */
    for (size_t i = 0; i < url->n_params; i++)
        url->params[i].read = true;
    *ret = store;
    return PAWL_OK;
}

static void disconnect(struct guard_store *store) {
    if (store->conn) pg_disconnect(store->conn, CLOSE_NORMAL);
    store->conn = NULL;
}

static void store_close(struct guard_store *store) {
    disconnect(store);
    pg_close(store->backend, false);
    free(store);
}

/* --- writing --- */

/* An idle connection becomes readable when the server closes it. */
static bool is_closed_by_server(const struct guard_store *store) {
    struct pollfd pollfd = {.fd = PQsocket(store->conn->pq), .events = POLLIN};
    return pg_is_broken(store->conn) || poll(&pollfd, 1, 0) != 0;
}

static int handle_query_error(struct guard_store *store, enum op_result result,
                              const char *resource, const pawl_error *cause, pawl_error *error) {
    /* Both are results of lock_timeout. The error of pawl.fence_wait names the transaction. */
    if (cause->code == PAWL_EBUSY && strstr(cause->message, "the fence of lock"))
        return error_set(error, PAWL_ETIMEOUT, cause->node, "%s", cause->message);
    if (cause->code == PAWL_EBUSY)
        return error_set(error, PAWL_ETIMEOUT, cause->node,
                         "%s: timed out waiting for another transaction that has locked '%s'",
                         cause->node, resource);

    if (result == OP_INDETERMINATE || cause->code == PAWL_EUNREACHABLE) disconnect(store);
    error_copy(error, cause);
    return cause->code;
}

/* Like pg_query_unprepared, but in READ COMMITTED, and the server also enforces the deadline.
 * Otherwise an abandoned statement would block other sessions, and take effect much later. */
static enum op_result query_with_timeout(struct backend_conn *conn, const char *sql, int n,
                                         const char *const values[], struct deadline deadline,
                                         PGresult **ret, pawl_error *error) {
    int wait_ms = clock_poll_ms(clock_now_ns(), deadline.at_ns);
    char unbound[512];
    snprintf(unbound, sizeof unbound,
             "SET LOCAL TRANSACTION ISOLATION LEVEL READ COMMITTED;"
             "SET LOCAL statement_timeout = %d; %s",
             wait_ms < 0 ? 0 : (int)max_i64(wait_ms, 1), sql);

    char *script = pg_script_bind(conn, unbound, n, values);
    if (!script) {
        error_set(error, PAWL_EINVALID, NULL, "names and expressions must be valid UTF-8");
        return OP_FAILED;
    }

    deadline.at_ns = clock_after_ms(deadline.at_ns, GRACE_MS);
    enum op_result result = pg_query_script(conn, script, deadline, ret, error);
    free(script);

    if (result == OP_FAILED && pg_query_was_cancelled(&conn->blocking_query))
        error_set(error, PAWL_ETIMEOUT, conn->node,
                  "%s: the change timed out and was rolled back; end any transaction that blocks "
                  "it, and try again",
                  conn->node);
    return result;
}

typedef enum op_result query_fn(struct backend_conn *conn, const char *sql, int n,
                                const char *const values[], struct deadline deadline,
                                PGresult **ret, pawl_error *error);

/* Connects if necessary, runs one statement and returns a PAWL_* code. */
static int run_query(struct guard_store *store, query_fn *query, const char *sql, int n,
                     const char *const values[], const char *resource, struct deadline deadline,
                     PGresult **ret, pawl_error *error) {
    for (;;) {
        pawl_error cause = PAWL_ERROR_INIT;
        if (store->conn && is_closed_by_server(store)) disconnect(store);
        if (!store->conn &&
            pg_connect_for_guards(store->backend, deadline, &store->conn, &cause) != OP_OK) {
            error_copy(error, &cause);
            return cause.code;
        }

        enum op_result result = query(store->conn, sql, n, values, deadline, ret, &cause);
        if (result == OP_OK) return PAWL_OK;

        /* A serialization failure (40001) or a deadlock (40P01) rolls the statement back, so it
         * is safe to retry. */
        bool retryable = strstr(cause.message, "(40001)") || strstr(cause.message, "(40P01)");
        if (!retryable || clock_now_ns() >= deadline.at_ns)
            return handle_query_error(store, result, resource, &cause, error);
    }
}

static void parse_mark(const PGresult *result, int offset, struct guard_mark *ret) {
    *ret = (struct guard_mark){
        .token = (uint64_t)result_int(result, 0, offset + MARK_TOKEN),
        .rule = guard_rule_by_name(PQgetvalue(result, 0, offset + MARK_RULE)),
        .used = result_bool(result, 0, offset + MARK_USED),
        .written = result_bool(result, 0, offset + MARK_WRITTEN),
        .at_us = result_int(result, 0, offset + MARK_AT_US),
    };
    snprintf(ret->lock, sizeof ret->lock, "%s", PQgetvalue(result, 0, offset + MARK_LOCK));
    snprintf(ret->writer, sizeof ret->writer, "%s", PQgetvalue(result, 0, offset + MARK_WRITER));
    snprintf(ret->service, sizeof ret->service, "%s", PQgetvalue(result, 0, offset + MARK_SERVICE));
}

static int parse_step_result(const struct guard_store *store, const PGresult *result,
                             struct guard_state *ret, pawl_error *error) {
    static const struct {
        const char *name;
        int code;
    } statuses[] = {{"ok", PAWL_OK},
                    {"stale", PAWL_GSTALE},
                    {"wrong-lock", PAWL_GWRONGLOCK},
                    {"local", PAWL_GWRONGLOCK},
                    {"damaged", PAWL_GBADTOKEN},
                    {"no-token", PAWL_GNOTOKEN},
                    {"rule", PAWL_EINVALID}};

    const char *status = PQntuples(result) == 1 && PQnfields(result) == STEP_COLUMN_COUNT
                             ? PQgetvalue(result, 0, STEP_STATUS)
                             : "";
    for (size_t i = 0; i < sizeof statuses / sizeof *statuses; i++) {
        if (strcmp(statuses[i].name, status) != 0) continue;

        parse_mark(result, STEP_MARK, &ret->mark);
        ret->now_us = result_int(result, 0, STEP_NOW_US);
        ret->checked = statuses[i].code != PAWL_OK;
        return statuses[i].code;
    }
    return error_set(error, PAWL_EUNREACHABLE, store->conn->node,
                     "%s: unexpected result from pawl.guard_step", store->conn->node);
}

/* Returns an allocated string in bytea's hex format, or NULL if out of memory. */
static char *encode_bytea(const unsigned char *data, size_t length) {
    static const char digits[] = "0123456789abcdef";
    char *text = malloc(2 * length + 3);
    if (!text) return NULL;

    char *out = text;
    *out++ = '\\';
    *out++ = 'x';
    for (size_t i = 0; i < length; i++) {
        *out++ = digits[data[i] >> 4];
        *out++ = digits[data[i] & 15];
    }
    *out = 0;
    return text;
}

static int reset(struct guard_store *store, const struct guard_target *target,
                 const struct guard_request *request, pawl_error *error) {
    char token[24];
    snprintf(token, sizeof token, "%" PRId64, request->fence.token);
    const char *values[] = {target->resource, token, request->writer};

    AUTO_RESULT result = NULL;
    struct deadline deadline = {target->deadline_ns, -1};
    int code = run_query(store, query_with_timeout, "SELECT pawl.guard_reset($1, $2, $3)", 3,
                         values, target->resource, deadline, &result, error);
    if (code) return code;
    return PQntuples(result) == 1 && result_bool(result, 0, 0) ? PAWL_OK : PAWL_GNORECORD;
}

/* Calls pawl.guard_step once. data is in bytea's text format, or NULL for a seal. */
static int call_step(struct guard_store *store, const struct guard_target *target,
                     const struct guard_request *request, const char *data, PGresult **ret,
                     pawl_error *error) {
    const struct guard_fence *fence = &request->fence;
    int wait_ms = clock_poll_ms(clock_now_ns(), target->deadline_ns);
    char token[24];
    char wait[24];
    snprintf(token, sizeof token, "%" PRId64, fence->token);
    snprintf(wait, sizeof wait, "%d", wait_ms);
    const char *values[] = {request->intent == GUARD_WRITE ? "put" : "seal",
                            target->resource,
                            fence->lock,
                            token,
                            fence->rule ? guard_rule_name(fence->rule) : "",
                            request->writer,
                            fence->service ? fence->service : "",
                            fence->accept_jump ? "t" : "f",
                            data,
                            wait_ms < 0 ? NULL : wait};

    struct deadline deadline = {clock_after_ms(target->deadline_ns, GRACE_MS), -1};
    const char *sql = "SELECT * FROM pawl.guard_step($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)";
    return run_query(store, pg_query_unprepared, sql, 10, values, target->resource, deadline, ret,
                     error);
}

static int store_execute(struct guard_store *store, const struct guard_target *target,
                         const struct guard_request *request, struct guard_state *ret,
                         pawl_error *error) {
    if (request->intent == GUARD_RESET) return reset(store, target, request, error);

    if (request->length > DATA_MAX)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot write '%s': a record holds at most 128 MiB", target->resource);
    char *data = NULL;
    if (request->intent == GUARD_WRITE) {
        data = encode_bytea(request->data ? request->data : "", request->length);
        if (!data) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    AUTO_RESULT result = NULL;
    int code = call_step(store, target, request, data, &result, error);
    free(data);
    return code ? code : parse_step_result(store, result, ret, error);
}

/* --- reading --- */

static int build_record(const char *resource, const PGresult *result, pawl_guard_record **ret) {
    struct guard_mark mark;
    parse_mark(result, 0, &mark);

    size_t length = 0;
    const char *encoded = PQgetvalue(result, 0, MARK_DATA);
    unsigned char *data = PQunescapeBytea((const unsigned char *)encoded, &length);
    if (data) *ret = guard_record_new(resource, &mark, data, length);

    PQfreemem(data);
    return *ret ? PAWL_OK : PAWL_EINTERNAL;
}

static int store_read(struct guard_store *store, const struct guard_target *target,
                      pawl_guard_record **ret, pawl_error *error) {
    AUTO_RESULT result = NULL;
    struct deadline deadline = {target->deadline_ns, -1};
    const char *values[] = {target->resource};

    int code =
        run_query(store, pg_query_unprepared,
                  "SELECT lock, token, rule, used, written, writer, at_us, service, data "
                  "FROM pawl.guarded WHERE resource OPERATOR(pg_catalog.=) $1::pg_catalog.text",
                  1, values, target->resource, deadline, &result, error);
    if (code) return code;
    if (PQntuples(result) == 0) return PAWL_GNORECORD;

    *ret = NULL;
    code = build_record(target->resource, result, ret);
    return code ? error_set(error, code, NULL, "out of memory") : code;
}

/* --- installing --- */

static int store_install(struct guard_store *store, int64_t deadline_ns, pawl_error *error) {
    struct deadline deadline = {deadline_ns, -1};
    pawl_error cause = PAWL_ERROR_INIT;
    enum op_result result = pg_init(store->backend, 0, deadline, &cause);
    error_copy(error, &cause); /* after a success, it may have a warning */
    return result == OP_OK ? PAWL_OK : cause.code;
}

static int store_protect(struct guard_store *store, const pawl_protection *protection,
                         int64_t deadline_ns, pawl_error *error) {
    static const char check_sql[] =
        "SELECT layout, 'pawl.protect'::pg_catalog.regproc FROM pawl.meta";
    const char *table = protection->table;

    AUTO_RESULT layout = NULL;
    struct deadline deadline = {deadline_ns, -1};
    int code =
        run_query(store, pg_query_unprepared, check_sql, 0, NULL, table, deadline, &layout, error);
    if (code) return code;

    pawl_error cause = PAWL_ERROR_INIT;
    AUTO_RESULT result = NULL;
    const char *values[] = {table, protection->lock, protection->expression,
                            protection->log_only ? "t" : "f"};
    code = run_query(store, query_with_timeout,
                     "SELECT pawl.protect($1::pg_catalog.text::pg_catalog.regclass, $2, $3, $4)", 4,
                     values, table, deadline, &result, &cause);
    if (code != PAWL_EUNSAFE) {
        error_copy(error, &cause);
        return code;
    }

    /* The first query found the schema, so the undefined object is the caller's table or column. */
    char *wrong_advice = strstr(cause.message, "; " NOT_INSTALLED_ADVICE);
    if (wrong_advice) *wrong_advice = 0;
    return error_set(
        error, PAWL_EINVALID, cause.node,
        "%.400s; check that the table name '%s' includes its schema and is quoted as in SQL",
        cause.message, table);
}

static int store_set_access(struct guard_store *store, const char *role, bool allow,
                            int64_t deadline_ns, pawl_error *error) {
    struct deadline deadline = {deadline_ns, -1};
    int code = store_install(store, deadline_ns, error);
    if (code) return code;

    AUTO_RESULT result = NULL;
    const char *sql = allow ? "SELECT pawl.grant_guard($1)" : "SELECT pawl.revoke_guard($1)";
    return run_query(store, query_with_timeout, sql, 1, &role, "guards", deadline, &result, error);
}

const struct guard_store_ops guard_postgresql = {.scheme = "postgresql",
                                                 .open = store_open,
                                                 .close = store_close,
                                                 .execute = store_execute,
                                                 .read = store_read,
                                                 .install = store_install,
                                                 .protect = store_protect,
                                                 .set_access = store_set_access,
                                                 .install_script = pawl_sql};
