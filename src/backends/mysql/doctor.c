/* The MySQL checks of `pawl doctor`. They need no special privileges. */
#include "backends/mysql/sql.h"
#include "net/resolve.h"

/* Only MariaDB runs the comment. Its timeouts are off if they are 0. */
#define IDLE_LIMIT_S                                                                               \
    "COALESCE(/*M! NULLIF(@@global.idle_write_transaction_timeout, 0), "                           \
    "NULLIF(@@global.idle_transaction_timeout, 0), */ @@global.wait_timeout, 0)"

/* `observed` and `is_bad` are SQL expressions. A read-only server fails when pawl connects.
 *
 * M01: The server does not flush each commit, so a crash can forget a held lock.
 * M02: The binary log is not flushed at each commit, so the server or its replicas can lack a
 * held lock after a crash.
 * M03: Idle transactions last so long that a paused holder would block the next seal. */
static const struct check {
    struct doctor_finding finding;
    const char *is_bad;
} checks[] = {
    {{"M01", PAWL_CHECK_UNSAFE, "durability",
      "CONCAT('innodb_flush_log_at_trx_commit ', @@innodb_flush_log_at_trx_commit)",
      "a crash can lose a lock that is still held, and the last changes to fences",
      "SET GLOBAL innodb_flush_log_at_trx_commit = 1, also in the server's configuration"},
     "@@innodb_flush_log_at_trx_commit IN (0, 2)"},
    {{"M02", PAWL_CHECK_WARNING, "binary log",
      "IF(@@log_bin, CONCAT('sync_binlog ', @@sync_binlog), 'off')",
      "after a crash, the server or its replicas can lack a lock that is still held",
      "SET GLOBAL sync_binlog = 1, and protect the resource with a fence"},
     "@@log_bin AND @@sync_binlog <> 1"},
    {{"M03", PAWL_CHECK_WARNING, "idle transactions",
      "CONCAT('ended after ', " IDLE_LIMIT_S ", ' s')",
      "a holder that pauses in a fenced transaction blocks all later holders for so long",
      "on the server with your data, SET GLOBAL idle_transaction_timeout = 60 (MariaDB) or "
      "wait_timeout = 60 (MySQL), also in its configuration"},
     IDLE_LIMIT_S " > 600"},
};

struct transport sql_transport(struct backend_conn *conn, struct deadline deadline) {
    const struct blocking_config *config = blocking_session_of(conn)->config;
    struct transport transport = {
        .security = TRANSPORT_PLAIN,
        .is_local = config->socket || resolve_is_loopback(config->host, deadline),
        .fix = "set ssl-mode=verify-identity, and name a private authority with ssl-ca=FILE",
    };
    if (config->ssl_mode == SSL_REQUIRED) transport.security = TRANSPORT_ANY_SERVER;
    if (config->ssl_mode == SSL_VERIFY_IDENTITY) transport.security = TRANSPORT_VERIFIED;
    return transport;
}

enum op_result sql_doctor(struct backend_conn *conn, doctor_report_fn *report, void *data,
                          struct deadline deadline, pawl_error *error) {
    struct blocking_session *session = blocking_session_of(conn);
    for (size_t i = 0; i < sizeof checks / sizeof *checks; i++) {
        struct doctor_finding finding = checks[i].finding;
        enum op_result result =
            sql_query(session, "1SN", deadline, error, "SELECT %s, %s FOR UPDATE", finding.observed,
                      checks[i].is_bad);
        if (result != OP_OK) return result;

        MYSQL_ROW row = sql_next_row(session);
        bool is_known = row[0] && row[1];
        finding.observed = is_known ? row[0] : "unknown";
        if (!is_known || strcmp(row[1], "0") == 0) {
            finding.level = is_known ? PAWL_CHECK_OK : PAWL_CHECK_SKIPPED;
            finding.reason = finding.fix = "";
        }
        report(&finding, data);
    }
    return OP_OK;
}
