/* A scripted PostgreSQL, in place of libpq's I/O. A reply is:
 *
 *     rows ROW...   each row has columns that are separated by commas; an empty column is NULL
 *     error         the statement has failed
 *
 * Advisory locks have these too, and a reply can start with `rolled-back` or `interrupted`:
 *
 *     skipped, cancelled
 *     broken        the connection fails; the input is no reply
 *     silent MS     the server has not answered TCP keepalives for this time; likewise
 *
 * Leases have these too:
 *
 *     busy          a row is locked
 *     unreachable   a pooler has lost its server
 *     lost          no reply arrives */
#include "backends/postgresql/postgresql.h"
#include "backends/postgresql/errors.h"
#include "os/socket.h"
#include "tests/c/dialogues/dialogue.h"
#include <string.h>

#define COLUMNS_MAX 5

/* A scripted result has no fields, so this status stands for the SQLSTATE of a cancellation. */
#define CANCELLED PGRES_NONFATAL_ERROR

extern const struct backend_ops postgresql_backend;

static struct backend_conn *connection;
static int64_t silence_ms;

static PGresult *parse_rows(char *words) {
    PGresult *result = PQmakeEmptyPGresult(NULL, PGRES_TUPLES_OK);
    PGresAttDesc columns[COLUMNS_MAX] = {0};
    PQsetResultAttrs(result, COLUMNS_MAX, columns);

    for (int i = 0; *words; i++) {
        char *row = next_word(&words);
        for (int j = 0; row && j < COLUMNS_MAX; j++) {
            char *value = strsep(&row, ",");
            PQsetvalue(result, i, j, value, *value ? (int)strlen(value) : -1);
        }
    }
    return result;
}

static void say_query(const struct pg_query *query) {
    static const char *const names[STATEMENT_COUNT] = {
        [STATEMENT_TRY] = "try",
        [STATEMENT_TRY_SHARED] = "try shared",
        [STATEMENT_UNLOCK] = "unlock",
        [STATEMENT_UNLOCK_SHARED] = "unlock shared",
        [STATEMENT_HELD] = "is held",
        [STATEMENT_HELD_SHARED] = "is held shared",
        [STATEMENT_HOLDER] = "holder of",
        [STATEMENT_PING] = "ping",
        [STATEMENT_COMMIT_TOKEN] = "commit the token",
        [STATEMENT_SET_APPLICATION] = "set the application",
    };
    char text[LINE_SIZE] = "";
    if (query->request) append(text, " %s", query->request->name);
    if (query->argument) append(text, " '%s'", query->argument);
    say("%s%s%s", names[query->statement], text, query->alone ? ", alone" : "");
}

static void send_queries(struct pg_query_list *list) {
    for (struct pg_query *query; (query = list_first(&list->queries));) {
        list_remove(&list->queries, query, link);
        list_append(&connection->pipeline.sent.queries, query, link);
        say_query(query);
    }
}

/* The linker redirects these functions here. */
__typeof__(pg_connect) __wrap_pg_connect;
__typeof__(pg_disconnect) __wrap_pg_disconnect;
__typeof__(pg_pipeline_flush) __wrap_pg_pipeline_flush, __wrap_pg_pipeline_process;
__typeof__(pg_error_has_state) __wrap_pg_error_has_state;
__typeof__(pg_wait_start) __wrap_pg_wait_start, __wrap_pg_wait_resume;
__typeof__(pg_query_simple) __wrap_pg_query_simple;
__typeof__(socket_keepalive_silence_ms) __wrap_socket_keepalive_silence_ms;

enum op_result __wrap_pg_connect(struct backend *backend, struct deadline deadline,
                                 struct backend_conn **ret, pawl_error *error) {
    (void)deadline, (void)error;
    *ret = connection = malloc(sizeof *connection);
    if (!connection) abort();

    *connection =
        (struct backend_conn){.backend = backend, .node = "A", .failure = PAWL_ERROR_INIT};
    silence_ms = 0;
    return OP_OK;
}

