/* A scripted MySQL, in place of session.c. The database name chooses MySQL or MariaDB.
 *
 * A statement is shown with its verb, its values, and the way in which it locks rows. A reply is:
 *
 *     ok ROWS ID        the number of affected rows, and the last insert ID
 *     rows ROW...       each row has columns that are separated by commas
 *     error NUMBER      an error from the server, without an effect
 *     doubt NUMBER      an error after which the statement may have had an effect
 *     lost              no reply arrives */
#include "backends/mysql/sql.h"
#include "tests/c/dialogues/dialogue.h"
#include <ctype.h>
#include <stdarg.h>

#define COLUMNS_MAX 8
#define STATEMENT_SIZE 100000

extern const struct backend_ops mysql_backend;

static struct blocking_session the_session;
static char row_text[LINE_SIZE], *rows;
static unsigned long long affected_rows, insert_id;
static unsigned error_number;
static bool is_closed;

static unsigned long long get_affected_rows(MYSQL *mysql) {
    (void)mysql;
    return affected_rows;
}

static unsigned long long get_insert_id(MYSQL *mysql) {
    (void)mysql;
    return insert_id;
}

static int get_socket(MYSQL *mysql) {
    (void)mysql;
    return -1;
}

static unsigned get_error_number(MYSQL *mysql) {
    (void)mysql;
    return error_number;
}

/* Leaves out the numbers that every statement of a kind has. */
static void append_values(char *text, const char *sql) {
    while (*sql) {
        size_t digits = strspn(sql, "0123456789");
        if (strncmp(sql, "X'", 2) == 0) {
            append(text, " '");
            unsigned byte;
            for (sql += 2; isxdigit(*sql) && sscanf(sql, "%2x", &byte) == 1; sql += 2)
                append(text, byte < 0x80 ? "%c" : "\\x%x", byte);
            append(text, "'");
        } else if (digits) {
            long long number = atoll(sql);
            bool is_constant = number == 1970 || number == 72953 || number == 3000000;
            if (number > 6 && !is_constant) append(text, " %lld", number);
            sql += digits;
        } else {
            sql++;
        }
    }
}

static enum op_result exchange(const struct blocking_session *session, const char *sql,
                               const char *values, pawl_error *error) {
    static const char *const marks[] = {"GREATEST(expires", "SELECT 1 FOR UPDATE", "NOWAIT",
                                        "SKIP LOCKED",      "FOR UPDATE",          "waiter = NULL"};
    const char *mark = NULL;
    for (size_t i = 0; i < sizeof marks / sizeof *marks && !mark; i++)
        if (strstr(sql, marks[i])) mark = marks[i];
    say("%.6s%s%s%s%s", sql, values, mark ? "; " : "", mark ? mark : "",
        session->row_wait == ROW_WAIT_SHORT ? "" : "; without waiting");

    char *words = strcpy(row_text, await_reply());
    const char *kind = next_word(&words);
    rows = is_word(kind, "rows") ? words : NULL;
    affected_rows = insert_id = error_number = 0;
    if (is_word(kind, "ok")) sscanf(words, "%llu %llu", &affected_rows, &insert_id);
    if (rows || is_word(kind, "ok")) return OP_OK;

    error_number = (unsigned)atoi(words);
    is_closed = is_word(kind, "lost");
    error_set(error, is_closed ? PAWL_EUNREACHABLE : PAWL_EDENIED, NULL, "scripted");
    return is_word(kind, "error") ? OP_FAILED : OP_INDETERMINATE;
}

/* The linker redirects these functions here. */
__typeof__(sql_query) __wrap_sql_query __attribute__((format(printf, 5, 6)));
__typeof__(sql_run_prepared) __wrap_sql_run_prepared;
__typeof__(sql_next_row) __wrap_sql_next_row;
__typeof__(sql_is_closed) __wrap_sql_is_closed;
__typeof__(sql_connect) __wrap_sql_connect, __wrap_sql_connect_to_schema;
__typeof__(sql_disconnect) __wrap_sql_disconnect;

enum op_result __wrap_sql_query(struct blocking_session *session, const char *shape,
                                struct deadline deadline, pawl_error *error, const char *format,
                                ...) {
    static char sql[STATEMENT_SIZE];
    char values[LINE_SIZE] = "";
    (void)shape, (void)deadline;

    va_list arguments;
    va_start(arguments, format);
    vsnprintf(sql, sizeof sql, format, arguments);
    va_end(arguments);
    append_values(values, sql);
    return exchange(session, sql, values, error);
}

enum op_result __wrap_sql_run_prepared(struct blocking_session *session, struct prepared *prepared,
                                       const char *sql, const MYSQL_BIND binds[],
                                       struct deadline deadline, pawl_error *error) {
    char values[LINE_SIZE] = "";
    (void)prepared, (void)deadline;

    for (const char *mark = sql; (mark = strchr(mark, '?')); mark++, binds++) {
        if (binds->buffer_type == MYSQL_TYPE_BLOB)
            append(values, " '%.*s'", (int)binds->buffer_length, (const char *)binds->buffer);
        else
            append(values, " %" PRId64, *(const int64_t *)binds->buffer);
    }
    return exchange(session, sql, values, error);
}

MYSQL_ROW __wrap_sql_next_row(struct blocking_session *session) {
    static char *columns[COLUMNS_MAX];
    unsigned n = 0;
    (void)session;
    if (!rows || !*rows) return NULL;

    for (char *row = next_word(&rows); row && n < COLUMNS_MAX; n++)
        columns[n] = strsep(&row, ",");
    return columns;
}

bool __wrap_sql_is_closed(const struct blocking_session *session) {
    (void)session;
    return is_closed;
}

enum op_result __wrap_sql_connect(struct blocking_config *config, struct deadline deadline,
                                  struct blocking_session **ret, pawl_error *error) {
    (void)deadline, (void)error;
    mariadb.mysql_affected_rows = get_affected_rows;
    mariadb.mysql_insert_id = get_insert_id;
    mariadb.mysql_errno = get_error_number;
    mariadb.mysql_get_socket = get_socket;
    is_closed = false;
    the_session = (struct blocking_session){.config = config,
                                            .is_mariadb = strstr(config->url->redacted, "mariadb"),
                                            .row_wait = ROW_WAIT_SHORT};
    *ret = &the_session;
    return OP_OK;
}

enum op_result __wrap_sql_connect_to_schema(struct blocking_config *config,
                                            struct deadline deadline, struct blocking_session **ret,
                                            pawl_error *error) {
    return __wrap_sql_connect(config, deadline, ret, error);
}

void __wrap_sql_disconnect(struct blocking_session *session, enum close_mode mode) {
    (void)mode;
    if (session->row_wait != ROW_WAIT_SHORT) say("the session no longer waits for rows");
}

static void reject_reply(char *line) {
    say("no statement awaits '%s'", line);
}

const struct scripted_server server = {
    .ops = &mysql_backend,
    .url = "mysql://user@A/mariadb",
    .owner_prefix = "",
    .reply = reject_reply,
};
