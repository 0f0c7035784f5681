/* Fences (fence/sql.h) and the record of once per period. No transaction stays open, so a
 * paused client blocks nobody. FOR UPDATE keeps a proxy from asking a replica. */
#include "backends/mysql/sql.h"
#include "fence/sql.h"

enum { NO_SUCH_TABLE = 1146, NO_SUCH_COLUMN = 1054 };

static int to_code(struct fence_store *store, enum op_result result) {
    const struct blocking_session *session = blocking_session_of(store->conn);
    unsigned number = mariadb.mysql_errno(session->mysql);
    if (result == OP_OK) return PAWL_OK;

    bool has_wrong_shape =
        number == NO_SUCH_COLUMN || strstr(mariadb.mysql_error(session->mysql), "pawl_wrong_table");
    if (number != NO_SUCH_TABLE && !has_wrong_shape) return store->error.code;

    return error_set(&store->error, PAWL_EUNSAFE, session->config->node,
                     "%s: %.200s; create the table pawl_fence with pawl's install function, or "
                     "with the statement in docs/fencing.md",
                     session->config->node, mariadb.mysql_error(session->mysql));
}

/* Runs a statement and returns a PAWL_* code. */
#define RUN(store, shape, ...)                                                                     \
    to_code(store, sql_query(blocking_session_of((store)->conn), shape, (store)->deadline,         \
                             &(store)->error, __VA_ARGS__))

/* Waits for the transactions that have passed the fence, because they have locked its row. */
static int change(struct fence_store *store, const char *text, const struct fence *claim) {
    char *sql = sql_fence_expand(text, claim);
    if (!sql) return error_set(&store->error, PAWL_EINTERNAL, NULL, "out of memory");

    /* A statement that times out loses its place in the queue for the row, which lets further
     * transactions pass the fence. So use the server's timeout instead of pawl's short one, and
     * retry until the deadline. */
    struct blocking_session *session = blocking_session_of(store->conn);
    session->row_wait = ROW_WAIT_DEFAULT;
    int code;
    do
        code = RUN(store, NULL, "%s", sql);
    while (code && mariadb.mysql_errno(session->mysql) == ER_LOCK_WAIT_TIMEOUT &&
           !sql_is_closed(session));
    session->row_wait = ROW_WAIT_SHORT;
    free(sql);

    if (code == PAWL_OK) return code;
    if (session->interruption)
        return error_set(&store->error, PAWL_ETIMEOUT, session->config->node,
                         "%s: timed out waiting for the fence of lock '%s'; end the open "
                         "transaction that has passed it (see information_schema.innodb_trx)",
                         session->config->node, claim->lock);

    const char *message = mariadb.mysql_error(session->mysql);
    if (strstr(message, "pawl_local_token")) return PAWL_EWRONGLOCK;
    bool is_stale = strstr(message, "pawl_stale_token") || strstr(message, "pawl_other_backend") ||
                    strstr(message, "pawl_equal_token");
    return is_stale ? PAWL_ESTALE : code;
}

static int seal(struct fence_store *store, const struct fence *claim) {
    return change(store, MYSQL_SEAL, claim);
}

static int reset(struct fence_store *store, const struct fence *claim) {
    return change(store, MYSQL_FENCE_UPSERT "token = {token}, backend = NULL", claim);
}

/* The read takes no locks, so it waits for no transaction. */
static int list(struct fence_store *store, struct fence_page *page) {
    int code = RUN(store, "*sinssn",
                   "SELECT name, token, IFNULL(used_at, 0), IFNULL(backend, X''), HEX(name), "
                   "UNIX_TIMESTAMP() FROM pawl_fence WHERE name %s X'%s' ORDER BY name LIMIT %d",
                   page->lock ? "=" : ">", page->lock ? SQL_HEX(page->lock) : page->cursor,
                   FENCE_PAGE_SIZE);

    for (MYSQL_ROW row; !code && (row = sql_next_row(blocking_session_of(store->conn)));) {
        if (!fence_page_add(page, row[0], atoll(row[1]), atoll(row[2]) * 1000, NULL, row[3]))
            return error_set(&store->error, PAWL_EINTERNAL, NULL, "out of memory");
        snprintf(page->cursor, sizeof page->cursor, "%s", row[4]);
        page->now_ms = atoll(row[5]) * 1000;
    }
    page->is_last = page->n < FENCE_PAGE_SIZE;
    return code;
}

