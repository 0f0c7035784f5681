/* guard.c: guard in a PostgreSQL database: one call of pawl.guard_step (sql/guard.sql) a step, in a
 * transaction of its own.
 *
 * A single statement on a connection without settings of its own, so a pooler may stand between. */
#include "backends/postgresql/postgresql.h"
#include "guard/store.h"
#include "os/clock.h"
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define DATA_MAX (INT64_C(128) << 20) /* it is sent as two digits a byte */

extern const struct backend_ops *const pawl_backend;

struct guard_store {
    struct backend *backend;
    struct backend_conn *conn; /* NULL: not connected */
};

static int postgresql_guard_open(const struct url *url, struct guard_store **ret,
                                 pawl_error *error) {
    struct guard_store *store = calloc(1, sizeof *store);
    pawl_error own = PAWL_ERROR_INIT;
    if (!store) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (pawl_backend->open(url, &store->backend, &own) != OP_OK) {
        error_copy(error, &own);
        free(store);
        return own.code;
    }
    for (size_t i = 0; i < url->n_params; i++)
        url->params[i].read = true; /* libpq knows them, or said that it does not */
    *ret = store;
    return PAWL_OK;
}

static void disconnect(struct guard_store *store) {
    if (store->conn) pawl_backend->disconnect(store->conn, false);
    store->conn = NULL;
}

static bool connect_checked(struct guard_store *store, struct deadline deadline,
                            pawl_error *error) {
    if (session_bare(store->backend, deadline, &store->conn, error) != OP_OK) return false;
    if (schema_check(store->conn, false, deadline, error) == OP_OK) return true;

    disconnect(store);
    return false;
}

static void postgresql_guard_close(struct guard_store *store) {
    disconnect(store);
    pawl_backend->close(store->backend, false);
    free(store);
}

/* --- asking --- */

/* Whatever the server has to say before it is asked is a goodbye. */
static bool is_spoilt(const struct guard_store *store) {
    struct pollfd p = {.fd = PQsocket(store->conn->conn), .events = POLLIN};
    return p.fd < 0 || poll(&p, 1, 0) != 0;
}

static int failed(struct guard_store *store, enum op_result result, const char *resource,
                  const pawl_error *own, pawl_error *error) {
    if (own->code == PAWL_EBUSY) /* lock_timeout */
        return error_set(error, PAWL_ETIMEOUT, own->node,
                         "%s: another transaction kept '%s' locked all the time", own->node,
                         resource);
    if (result == OP_INDETERMINATE || own->code == PAWL_EUNREACHABLE) disconnect(store);
    error_copy(error, own);
    return own->code;
}

static int ask_sql(struct guard_store *store, const char *sql, int n, const char *const values[],
                   const char *resource, struct deadline deadline, PGresult **ret,
                   pawl_error *error) {
    for (;;) {
        pawl_error own = PAWL_ERROR_INIT;
        if (store->conn && is_spoilt(store)) disconnect(store);
        if (!store->conn && !connect_checked(store, deadline, &own)) {
            error_copy(error, &own);
            return own.code;
        }
        enum op_result result = query_once(store->conn, sql, n, values, deadline, ret, &own);
        if (result == OP_OK) return PAWL_OK;
        /* the role's default isolation is higher than READ COMMITTED, or a deadlock was ended:
         * nothing was done */
        bool again = strstr(own.message, "(40001)") || strstr(own.message, "(40P01)");
        if (!again || clock_now_ns() >= deadline.at_ns)
            return failed(store, result, resource, &own, error);
    }
}

static int64_t number(const PGresult *result, int row, int column) {
    return strtoll(PQgetvalue(result, row, column), NULL, 10);
}

