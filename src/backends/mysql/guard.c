/* The MySQL guard store. A seal also raises the lock's SQL fence (see api/fence.c).
 *
 * A request reads the record, calls guard_check, and stores the result unless the mark has changed
 * in between. No transaction stays open, so a paused client blocks nobody. Further writes with the
 * same token leave the mark as it is, so an old holder cannot starve a seal. */
#include "backends/mysql/sql.h"
#include "guard/sql_fence.h"

/* In hexadecimal, this fits MariaDB's default max_allowed_packet. */
#define DATA_MAX_MIB 7

struct guard_store {
    struct blocking_config config;
    struct blocking_session *session; /* may be NULL */
    struct deadline deadline;         /* of the current request */
    pawl_error error;
};

/* Runs a statement and returns a PAWL_* code. */
#define RUN(store, ...)                                                                            \
    (sql_run((store)->session, (store)->deadline, &(store)->error, __VA_ARGS__) == OP_OK           \
         ? PAWL_OK                                                                                 \
         : (store)->error.code)

static int store_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    struct guard_store *store = calloc(1, sizeof *store);
    if (!store) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    int code = sql_parse_url(url, &store->config, error);
    if (code)
        free(store);
    else
        *ret = store;
    return code;
}

static void disconnect(struct guard_store *store) {
    if (store->session) sql_disconnect(store->session, CLOSE_NORMAL);
    store->session = NULL;
}

static void store_close(struct guard_store *store) {
    disconnect(store);
    free(store);
}

static int start_request(struct guard_store *store, int64_t deadline_ns) {
    store->deadline = (struct deadline){deadline_ns, -1};
    store->error = (pawl_error)PAWL_ERROR_INIT;
    if (store->session && sql_is_closed(store->session)) disconnect(store);
    if (!store->session)
        sql_connect(&store->config, store->deadline, &store->session, &store->error);
    return store->session ? PAWL_OK : store->error.code;
}

static int finish_request(struct guard_store *store, int code, pawl_error *error) {
    if (code && code == store->error.code) error_copy(error, &store->error);
    if (code == PAWL_EUNREACHABLE) disconnect(store);
    return code;
}

/* --- reading --- */

/* Leaves the rule 0 if there is no record. With `ret_record`, also reads the data. FOR UPDATE keeps
 * a proxy from asking a replica. */
static int read_record(struct guard_store *store, const char *resource, struct guard_state *ret,
                       pawl_guard_record **ret_record) {
    int code = RUN(store,
                   "SELECT lock_name, token, rule, used, service, writer, at_us, data IS NOT NULL, "
                   "IFNULL(%s, 0) FROM pawl_guard WHERE resource = X'%s' FOR UPDATE",
                   ret_record ? "data" : "0", SQL_HEX(resource));
    MYSQL_ROW row = code ? NULL : sql_next_row(store->session, 9);
    struct guard_mark *mark = &ret->mark;

    *ret = (struct guard_state){.now_us = clock_wall_us()};
    if (!row) return code;

    *mark = (struct guard_mark){.token = strtoull(row[1], NULL, 10),
                                .rule = guard_rule_by_name(row[2]),
                                .used = atoi(row[3]),
                                .at_us = atoll(row[6]),
                                .written = atoi(row[7])};
    snprintf(mark->lock, sizeof mark->lock, "%s", row[0]);
    snprintf(mark->service, sizeof mark->service, "%s", row[4]);
    snprintf(mark->writer, sizeof mark->writer, "%s", row[5]);
    if (!mark->rule)
        return error_set(&store->error, PAWL_EUNSAFE, store->config.node,
                         "the row of '%s' in pawl_guard is damaged; delete it", resource);
    if (!ret_record) return PAWL_OK;

    size_t length = mark->written ? mariadb.mysql_fetch_lengths(store->session->rows)[8] : 0;
    *ret_record = guard_record_new(resource, mark, row[8], length);
    return *ret_record ? PAWL_OK : error_set(&store->error, PAWL_EINTERNAL, NULL, "out of memory");
}

