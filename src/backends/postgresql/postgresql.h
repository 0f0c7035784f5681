/* Internal interface of the PostgreSQL backend. Start reading at lock.c and sql/.
 *
 * A lock is a session-level advisory lock. It ends with its connection, so each grant is pinned to
 * a connection and there is no lease to renew. A waiting request is a blocked statement on a
 * dedicated connection, whose socket becomes readable when the wait ends. */
#ifndef PAWL_BACKENDS_POSTGRESQL_POSTGRESQL_H
#define PAWL_BACKENDS_POSTGRESQL_POSTGRESQL_H
#include "backend.h"
#include "backends/postgresql/key.h"
#include "backends/postgresql/statement.h"
#include "base/holder_info.h"
#include "base/list.h"
#include <libpq-fe.h>
#include <stdatomic.h>
#include <stdlib.h>

#define PG_NAME_SIZE 64 /* the server's NAMEDATALEN */

/* The application_name of a lock session is this prefix followed by the holder info. */
#define APPLICATION_PREFIX "pawl "

struct backend {
    PQconninfoOption *dsn;      /* libpq's options from the URL, service file and environment */
    int64_t connect_timeout_ms; /* for each address; no limit unless positive */
    int64_t ttl_ms;
    char application[PG_NAME_SIZE];
    char *sql[STATEMENT_COUNT];

    /* URL parameters, described in config.c. */
    enum key_mode key_mode;
    char owner[PG_NAME_SIZE];
    bool pooler;
    bool tokens;
    bool flush;
    bool selftest;
    int max_waiters;

    atomic_bool selftest_passed;
    atomic_bool pool_mode_checked;
    atomic_int waiter_count; /* requests in the server's queue */
};

/* A lock that a connection holds. Advisory locks are reentrant within a session, so the client must
 * detect two names that map to the same key. */
struct held_lock {
    LIST_LINK(held_lock) link;
    int64_t key;
    bool shared;
    bool unlock_sent; /* the reply is still pending */
    char name[];
};

/* The kind of reply that a connection has not read yet. See query_drain. */
enum pending_reply { PENDING_NONE, PENDING_QUERY, PENDING_PREPARE, PENDING_TRY, PENDING_UNLOCK };

struct backend_conn {
    struct backend *backend;
    PGconn *pq;
    LIST_OF(held_lock) held;
    char node[128];
    char *restore_sql;      /* with a pooler, restores the settings that pawl changed */
    bool broken;            /* the session's state is unknown, so it must be closed */
    char close_reason[300]; /* the server's last error before it disconnected, or "" */
    unsigned prepared;      /* one bit for each enum statement */

    enum pending_reply pending;
    enum statement pending_statement;   /* for PENDING_PREPARE and PENDING_TRY */
    char pending_key[2][KEY_TEXT_SIZE]; /* for PENDING_TRY */
};

struct setting {
    const char *name; /* NULL ends a list */
    const char *value;
};

extern const char pawl_sql[]; /* the installation script */

/* Functions without a comment implement the operation of the same name in backend.h. */

/* --- config.c --- */

/* Stores the URL's settings in `backend`. The caller frees backend->dsn, even after a failure. */
bool pg_config_parse(const struct url *url, struct backend *backend, pawl_error *error);

/* Returns the value of a libpq option, or "" if it is not set. */
const char *pg_config_value(const struct backend *backend, const char *keyword);

/* Calls PQconnectStart with some options replaced. Returns NULL if out of memory. */
PGconn *pg_config_start_connection(const struct backend *backend, const struct setting overrides[]);

/* --- connect.c --- */

/* Sets conn->pq and conn->node. Sends no SQL. The caller closes `conn` after a failure. */
enum op_result pg_connect_to_server(struct backend_conn *conn, struct deadline deadline,
                                    pawl_error *error);

/* --- conn.c --- */

enum op_result pg_connect(struct backend *backend, struct deadline deadline,
                          struct backend_conn **ret, pawl_error *error);
void pg_disconnect(struct backend_conn *conn, bool forked);
int pg_conn_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max);
enum op_result pg_init(struct backend *backend, struct deadline deadline, pawl_error *error);

/* Connects without changing any session setting, so the connection works through any pooler. */
enum op_result pg_connect_stateless(struct backend *backend, struct deadline deadline,
                                    struct backend_conn **ret, pawl_error *error);