/* Columns from `first` on: lock token seq rule used written writer at service. */
static void fill_mark(const PGresult *result, int first, struct guard_mark *ret) {
    *ret = (struct guard_mark){.token = (uint64_t)number(result, 0, first + 1),
                               .seq = (uint64_t)number(result, 0, first + 2),
                               .rule = guard_rule_by_name(PQgetvalue(result, 0, first + 3)),
                               .used = *PQgetvalue(result, 0, first + 4) == 't',
                               .written = *PQgetvalue(result, 0, first + 5) == 't',
                               .at_us = number(result, 0, first + 7)};
    snprintf(ret->lock, sizeof ret->lock, "%s", PQgetvalue(result, 0, first));
    snprintf(ret->writer, sizeof ret->writer, "%s", PQgetvalue(result, 0, first + 6));
    snprintf(ret->service, sizeof ret->service, "%s", PQgetvalue(result, 0, first + 8));
}

static int understand(const struct guard_store *store, const PGresult *result,
                      struct guard_state *ret, pawl_error *error) {
    static const struct {
        const char *word;
        int code;
    } words[] = {{"ok", PAWL_OK},
                 {"stale", PAWL_GSTALE},
                 {"wrong-lock", PAWL_GWRONGLOCK},
                 {"damaged", PAWL_GBADTOKEN},
                 {"no-token", PAWL_GNOTOKEN},
                 {"rule", PAWL_EINVALID},
                 {"seq", PAWL_EINVALID}};
    const char *word =
        PQntuples(result) == 1 && PQnfields(result) == 11 ? PQgetvalue(result, 0, 0) : "";
    for (size_t i = 0; i < sizeof words / sizeof *words; i++) {
        if (strcmp(words[i].word, word) != 0) continue;
        fill_mark(result, 2, &ret->mark);
        ret->now_us = number(result, 0, 1);
        ret->checked = words[i].code != PAWL_OK;
        return words[i].code;
    }
    return error_set(error, PAWL_EUNREACHABLE, store->conn->node,
                     "%s: the answer is not of the form that pawl.guard_step gives",
                     store->conn->node);
}

/* bytea as text; to be freed; NULL: out of memory. */
static char *bytea_text(const unsigned char *data, size_t length) {
    static const char digits[] = "0123456789abcdef";
    char *text = malloc(2 * length + 3), *to = text;
    if (!text) return NULL;
    *to++ = '\\';
    *to++ = 'x';
    for (size_t i = 0; i < length; i++) {
        *to++ = digits[data[i] >> 4];
        *to++ = digits[data[i] & 15];
    }
    *to = 0;
    return text;
}

static int reset(struct guard_store *store, const struct guard_target *step,
                 const struct guard_request *request, pawl_error *error) {
    char token[24];
    snprintf(token, sizeof token, "%" PRId64, request->fence.token);
    const char *new_lock = *request->fence.lock ? request->fence.lock : NULL;
    const char *values[] = {step->resource, token, request->reason, request->writer, new_lock};

    AUTO_RESULT result = NULL;
    struct deadline deadline = {step->deadline_ns, -1};
    int code = ask_sql(store, "SELECT pawl.guard_reset($1, $2, $3, $4, $5)", 5, values,
                       step->resource, deadline, &result, error);
    if (code) return code;
    return PQntuples(result) == 1 && *PQgetvalue(result, 0, 0) == 't' ? PAWL_OK : PAWL_GNORECORD;
}

/* Calls pawl.guard_step once. data is in bytea's text format, or NULL for a seal. */
static int call_step(struct guard_store *store, const struct guard_target *step,
                     const struct guard_request *request, const char *data, PGresult **ret,
                     pawl_error *error) {
    const struct guard_fence *fence = &request->fence;
    int wait_ms = clock_poll_ms(clock_now_ns(), step->deadline_ns);
    char token[24], seq[24], wait[24];
    snprintf(token, sizeof token, "%" PRId64, fence->token);
    snprintf(seq, sizeof seq, "%" PRId64, fence->seq);
    snprintf(wait, sizeof wait, "%d", wait_ms);
    const char *values[] = {request->intent == GUARD_WRITE ? "put" : "seal",
                            step->resource,
                            fence->lock,
                            token,
                            seq,
                            fence->rule ? guard_rule_name(fence->rule) : "",
                            request->writer,
                            fence->service ? fence->service : "",
                            fence->accept_jump ? "t" : "f",
                            data,
                            wait_ms < 0 ? NULL : wait};

    /* Let the server time out first, because its error names the cause. */
    struct deadline deadline = {step->deadline_ns, -1};
    if (deadline.at_ns < INT64_MAX - NS_PER_S) deadline.at_ns += NS_PER_S / 2;

    const char *sql = "SELECT * FROM pawl.guard_step($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)";
    return ask_sql(store, sql, 11, values, step->resource, deadline, ret, error);
}