void __wrap_pg_disconnect(struct backend_conn *conn, enum close_mode mode) {
    (void)mode;
    pg_call_abort_all(conn);
    pg_held_free(&conn->held);
    pg_session_unref(conn->session);
    free(conn);
}

enum conn_status __wrap_pg_pipeline_flush(struct backend_conn *conn, pawl_error *error) {
    if (pg_is_broken(conn)) {
        error_copy(error, &conn->failure);
        return CONN_BROKEN;
    }

    send_queries(&conn->pipeline.unsent);
    send_queries(&conn->pipeline.unsent_tokens);
    return CONN_OK;
}

enum conn_status __wrap_pg_pipeline_process(struct backend_conn *conn, pawl_error *error) {
    return __wrap_pg_pipeline_flush(conn, error);
}

bool __wrap_pg_error_has_state(const PGresult *result, const char *state) {
    return PQresultStatus(result) == CANCELLED && is_word(state, SQLSTATE_QUERY_CANCELED);
}

void __wrap_pg_wait_start(struct backend_conn *conn, struct pg_call *state) {
    say("start a wait");
    pg_call_finish(conn, state, OP_REJECTED);
}

void __wrap_pg_wait_resume(struct backend_conn *conn, struct pg_call *state) {
    say("resume the wait");
    pg_call_finish(conn, state, OP_REJECTED);
}

int64_t __wrap_socket_keepalive_silence_ms(int fd) {
    (void)fd;
    return silence_ms;
}

enum op_result __wrap_pg_query_simple(struct backend_conn *conn, const char *sql, const char *shape,
                                      int n, const char *const values[], struct deadline deadline,
                                      PGresult **ret, pawl_error *error) {
    char text[LINE_SIZE] = "";
    const char *function = strstr(sql, "pawl.");
    (void)conn, (void)shape, (void)deadline;
    for (int i = 0; i < n; i++)
        append(text, "%s%s", i ? ", " : "", values[i]);
    say("%s%.*s(%s)", strstr(sql, READ_COMMITTED_SQL) ? "read committed; " : "",
        (int)strcspn(function, "("), function, text);

    char *words = await_reply();
    const char *kind = next_word(&words);
    if (is_word(kind, "rows")) {
        *ret = parse_rows(words);
        return OP_OK;
    }

    int code = is_word(kind, "busy") ? PAWL_EBUSY : PAWL_EUNREACHABLE;
    error_set(error, is_word(kind, "error") ? PAWL_EDENIED : code, NULL, "scripted");
    return is_word(kind, "lost") ? OP_INDETERMINATE : OP_FAILED;
}

static void answer(struct pg_query *query, const char *kind, char *words) {
    list_remove(&connection->pipeline.sent.queries, query, link);
    query->interrupted = is_word(kind, "interrupted");
    query->rolled_back = query->interrupted || is_word(kind, "rolled-back");
    if (query->rolled_back) kind = next_word(&words);

    ExecStatusType status = PGRES_FATAL_ERROR;
    if (is_word(kind, "skipped")) status = PGRES_PIPELINE_ABORTED;
    if (is_word(kind, "cancelled")) status = CANCELLED;
    query->result = is_word(kind, "rows") ? parse_rows(words) : PQmakeEmptyPGresult(NULL, status);
    query->on_reply(connection, query);
}

static void reply(char *line) {
    const char *kind = next_word(&line);
    struct pg_query *query = list_first(&connection->pipeline.sent.queries);

    if (is_word(kind, "broken"))
        pg_pipeline_fail(connection, "scripted");
    else if (is_word(kind, "silent"))
        silence_ms = atoll(line);
    else if (query)
        answer(query, kind, line);
    else
        say("no statement awaits '%s'", kind);
}

const struct scripted_server server = {
    .ops = &postgresql_backend,
    .url = "postgresql://A/db",
    .owner_prefix = "",
    .reply = reply,
};