/* Opens a second connection and checks that the two cannot hold the same advisory lock. Fails with
 * PAWL_EUNSAFE if they can, and with another code if the check could not run. */
enum op_result pg_check_exclusion(struct backend_conn *conn, struct deadline deadline,
                                  pawl_error *error);

/* --- schema.c --- */

/* Must succeed on a connection before it uses anything in the schema. Fails with PAWL_EUNSAFE if
 * the schema is missing, has another layout, or is not trusted. With `for_tokens`, it also reseeds
 * the token counter if necessary. Otherwise it changes no session state. */
enum op_result schema_check(struct backend_conn *conn, bool for_tokens, struct deadline deadline,
                            pawl_error *error);

/* --- query.c ---
 *
 * OP_FAILED means that the statement was not sent or that the server returned an error. A failed
 * statement can still have acquired a session lock, because a rollback does not release those.
 * OP_INDETERMINATE means that no reply arrived. After OP_OK, the caller clears *ret. */

/* These send a prepared statement, or a script without parameters, and do not wait for a reply. */
enum op_result query_send(struct backend_conn *conn, enum statement statement, int n,
                          const char *const values[], struct deadline deadline, pawl_error *error);
enum op_result query_send_script(struct backend_conn *conn, const char *sql,
                                 struct deadline deadline, pawl_error *error);

/* Waits for the pending reply. For a script, *ret is the result of its last statement. */
enum op_result query_read_reply(struct backend_conn *conn, struct deadline deadline, PGresult **ret,
                                pawl_error *error);

/* These send a request and wait for its reply. */
enum op_result query_prepared(struct backend_conn *conn, enum statement statement, int n,
                              const char *const values[], struct deadline deadline, PGresult **ret,
                              pawl_error *error);
enum op_result query_unprepared(struct backend_conn *conn, const char *sql, int n,
                                const char *const values[], struct deadline deadline,
                                PGresult **ret, pawl_error *error);
enum op_result query_script(struct backend_conn *conn, const char *sql, struct deadline deadline,
                            PGresult **ret, pawl_error *error);

/* Reads the reply to a request that timed out earlier, and releases any lock that it acquired.
 * Returns OP_FAILED if the reply is still pending or the connection is broken. */
enum op_result query_drain(struct backend_conn *conn, struct deadline deadline, pawl_error *error);

enum op_result query_ping(struct backend_conn *conn, pawl_error *error);

/* --- lock.c --- */

enum op_result pg_lock_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                               struct deadline deadline, struct lock_grant *ret,
                               struct lock_busy_info *ret_busy, pawl_error *error);
enum op_result pg_lock_cancel(struct backend_conn *conn, struct lock_request *request,
                              struct deadline deadline, pawl_error *error);
enum op_result pg_lock_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                               struct deadline deadline, enum op_result ret[], pawl_error *error);
enum op_result pg_lock_verify(struct backend_conn *conn, const struct lock_grant *grant,
                              struct deadline deadline, pawl_error *error);
void pg_lock_free_grant(struct lock_grant *grant, bool forked);

/* --- admin.c and doctor.c --- */

enum op_result pg_admin_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                             void *data, struct deadline deadline, pawl_error *error);
enum op_result pg_admin_break_lock(struct backend_conn *conn, const struct lock_request *request,
                                   bool immediate, struct deadline deadline,
                                   struct break_result *ret, pawl_error *error);
enum op_result pg_admin_tokens(struct backend_conn *conn, bool advance, uint64_t to,
                               struct deadline deadline, struct token_info *ret, pawl_error *error);
enum op_result pg_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                         struct deadline deadline, pawl_error *error);

/* Stores the holder info of one of the lock's holders, or "" if it is free or the query fails. */
void pg_admin_find_holder(struct backend_conn *conn, const struct lock_request *request,
                          struct deadline deadline, char ret[HOLDER_INFO_SIZE]);

/* --- results --- */

static inline int64_t result_int(const PGresult *result, int row, int column) {
    return strtoll(PQgetvalue(result, row, column), NULL, 10);
}

static inline bool result_bool(const PGresult *result, int row, int column) {
    return *PQgetvalue(result, row, column) == 't';
}

static inline void result_clear(PGresult **result) {
    PQclear(*result);
}

/* Declares a result that is cleared when it goes out of scope. */
#define AUTO_RESULT __attribute__((cleanup(result_clear))) PGresult *
#endif