/* A seal commits the lock's fence in one transaction and waits for older writers in the next. */
static int seal(struct guard_store *store, const struct guard_target *step,
                const struct guard_request *request, struct guard_state *ret, pawl_error *error) {
    for (;;) {
        AUTO_RESULT result = NULL;
        int code = call_step(store, step, request, NULL, &result, error);
        if (code) return code;

        bool again = PQntuples(result) == 1 && PQnfields(result) > 0 &&
                     strcmp(PQgetvalue(result, 0, 0), "again") == 0;
        if (!again) return understand(store, result, ret, error);
    }
}

static int postgresql_guard_ask(struct guard_store *store, const struct guard_target *step,
                                const struct guard_request *request, struct guard_state *ret,
                                pawl_error *error) {
    if (request->intent == GUARD_RESET) return reset(store, step, request, error);
    if (request->intent == GUARD_SEAL) return seal(store, step, request, ret, error);

    if (request->length > DATA_MAX)
        return error_set(error, PAWL_EINVALID, NULL, "'%s': a record holds at most 128 MiB",
                         step->resource);
    char *data = bytea_text(request->data ? request->data : "", request->length);
    if (!data) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    AUTO_RESULT result = NULL;
    int code = call_step(store, step, request, data, &result, error);
    free(data);
    return code ? code : understand(store, result, ret, error);
}

/* --- reading --- */

static int make_record(const char *resource, const PGresult *result, const PGresult *resets,
                       pawl_guard_record **ret) {
    struct guard_mark mark;
    size_t n = (size_t)PQntuples(resets), length = 0;
    pawl_guard_reset_entry *entries = calloc(n + 1, sizeof *entries);
    unsigned char *data = PQunescapeBytea((const unsigned char *)PQgetvalue(result, 0, 9), &length);
    fill_mark(result, 0, &mark);
    for (size_t i = 0; entries && i < n; i++)
        entries[i] = (pawl_guard_reset_entry){
            PQgetvalue(resets, (int)i, 3), PQgetvalue(resets, (int)i, 4), number(resets, (int)i, 1),
            number(resets, (int)i, 2), number(resets, (int)i, 0) / 1000};
    if (entries && data) *ret = guard_record_new(resource, &mark, data, length, entries, n);
    free(entries);
    PQfreemem(data);
    return *ret ? PAWL_OK : PAWL_EINTERNAL;
}

static int postgresql_guard_read(struct guard_store *store, const struct guard_target *step,
                                 pawl_guard_record **ret, pawl_error *error) {
    AUTO_RESULT result = NULL;
    AUTO_RESULT resets = NULL;
    struct deadline deadline = {step->deadline_ns, -1};
    const char *values[] = {step->resource};
    int code = ask_sql(store,
                       "SELECT lock, token, seq, rule, used, written, writer, at_us, service, data "
                       "FROM pawl.guarded "
                       "WHERE resource OPERATOR(pg_catalog.=) $1::pg_catalog.text",
                       1, values, step->resource, deadline, &result, error);
    if (code) return code;
    if (PQntuples(result) == 0) return PAWL_GNORECORD;
    code = ask_sql(
        store,
        "SELECT at_us, from_token, to_token, writer, why FROM pawl.guard_reset WHERE resource "
        "OPERATOR(pg_catalog.=) $1::pg_catalog.text ORDER BY id",
        1, values, step->resource, deadline, &resets, error);
    if (code) return code;
    *ret = NULL;
    code = make_record(step->resource, result, resets, ret);
    return code ? error_set(error, code, NULL, "out of memory") : code;
}

