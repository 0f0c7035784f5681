/* Starts PostgreSQL and PgBouncer, and runs SQL independently of the code under test. */
#include "lab/harness/server.h"
#include "net/pg_conninfo.h"
#include <glob.h>
#include <libgen.h>
#include <libpq-fe.h>
#include <pwd.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

void server_postgres_program(const char *name, char ret[256]) {
    const char *chosen = getenv("PAWL_TEST_PG_BINDIR");
    glob_t found;

    if (chosen && *chosen) {
        snprintf(ret, 256, "%s/%s", chosen, name);
    } else if (glob("/usr/lib/postgresql/*/bin/initdb", 0, NULL, &found) == 0) {
        snprintf(ret, 256, "%s/%s", dirname(found.gl_pathv[found.gl_pathc - 1]), name);
        globfree(&found);
    } else {
        snprintf(ret, 256, "%s", name);
    }
}

/* libpq's variables describe the user's server. PGHOSTADDR would even redirect the lab to it. */
static void clear_libpq_environment(void) {
    PQconninfoOption *options = PQconninfoParse("", NULL);
    for (const PQconninfoOption *option = options; option && option->keyword; option++)
        if (option->envvar) unsetenv(option->envvar);
    PQconninfoFree(options);
}

/* Prints the end of the setup log, because the log is removed at exit. */
static void fail(const struct server *server, const char *step) {
    char command[128];
    fprintf(stderr, "server: %s failed; the last lines of the setup log:\n", step);
    snprintf(command, sizeof command, "tail -5 %s/setup.log >&2", server->dir);
    if (system(command)) fputs("(no log)\n", stderr);
    exit(1);
}

/* PostgreSQL refuses to run as root, so root runs the command as the user postgres. */
static void run_setup_step(const struct server *server, const char *step, const char *command) {
    char line[1024];
    snprintf(line, sizeof line, "%s%s >>%s/setup.log 2>&1",
             server->user ? "setpriv --reuid=postgres --regid=postgres --clear-groups " : "",
             command, server->dir);
    if (system(line)) fail(server, step);
}

static void prepare(struct server *server, const char *name) {
    struct passwd *postgres = geteuid() == 0 ? getpwnam("postgres") : NULL;
    clear_libpq_environment();
    server_make_dir(server, name);
    server->port = server_free_port();
    if (geteuid() == 0 && !postgres) fail(server, "finding the user postgres");
    if (postgres) {
        server->user = postgres->pw_uid;
        server->group = postgres->pw_gid;
        if (chown(server->dir, server->user, server->group)) fail(server, "chown");
    }

    snprintf(server->url, sizeof server->url, "postgresql://postgres@127.0.0.1:%d/postgres",
             server->port);
}

static void configure(const struct server *server, const char *settings) {
    char path[128];
    snprintf(path, sizeof path, "%s/data/postgresql.auto.conf", server->dir);
    FILE *file = fopen(path, "a");
    if (!file ||
        fprintf(file,
                "\n"
                "port = %d\n"
                "listen_addresses = '127.0.0.1'\n"
                "unix_socket_directories = '%s'\n"
                "fsync = off\n"
                "max_wal_senders = 4\n"
                "wal_level = replica\n"
                "max_connections = 100\n"
                "shared_buffers = 16MB\n"
                "%s\n",
                server->port, server->dir, settings) < 0 ||
        fclose(file))
        fail(server, "writing the configuration");
}

PGconn *server_connect_postgres(const char *url) {
    const char *colon = strchr(url, ':');
    char *text = conninfo_from_url(colon ? colon + 1 : url);
    PGconn *conn = text ? PQconnectdb(text) : NULL;
    free(text);
    return conn;
}

char *server_sql(int port, const char *format, ...) {
    char *sql;
    char conninfo[128];
    char *text = NULL;
    va_list arguments;

    va_start(arguments, format);
    if (vasprintf(&sql, format, arguments) < 0) sql = NULL;
    va_end(arguments);
    if (!sql) return NULL;

    snprintf(conninfo, sizeof conninfo,
             "host=127.0.0.1 port=%d user=postgres dbname=postgres connect_timeout=8", port);
    PGconn *conn = PQconnectdb(conninfo);
    if (PQstatus(conn) == CONNECTION_OK) {
        PGresult *result = PQexec(conn, sql);
        ExecStatusType status = PQresultStatus(result);
        if (status == PGRES_TUPLES_OK && PQntuples(result) > 0)
            text = strdup(PQgetvalue(result, 0, 0));
        else if (status == PGRES_TUPLES_OK || status == PGRES_COMMAND_OK)
            text = strdup("");
        else if (asprintf(&text, "-%s %s", PQresultErrorField(result, PG_DIAG_SQLSTATE),
                          PQresultErrorMessage(result)) < 0)
            text = NULL;
        PQclear(result);
    }

    PQfinish(conn);
    free(sql);
    return text;
}

static bool is_ready(const struct server *server) {
    char *text = server_sql(server->port, "SELECT 1");
    bool up = text && strcmp(text, "1") == 0;
    free(text);
    return up;
}

static void start(struct server *server) {
    char path[256];
    server_postgres_program("postgres", path);
    server->ready = is_ready;
    server->stop_signal = SIGQUIT; /* SIGKILL would leak its shared memory */
    server_arg(server, "%s", path);
    server_arg(server, "-D");
    server_arg(server, "%s/data", server->dir);
    server_run(server);
}

void server_start_postgres(struct server *server, const char *settings) {
    char path[256];
    char command[512];

    prepare(server, "postgres");
    server_postgres_program("initdb", path);
    snprintf(command, sizeof command,
             "%s -D %s/data -U postgres -A trust -E UTF8 --locale=C --no-sync", path, server->dir);
    run_setup_step(server, "initdb", command);
    configure(server, settings);
    start(server);
}

void server_start_standby(struct server *server, const struct server *primary,
                          const char *settings) {
    char path[256];
    char command[512];

    prepare(server, "standby");
    server_postgres_program("pg_basebackup", path);
    snprintf(command, sizeof command,
             "%s -D %s/data -h 127.0.0.1 -p %d -U postgres -R -X stream --no-sync -c fast", path,
             server->dir, primary->port);
    run_setup_step(server, "pg_basebackup", command);
    configure(server, settings);
    start(server);
}

bool server_has_pgbouncer(void) {
    return access("/usr/sbin/pgbouncer", X_OK) == 0;
}

void server_start_pgbouncer(struct server *server, const struct server *postgres, const char *mode,
                            const char *settings) {
    char path[128];
    prepare(server, "pgbouncer");
    server->ready = server_is_listening;
    snprintf(path, sizeof path, "%s/ini", server->dir);

    FILE *file = fopen(path, "w");
    if (!file ||
        fprintf(file,
                "[databases]\n"
                "* = host=127.0.0.1 port=%d user=postgres\n"
                "[pgbouncer]\n"
                "listen_addr = 127.0.0.1\n"
                "listen_port = %d\n"
                "unix_socket_dir =\n"
                "auth_type = any\n"
                "pool_mode = %s\n"
                "%s\n",
                postgres->port, server->port, mode, settings) < 0 ||
        fclose(file) || (server->user && chown(path, server->user, server->group)))
        fail(server, "writing the configuration");

    server_arg(server, "/usr/sbin/pgbouncer");
    server_arg(server, "%s", path);
    server_run(server);
}
