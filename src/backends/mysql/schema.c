/* Installs the tables, and checks their revision (base/revision.h). */
#include "backends/mysql/sql.h"
#include "fence/sql.h"

#define IN_SCRIPT(sql) sql ";\n"

const char sql_install_script[] = MYSQL_INSTALL(IN_SCRIPT);

enum op_result sql_install(struct blocking_config *config, struct deadline deadline,
                           pawl_error *error) {
    static const char *const statements[] = {"SET lock_wait_timeout = 2",
                                             MYSQL_INSTALL(SQL_IN_ARRAY) NULL};
    struct blocking_session *session;
    enum op_result result = sql_connect(config, deadline, &session, error);
    if (result != OP_OK) return result;

    for (const char *const *sql = statements; *sql && result == OP_OK; sql++)
        result = sql_run(session, deadline, error, "%s", *sql);

    pawl_error ignored = PAWL_ERROR_INIT;
    if (result != OP_OK && error->code == PAWL_EDENIED &&
        sql_run(session, deadline, &ignored, MYSQL_IS_INSTALLED) == OP_OK) {
        *error = ignored;
        result = OP_OK;
    }
    sql_disconnect(session, CLOSE_NORMAL);
    return result;
}

/* The inner SELECT makes a proxy ask the primary, but locks nothing. */
enum op_result sql_connect_to_schema(struct blocking_config *config, struct deadline deadline,
                                     struct blocking_session **ret, pawl_error *error) {
    struct blocking_session *session;
    enum op_result result = sql_connect(config, deadline, &session, error);
    if (result != OP_OK) return result;

    if (sql_query(session, "1SS", deadline, error,
                  "SELECT " MYSQL_SERVES ", (SELECT 1 FOR UPDATE)") == OP_OK) {
        *ret = session;
        return OP_OK;
    }
    sql_disconnect(session, CLOSE_NORMAL);
    return OP_FAILED;
}
