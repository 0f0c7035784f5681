/* postgresql.h: what the files of the PostgreSQL backend share. Reading order: sql/, key.c,
 * backend.c, conn.c.
 *
 * A lock is an advisory lock of one server session: it lives no longer than that connection, so a
 * grant is pinned to it, and there is no lease to renew. A claim that waits is a statement that is
 * being executed: it has a connection of its own, and the connection's socket is what wakes it. */
#ifndef PAWL_BACKENDS_POSTGRESQL_POSTGRESQL_H
#define PAWL_BACKENDS_POSTGRESQL_POSTGRESQL_H
#include "backend.h"
#include "base/list.h"
#include <libpq-fe.h>
#include <stdatomic.h>

#define KEY_TEXT_SIZE 520 /* the longest value of a key: a name */

enum key_mode { KEY_HASHTEXTEXTENDED, KEY_HASHTEXT, KEY_FNV1A63, KEY_JAVA31, KEY_INT8, KEY_INT4X2 };

/* Prepared once a session. x: exclusive, s: shared. TRY and WAIT answer token (NULL: busy) and
 * key_number. */
enum statement { TRY_X, TRY_S, UNLOCK_X, UNLOCK_S, WAIT, HELD, HOLDER, N_STATEMENTS };

struct backend {
    PQconninfoOption *dsn;      /* libpq's options from the URL, service file and environment */
    int64_t connect_timeout_ms; /* for each address; no limit unless positive */
    enum key_mode key;
    bool pooler;        /* ?pooler=session: the user says that a pooler keeps sessions whole */
    bool tokens, flush; /* ?token=off, ?flush=off */
    bool selftest;      /* ?selftest=on */
    char owner[64];     /* ?owner=ROLE, or "" */
    atomic_bool tested;
    atomic_bool pool_mode_checked;
    int max_waiters;
    int64_t ttl_ms;
    char application[64];
    atomic_int waiting; /* connections with a claim that waits */
    char *sql[N_STATEMENTS];
};

/* One lock that a session has. The server gives a session again what it has already, so it is seen
 * here when two names have one number (?key=). */
struct held {
    LIST_LINK(held) link;
    int64_t number;
    bool shared, asked; /* asked: to give it back; the answer is still to come */
    char name[];
};

struct backend_conn {
    struct backend *backend;
    PGconn *conn;
    LIST_OF(held) held;
    char node[128];
    char *restore_sql; /* behind a pooler: restores the settings that pawl changed */
    bool gone;         /* its state is not known any more: to be dropped */
    char goodbye[300]; /* why the server ended it, "" unknown */
    unsigned prepared; /* bits of statements that the server knows */
    /* What is to be done about the answer that is still to come, if nobody waits for it any more.
     */
    enum { OWES_NOTHING, OWES_ANSWER, OWES_PREPARED, OWES_TRY, OWES_BACK } owes;
    enum statement owed; /* which was prepared, or tried with this key */
    char owed_key[2][KEY_TEXT_SIZE];
};

struct setting {
    const char *name; /* NULL ends a list */
    const char *value;
};

/* config.c */
enum op_result dsn_open(const struct url *url, struct backend **ret, pawl_error *error);
void dsn_close(struct backend *backend, bool forked);
/* Returns the value of a libpq option, or "" if it is not set. */
const char *dsn_value(const struct backend *backend, const char *keyword);
/* Calls PQconnectStart with some options replaced. Returns NULL if out of memory. */
PGconn *dsn_start_connection(const struct backend *backend, const struct setting overrides[]);

/* connect.c: sets s->conn and s->node. Sends no SQL. On failure the caller drops the session. */
enum op_result connect_to_server(struct backend_conn *s, struct deadline deadline,
                                 pawl_error *error);

/* key.c: the arguments of an advisory lock function for a name. */
struct key {
    const char *expression; /* of $1 and $2: "hashtextextended($1, 0)" */
    int n;                  /* 1 or 2 parameters */
    const char *values[2];
    char text[2][513];
};
/* Half of KEY_INT4X2: a number, or the hash of a word. */
#define KEY_PART(parameter)                                                                        \
    "CASE WHEN " parameter "::text ~ '^-?[0-9]+$' THEN " parameter                                 \
    "::text::int4 ELSE hashtext(" parameter "::text) "                                             \
    "END"
bool key_of(enum key_mode mode, const char *name, size_t length, struct key *ret,
            pawl_error *error);
