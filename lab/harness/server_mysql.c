#include "lab/harness/server.h"
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* The script also runs at a restart, so it creates only what is missing. The caller's options come
 * last and therefore override the others. */
static const char script[] =
    "set -e\n"
    "printf '%s;\\n' 'CREATE DATABASE IF NOT EXISTS test' "
    "\"CREATE USER IF NOT EXISTS pawl IDENTIFIED BY 'secret'\" "
    "'GRANT ALL ON *.* TO pawl WITH GRANT OPTION' >init.sql\n"
    "common=\"--no-defaults --datadir=$PWD/data --user=$(id -un) --tmpdir=$PWD\"\n"
    "bin=${PAWL_TEST_MYSQL_BINDIR:+$PAWL_LAB_MYSQL_BINDIR/}\n"
    "PATH=$PATH:/usr/sbin\n"
    "if [ -z \"$bin\" ] || [ -x \"${bin}mariadbd\" ]; then\n"
    "    server=\"${bin}mariadbd $common --innodb-log-file-size=8M\"\n"
    "    [ -d data ] || ${bin}mariadb-install-db $common --innodb-log-file-size=8M "
    "--skip-test-db --skip-name-resolve\n"
    "else\n"
    "    server=\"${bin}mysqld $common --innodb-redo-log-capacity=8M --skip-performance-schema "
    "--loose-mysqlx=OFF\"\n"
    "    [ -d data ] || $server --initialize-insecure\n"
    "fi\n"
    "exec $server --init-file=$PWD/init.sql --socket=$PWD/socket --bind-address=127.0.0.1 "
    "--skip-name-resolve --character-set-server=utf8mb4 --max-connections=500 \"$@\"";

/* The server listens before it has run init.sql, but sends no handshake until then. */
static bool sends_handshake(const struct server *server) {
    char byte;
    int fd = server_connect(server->port);
    if (fd < 0) return false;

    bool received = read(fd, &byte, 1) == 1;
    close(fd);
    return received;
}

void server_start_mysql(struct server *server, const char *const options[]) {
    server_make_dir(server, "mysql");
    server->port = server_free_port();
    server->ready = sends_handshake;
    snprintf(server->url, sizeof server->url, "mysql://pawl:secret@127.0.0.1:%d/test",
             server->port);

    server_arg(server, "sh");
    server_arg(server, "-c");
    server_arg(server, "%s", script);
    server_arg(server, "sh");
    server_arg(server, "--port=%d", server->port);
    for (; options && *options; options++)
        server_arg(server, "%s", *options);
    server_run(server);
}

bool server_mysql(const struct server *server, const char *sql) {
    char command[1024];
    snprintf(command, sizeof command,
             "mariadb --no-defaults -S %s/socket -upawl -psecret test -e \"%s\"", server->dir, sql);
    return system(command) == 0;
}