/* --- preparing --- */

static int postgresql_guard_install(struct guard_store *store, int rule, int64_t deadline_ns,
                                    pawl_error *error) {
    AUTO_RESULT result = NULL;
    struct deadline deadline = {deadline_ns, -1};
    const char *values[] = {guard_rule_name(rule)};
    pawl_error own = PAWL_ERROR_INIT;
    if (pawl_backend->init(store->backend, deadline, &own) != OP_OK) {
        error_copy(error, &own);
        return own.code;
    }
    int code = ask_sql(store,
                       "WITH made AS (INSERT INTO pawl.guard_set (rule) VALUES ($1) ON CONFLICT DO "
                       "NOTHING RETURNING rule) "
                       "SELECT rule FROM made UNION ALL SELECT rule FROM pawl.guard_set",
                       1, values, "guards", deadline, &result, error);
    if (code) return code;
    /* 0: made by another just now */
    const char *there = PQntuples(result) > 0 ? PQgetvalue(result, 0, 0) : values[0];
    if (strcmp(there, values[0]) == 0) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, store->conn->node,
                     "%s was installed with rule %s, not %s", store->conn->node, there, values[0]);
}

/* A table or a column that is not there is the user's: the schema answered already. */
static int postgresql_guard_protect(struct guard_store *store, const char *table,
                                    const char *expression, int64_t deadline_ns,
                                    pawl_error *error) {
    AUTO_RESULT layout = NULL;
    AUTO_RESULT result = NULL;
    struct deadline deadline = {deadline_ns, -1};
    const char *values[] = {table, expression};
    pawl_error own = PAWL_ERROR_INIT;
    int code = ask_sql(store,
                       "SELECT layout, "
                       "'pawl.protect(pg_catalog.regclass,pg_catalog.text)'::pg_catalog."
                       "regprocedure FROM pawl.meta",
                       0, NULL, table, deadline, &layout, error);
    if (code) return code;
    code = ask_sql(store, "SELECT pawl.protect($1::pg_catalog.text::pg_catalog.regclass, $2)", 2,
                   values, table, deadline, &result, &own);
    if (code != PAWL_EUNSAFE)
        error_copy(error, &own);
    else {
        char *blame = strstr(own.message, ": pawl is not installed there");
        error_set(error, code = PAWL_EINVALID, own.node,
                  "%.*s; is '%s' the table's name, with its schema, and in double "
                  "quotes where SQL wants them?",
                  blame ? (int)(blame - own.message) : 400, own.message, table);
    }
    return code;
}

static int postgresql_guard_set_access(struct guard_store *store, const char *role, bool allow,
                                       int64_t deadline_ns, pawl_error *error) {
    struct deadline deadline = {deadline_ns, -1};
    pawl_error init_error = PAWL_ERROR_INIT;
    if (pawl_backend->init(store->backend, deadline, &init_error) != OP_OK) {
        error_copy(error, &init_error);
        return init_error.code;
    }

    AUTO_RESULT result = NULL;
    const char *sql = allow ? "SELECT pawl.grant_guard($1)" : "SELECT pawl.revoke_guard($1)";
    return ask_sql(store, sql, 1, &role, "guards", deadline, &result, error);
}

static const struct guard_store_ops guard_postgresql = {.scheme = "postgresql",
                                                        .open = postgresql_guard_open,
                                                        .close = postgresql_guard_close,
                                                        .execute = postgresql_guard_ask,
                                                        .read = postgresql_guard_read,
                                                        .install = postgresql_guard_install,
                                                        .protect = postgresql_guard_protect,
                                                        .set_access = postgresql_guard_set_access,
                                                        .install_script = pawl_sql};

__attribute__((visibility("default"))) extern const struct guard_store_ops *const pawl_guard_store;
const struct guard_store_ops *const pawl_guard_store = &guard_postgresql;