/* "key:NUMBER" and "key:CLASS/ID", as pawl ls shows a lock whose name nobody can know: the numbers.
 * 0: it is no such text, 1: NUMBER in ret[0], 2: CLASS and ID in ret[0] and ret[1]. */
int key_shown(const char *name, int64_t ret[2]);
const char *key_expression(enum key_mode mode);
/* The same as one number, whatever the mode. */
const char *key_number(enum key_mode mode);
bool key_mode_parse(const char *text, enum key_mode *ret);

/* statement.c: the texts, as they follow from the parameters. false: out of memory. */
bool statements_make(struct backend *backend);
void statements_free(struct backend *backend);
/* What pawl.wait does, where pawl need not be installed (?token=off): the parameters were set by
 * WAIT. */
extern const char statement_bare_wait[];

/* conn.c */
/* Two connections try, free and try again the same lock: YES, FAULT with PAWL_EUNSAFE (it only
 * pretends to lock), or what kept us from knowing. */
enum op_result session_exclusion(struct backend_conn *s, struct deadline deadline,
                                 pawl_error *error);
enum op_result session_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error);
/* One without settings of its own, for single statements: a pooler may stand between. */
enum op_result session_bare(struct backend *backend, struct deadline deadline,
                            struct backend_conn **ret, pawl_error *error);
/* Installs pawl.sql, in one transaction. */
enum op_result session_init(struct backend *backend, struct deadline deadline, pawl_error *error);
void session_drop(struct backend_conn *conn, bool forked);
int session_fds(struct backend_conn *conn, const struct lock_grant *grant, int *ret, int max);

/* schema.c: must succeed on a connection before it uses anything in the schema. Fails with
 * PAWL_EUNSAFE if the schema is missing, has another layout, or is not trusted. With `admit`, also
 * prepares the connection for issuing tokens; without, it leaves no session state behind. */
enum op_result schema_check(struct backend_conn *conn, bool admit, struct deadline deadline,
                            pawl_error *error);

/* query.c: one statement and its answer. */
/* Sends it; FAULT: surely not executed. */
enum op_result query_send(struct backend_conn *s, enum statement statement, int n,
                          const char *const values[], struct deadline deadline, pawl_error *error);
/* Waits for the answer of what was sent: YES and one result (PQclear it), or UNKNOWN, or FAULT (the
 * server refused it).
 */
enum op_result query_read_reply(struct backend_conn *s, struct deadline deadline, PGresult **ret,
                                pawl_error *error);
/* Takes in the answer of a question that nobody waited for, and gives back what it took. YES, or
 * FAULT: not yet, or the connection ended. */
enum op_result query_settle(struct backend_conn *s, struct deadline deadline, pawl_error *error);
/* Both. */
enum op_result query(struct backend_conn *s, enum statement statement, int n,
                     const char *const values[], struct deadline deadline, PGresult **ret,
                     pawl_error *error);
/* One that is not prepared. */
enum op_result query_once(struct backend_conn *s, const char *sql, int n,
                          const char *const values[], struct deadline deadline, PGresult **ret,
                          pawl_error *error);
/* Whether it still answers, without waiting (backend.h, beat). */
enum op_result query_ping(struct backend_conn *s, pawl_error *error);
enum op_result query_send_script(struct backend_conn *s, const char *sql, struct deadline deadline,
                                 pawl_error *error);
/* Several statements in one go, without parameters; the last result. */
enum op_result query_script(struct backend_conn *s, const char *sql, struct deadline deadline,
                            PGresult **ret, pawl_error *error);

/* admin.c */
enum op_result look_records(struct backend_conn *s, const char *name, lock_record_fn *each,
                            void *data, struct deadline deadline, pawl_error *error);
enum op_result look_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                           struct deadline deadline, pawl_error *error); /* doctor.c */
enum op_result admin_break(struct backend_conn *s, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error);
enum op_result look_tokens(struct backend_conn *s, bool advance, uint64_t to,
                           struct deadline deadline, struct token_info *ret, pawl_error *error);
enum op_result admin_verify(struct backend_conn *s, const struct lock_grant *grant,
                            struct deadline deadline, pawl_error *error);
/* Who holds it: about text of the first holder, "" if nobody does. */
void look_holder(struct backend_conn *s, const struct lock_request *request,
                 struct deadline deadline, char ret[256]);

extern const char pawl_sql[];

static inline void result_clear(PGresult **result) {
    PQclear(*result);
}
#define AUTO_RESULT __attribute__((cleanup(result_clear))) PGresult *
#endif