static int store_read(struct guard_store *store, const struct guard_target *target,
                      pawl_guard_record **ret, pawl_error *error) {
    struct guard_state state;
    int code = start_request(store, target->deadline_ns);
    if (!code) code = read_record(store, target->resource, &state, ret);
    if (!code && !state.mark.rule) code = PAWL_GNORECORD;
    return finish_request(store, code, error);
}

/* --- the fence --- */

/* Waits for the transactions that have passed the fence, because they have locked its row. After a
 * refusal, `state` describes the fence. */
static int raise_fence(struct guard_store *store, const struct guard_fence *fence,
                       struct guard_state *state) {
    if (fence->service && !sql_fence_is_scheme(fence->service))
        return error_set(&store->error, PAWL_EINVALID, NULL,
                         "the service must be a URL scheme in lower case, such as redis");

    char *seal = sql_fence_expand(MYSQL_SEAL, fence->lock, fence->token, fence->service);
    if (!seal) return error_set(&store->error, PAWL_EINTERNAL, NULL, "out of memory");

    MYSQL *mysql = store->session->mysql;
    int code;
    do
        code = RUN(store, "%s", seal);
    while (code && mariadb.mysql_errno(mysql) == ER_LOCK_WAIT_TIMEOUT &&
           !sql_is_closed(store->session));
    free(seal);

    if (store->session->interruption)
        return error_set(&store->error, PAWL_ETIMEOUT, store->config.node,
                         "%s: timed out waiting for the fence of lock '%s'; end the open "
                         "transaction that has passed it (see information_schema.innodb_trx)",
                         store->config.node, fence->lock);

    const char *text = mariadb.mysql_error(mysql);
    bool is_stale = strstr(text, "pawl_stale_token") || strstr(text, "pawl_other_service");
    if (!code || !(is_stale || strstr(text, "pawl_local_token"))) return code;

    code =
        RUN(store, "SELECT token, IFNULL(service, 0) FROM pawl_fence WHERE name = X'%s' FOR UPDATE",
            SQL_HEX(fence->lock));
    if (code) return code;

    MYSQL_ROW row = sql_next_row(store->session, 2);
    state->checked = true;
    state->mark = (struct guard_mark){.token = row ? strtoull(row[0], NULL, 10) : 0};
    snprintf(state->mark.lock, sizeof state->mark.lock, "%s", fence->lock);
    if (row && strcmp(row[1], "0") != 0)
        snprintf(state->mark.service, sizeof state->mark.service, "%s", row[1]);
    return is_stale ? PAWL_GSTALE : PAWL_GWRONGLOCK;
}

/* --- writing --- */

/* Replaces the mark `old`. Returns PAWL_EBUSY if that has changed. `data` is an SQL expression. */
static int write_record(struct guard_store *store, const char *resource,
                        const struct guard_mark *old, const struct guard_mark *mark,
                        const char *writer, const char *data) {
    char assignments[4096], expires[96] = "NULL";
    if (guard_is_period_record(resource))
        snprintf(expires, sizeof expires, SQL_NOW " + 1000000 * %d", GUARD_PERIOD_KEEP_S);
    snprintf(assignments, sizeof assignments,
             "lock_name = X'%s', token = %" PRIu64 ", rule = '%s', used = %d, service = X'%s', "
             "writer = X'%s', at_us = %" PRId64 ", expires = %s",
             SQL_HEX(mark->lock), mark->token, guard_rule_name(mark->rule), mark->used,
             SQL_HEX(mark->service), SQL_HEX(writer), mark->at_us, expires);

    MYSQL *mysql = store->session->mysql;
    int code = old->rule ? RUN(store,
                               "UPDATE pawl_guard SET %s, data = %s WHERE resource = X'%s' AND "
                               "token = %" PRIu64 " AND used = %d AND service = X'%s'",
                               assignments, data, SQL_HEX(resource), old->token, old->used,
                               SQL_HEX(old->service))
                         : RUN(store, "INSERT INTO pawl_guard SET resource = X'%s', %s, data = %s",
                               SQL_HEX(resource), assignments, data);
    bool has_lost_race =
        code ? mariadb.mysql_errno(mysql) == ER_DUP_ENTRY : mariadb.mysql_affected_rows(mysql) == 0;
    return has_lost_race ? PAWL_EBUSY : code;
}