/* A plain DELETE would wait for a row in use while it keeps the others locked. The inner query
 * therefore selects the rows with SKIP LOCKED. LIMIT makes the server run the inner query first,
 * and the hints keep it from locking rows that it only scans. */
static int remove_old(struct fence_store *store, const struct fence_page *page, int64_t before_ms,
                      int64_t *count) {
    char *names = malloc((size_t)page->n * (2 * FENCE_NAME_MAX + sizeof ",X''")), *end = names;
    if (!names) return error_set(&store->error, PAWL_EINTERNAL, NULL, "out of memory");
    for (int i = 0; i < page->n; i++)
        end += sprintf(end, "%sX'%s'", i ? "," : "", SQL_HEX(page->fences[i].lock));

    int code = RUN(store, NULL,
                   "DELETE pawl_fence FROM (SELECT name FROM pawl_fence FORCE INDEX (PRIMARY) "
                   "WHERE name IN (%s) AND used_at < %" PRId64 " LIMIT %d FOR UPDATE SKIP LOCKED) "
                   "old STRAIGHT_JOIN pawl_fence FORCE INDEX (PRIMARY) "
                   "ON pawl_fence.name = old.name",
                   names, before_ms / 1000, page->n);
    free(names);
    if (!code)
        *count += (int64_t)mariadb.mysql_affected_rows(blocking_session_of(store->conn)->mysql);
    return code;
}

const struct fence_ops sql_fence_ops = {
    .seal = seal, .reset = reset, .list = list, .remove = remove_old};

/* --- once per period --- */

#define IS_RECORD "name = X'%s' AND seconds = %" PRId64

/* Once the token is stored, only this holder or a later one can change the text. So the read needs
 * no common transaction with the write. */
enum op_result sql_update_period(struct backend_conn *conn, struct period_update *update,
                                 struct deadline deadline, pawl_error *error) {
    struct blocking_session *session = blocking_session_of(conn);
    const char *name = SQL_HEX(update->location.name);
    const char *text = SQL_HEX(update->text ? update->text : "");
    int64_t highest = update->force ? INT64_MAX : update->token;

    enum op_result result = sql_run(session, deadline, error,
                                    "DELETE FROM pawl_period WHERE " SQL_ON_PRIMARY
                                    " AND expires < " SQL_NOW " ORDER BY expires LIMIT 100");
    if (result == OP_OK)
        result = sql_run(
            session, deadline, error,
            "INSERT INTO pawl_period (name, seconds, token, record, expires) VALUES "
            "(X'%s', %" PRId64 ", %" PRId64 ", X'%s', " SQL_NOW " + 1000000 * %d) "
            "ON DUPLICATE KEY UPDATE record = IF(%d AND token <= %" PRId64
            ", X'%s', record), expires = IF(token <= %" PRId64 ", " SQL_NOW
            " + 1000000 * %d, expires), token = IF(token <= %" PRId64 ", %" PRId64 ", token)",
            name, update->length_s, update->token, text, PERIOD_KEEP_S, update->text != NULL,
            highest, text, highest, PERIOD_KEEP_S, highest, update->token);
    if (result == OP_OK)
        result = sql_query(session, "?is", deadline, error,
                           "SELECT token, record FROM pawl_period WHERE " IS_RECORD " FOR UPDATE",
                           name, update->length_s);
    if (result != OP_OK) return result;

    MYSQL_ROW row = sql_next_row(session);
    snprintf(update->stored, sizeof update->stored, "%s", row ? row[1] : "");
    return row && atoll(row[0]) == update->token ? OP_OK : OP_REJECTED;
}
