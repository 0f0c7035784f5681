/* Starts real servers for the lab and the tests.
 *
 * Each server gets a temporary directory and a free loopback port. The kernel kills the server when
 * the thread that started it exits (PR_SET_PDEATHSIG). If a server does not start, the
 * server_start_* functions print an error and exit. */
#ifndef PAWL_LAB_HARNESS_SERVER_H
#define PAWL_LAB_HARNESS_SERVER_H
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#define SERVER_ARGS 64

struct server {
    pid_t pid; /* 0: not running */
    int port;
    /* The signal that stops the server without leaking resources. The default is SIGKILL. */
    int stop_signal;
    char dir[64];  /* under $TMPDIR or /tmp; removed by server_stop */
    char url[192]; /* the pawl URL of this server */
    uid_t user;    /* 0: run as the current user */
    gid_t group;
    const char *preload;     /* library for LD_PRELOAD (see skew.h), or NULL */
    struct proxy *bus_proxy; /* see redis_cluster.h; stopped by server_stop */
    struct server *storage;  /* the etcd of an API server; stopped by server_stop */
    char *argv[SERVER_ARGS];
    bool (*ready)(const struct server *);
};

/* --- building blocks of the server_start_* functions --- */

/* Reserves an unused port on 127.0.0.1. */
int server_free_port(void);

/* Creates server->dir. */
void server_make_dir(struct server *server, const char *name);

/* Formats an argument and appends it to server->argv. */
void server_arg(struct server *server, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* Calls server_spawn and then server_wait_ready. */
void server_run(struct server *server);

/* Runs server->argv in server->dir. The output goes to the file "log" in that directory. */
void server_spawn(struct server *server);

/* Waits up to 60 s for server->ready to return true. Exits on failure. */
void server_wait_ready(struct server *server);

/* Returns a blocking socket connected to 127.0.0.1:port with 2 s timeouts, or -1. */
int server_connect(int port);

/* Returns whether the server accepts TCP connections. */
bool server_is_listening(const struct server *server);

/* --- starting and stopping; zero a struct server (except `preload`) before starting it --- */

/* Sends a signal. Except for SIGSTOP and SIGCONT, it also waits for the exit and clears `pid`. */
void server_kill(struct server *server, int signal);

/* Kills the server if it is running, and starts it with the same port, directory and arguments. */
void server_restart(struct server *server);

/* Kills the server and removes its directory. */
void server_stop(struct server *server);

/* Starts Redis, by default without persistence. `options` is NULL or a NULL-terminated list of
 * arguments, such as "--appendonly", "yes". */
void server_start_redis(struct server *server, const char *const options[]);

/* Starts a sentinel that monitors 127.0.0.1:port as "mymaster" with quorum 2. `lines` is appended
 * to its configuration. */
void server_start_sentinel(struct server *server, int port, const char *lines);

/* Sends a command, split at spaces, and returns the reply as text that the caller frees. An array
 * has one element per line, an error starts with '-', and nil is "". Returns NULL if the server
 * does not reply. */
char *server_redis(int port, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Like server_redis, but returns the reply as an integer, or -1 if it is not an integer. */
int64_t server_redis_int(int port, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Starts PostgreSQL with trust authentication. The role and the database are both "postgres".
 * `settings` is appended to the configuration. Under root, the server runs as the user postgres. */
void server_start_postgres(struct server *server, const char *settings);

/* Locates a PostgreSQL program: in $PAWL_TEST_PG_BINDIR, in Debian's newest version, or in PATH. */
void server_postgres_program(const char *name, char ret[256]);

/* Calls PQconnectdb with a pawl URL, without the parameters that only pawl knows. */
struct pg_conn *server_connect_postgres(const char *url);

/* Starts a streaming standby of `primary`. */
void server_start_standby(struct server *server, const struct server *primary,
                          const char *settings);

/* Starts PgBouncer as a pooler for `postgres`. `mode` is "session", "transaction" or "statement".
 * `settings` is appended to the configuration. Check server_has_pgbouncer first. */
void server_start_pgbouncer(struct server *server, const struct server *postgres, const char *mode,
                            const char *settings);
bool server_has_pgbouncer(void);

/* Runs SQL as postgres and returns the first value as text that the caller frees. Returns "" if
 * there are no rows, "-SQLSTATE message" on error, and NULL if it cannot connect. */
char *server_sql(int port, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Starts MariaDB, or the MySQL or MariaDB in $PAWL_TEST_MYSQL_BINDIR. The user "pawl" has the
 * password "secret" and all privileges, and the database is "test". The Unix socket is "socket" in
 * server->dir. `options` is NULL or a NULL-terminated list of arguments. */
void server_start_mysql(struct server *server, const char *const options[]);

/* Runs SQL, which must not contain a double quote, in the database "test". Returns whether it
 * succeeded. */
bool server_mysql(const struct server *server, const char *sql);

/* Starts a single etcd member. `options` is NULL or a NULL-terminated list of arguments. */
void server_start_etcd(struct server *server, const char *const options[]);

/* Starts an etcd cluster of n members. */
void server_start_etcd_cluster(struct server members[], int n, const char *const options[]);

/* Starts an etcd cluster whose peer traffic can pass through proxies. Member i listens on port
 * listen[i] and advertises port advertise[i]. */
void server_start_etcd_proxied(struct server members[], int n, const int listen[],
                               const int advertise[]);

/* Returns whether the member reports that another member is the leader. */
bool server_etcd_is_follower(const struct server *server);

/* Starts kube-apiserver and its etcd. The file "token" in server->dir has an administrator's token,
 * and "ca.crt" has the certificate. server_restart restarts only the API server. */
void server_start_kubernetes(struct server *server);

/* Polls condition(data) every 10 ms. Returns false if it is not true within `ms`. */
bool poll_until(bool (*condition)(void *), void *data, int ms);
#endif