/* Also resets the fence with the resource's name. The fence of the record's lock follows, unless a
 * later holder has raised it above the record. */
static int reset(struct guard_store *store, const char *resource,
                 const struct guard_request *request, const struct guard_state *state) {
    int code =
        RUN(store,
            "UPDATE pawl_fence SET token = %" PRId64 ", service = NULL "
            "WHERE name = X'%s' OR (name = X'%s' AND token <= %" PRIu64 ")",
            request->fence.token, SQL_HEX(resource), SQL_HEX(state->mark.lock), state->mark.token);
    if (code) return code;
    if (!state->mark.rule)
        return mariadb.mysql_affected_rows(store->session->mysql) ? PAWL_OK : PAWL_GNORECORD;

    struct guard_mark mark;
    guard_reset_mark(state, request, &mark);
    return write_record(store, resource, &state->mark, &mark, request->writer, "data");
}

static int try_request(struct guard_store *store, const char *resource,
                       const struct guard_request *request, const char *data,
                       struct guard_state *state) {
    struct guard_mark mark;
    int code = read_record(store, resource, state, NULL);
    if (code) return code;
    if (request->intent == GUARD_RESET) return reset(store, resource, request, state);

    code = guard_check(state, &request->fence, request->intent, &mark);
    state->checked = code != PAWL_OK;

    /* The record of a period protects no other data, so it need not wait for the fence. */
    if (!code && request->intent == GUARD_SEAL)
        code = guard_is_period_record(resource)
                   ? RUN(store,
                         "DELETE FROM pawl_guard WHERE expires < " SQL_NOW " AND resource "
                         "<> X'%s' ORDER BY expires LIMIT 100",
                         SQL_HEX(resource))
                   : raise_fence(store, &request->fence, state);
    return code ? code : write_record(store, resource, &state->mark, &mark, request->writer, data);
}

static int store_execute(struct guard_store *store, const struct guard_target *target,
                         const struct guard_request *request, struct guard_state *ret,
                         pawl_error *error) {
    if (request->length > DATA_MAX_MIB << 20)
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot write '%s': a record holds at most %d MiB", target->resource,
                         DATA_MAX_MIB);

    char *data = malloc(2 * request->length + sizeof "data");
    if (!data) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    strcpy(data, request->intent == GUARD_WRITE ? "X'" : "data");
    if (request->intent == GUARD_WRITE) {
        hex_encode(request->data, request->length, data + strlen("X'"));
        strcat(data, "'");
    }

    int code = start_request(store, target->deadline_ns);
    if (!code) {
        do
            code = try_request(store, target->resource, request, data, ret);
        while (code == PAWL_EBUSY);
    }
    free(data);
    return ret->checked ? code : finish_request(store, code, error);
}

static int store_install(struct guard_store *store, int64_t deadline_ns, pawl_error *error) {
    pawl_error cause = PAWL_ERROR_INIT;
    if (sql_install(&store->config, (struct deadline){deadline_ns, -1}, &cause) == OP_OK)
        return PAWL_OK;
    error_copy(error, &cause);
    return cause.code;
}

extern const struct guard_store_ops guard_mysql;
const struct guard_store_ops guard_mysql = {.scheme = "mysql",
                                            .open = store_open,
                                            .close = store_close,
                                            .execute = store_execute,
                                            .read = store_read,
                                            .install = store_install,
                                            .install_script = sql_install_script};
