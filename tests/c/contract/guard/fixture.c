#include "tests/c/contract/guard/fixture.h"
#include "lab/harness/server.h"
#include "pawl_private.h"
#include <dirent.h>
#include <limits.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>
#include <cmocka.h>

const char *store;
char temp_dir[64];
char url[224];
pawl_guard *guard;
pawl_error error;
static struct server server;
static int test_number; /* Gives each test its own key prefix or database. */

bool is_service(void) {
    return strcmp(store, "dir") != 0 && !is_memory();
}

bool is_memory(void) {
    return strcmp(store, "mem") == 0;
}

void start_store(const char *name) {
    store = name;
    static const char *const durable[] = {"--appendonly", "yes", "--appendfsync", "always", NULL};
    if (strcmp(store, "redis") == 0) server_start_redis(&server, durable);
    if (strcmp(store, "etcd") == 0) server_start_etcd(&server, NULL);
    if (strcmp(store, "mysql") == 0)
        server_start_mysql(&server,
                           (const char *const[]){"--innodb-flush-log-at-trx-commit=2", NULL});
    if (strcmp(store, "postgresql") == 0) {
        pawl_client *client = NULL;
        error = (pawl_error)PAWL_ERROR_INIT;
        server_start_postgres(&server, "");
        int code = pawl_open(server.url, NULL, &client, &error);
        if (!code) code = pawl_init(client, 20000, &error);
        if (code) fprintf(stderr, "%s\n", error.message);
        pawl_close(client);
    }
}

void stop_store(void) {
    if (is_service()) server_stop(&server);
}

int service_port(void) {
    return server.port;
}

void service_signal(int signal) {
    server_kill(&server, signal);
}

void service_restart(void) {
    server_restart(&server);
}

int set_up(void **data) {
    (void)data;
    test_number++;
    snprintf(temp_dir, sizeof temp_dir, "/tmp/pawl-guard-XXXXXX");
    if (!mkdtemp(temp_dir)) return -1;

    /* Each test gets a copy of the initialized database. */
    if (strcmp(store, "postgresql") == 0) {
        free(server_sql(server.port, "CREATE DATABASE t%d TEMPLATE postgres", test_number));
        snprintf(url, sizeof url, "postgresql://postgres@127.0.0.1:%d/t%d", server.port,
                 test_number);
    } else if (strcmp(store, "mysql") == 0) {
        snprintf(url, sizeof url, "CREATE DATABASE t%d", test_number);
        if (!server_mysql(&server, url)) return -1;
        snprintf(url, sizeof url, "mysql://pawl:secret@127.0.0.1:%d/t%d", server.port, test_number);
    } else if (is_service())
        snprintf(url, sizeof url, "%s%sprefix=t%d:", server.url,
                 strchr(server.url, '?') ? "&" : "?", test_number);
    else if (is_memory())
        snprintf(url, sizeof url, "mem:t%d", test_number);
    else
        snprintf(url, sizeof url, "dir:%s/set", temp_dir);

    /* All prefixes share the fences. */
    if (strcmp(store, "redis") == 0) free(server_redis(server.port, "FLUSHALL"));

    error = (pawl_error)PAWL_ERROR_INIT;
    int code = pawl_guard_open(url, NULL, &guard, &error);
    if (!code && strcmp(store, "mysql") == 0) code = pawl_guard_install(guard, &error);
    if (code) fprintf(stderr, "%s\n", error.message);
    return code;
}

static void remove_tree(const char *path) {
    DIR *dir = opendir(path);
    struct dirent *entry;
    char name[PATH_MAX];

    while (dir && (entry = readdir(dir))) {
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) continue;
        snprintf(name, sizeof name, "%s/%s", path, entry->d_name);
        if (entry->d_type == DT_DIR)
            remove_tree(name);
        else
            unlink(name);
    }

    if (dir) closedir(dir);
    rmdir(path);
}

int tear_down(void **data) {
    (void)data;
    pawl_guard_close(guard);
    remove_tree(temp_dir);
    return 0;
}

pawl_guard_write make_write(const char *resource, int64_t token) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = resource;
    write.lock = "acct";
    write.token = token;
    write.writer = "worker 1";
    return write;
}

int put(const char *resource, int64_t token, const char *data) {
    pawl_guard_write write = make_write(resource, token);
    return pawl_guard_put(guard, &write, data, strlen(data), &error);
}

int seal(const char *resource, int64_t token) {
    pawl_guard_write write = make_write(resource, token);
    return pawl_guard_seal(guard, &write, &error);
}

void assert_record(const char *resource, int64_t token, const char *data) {
    pawl_guard_record *record = NULL;
    if (pawl_guard_get(guard, resource, &record, &error))
        fail_msg("get %s: %s", resource, error.message);
    assert_string_equal(record->resource, resource);
    assert_int_equal(record->token, token);
    assert_int_equal(record->written, data != NULL);
    assert_int_equal(record->length, data ? strlen(data) : 0);
    assert_string_equal(record->data, data ? data : "");
    pawl_guard_free(record);
}

int exit_status(pid_t pid) {
    int status;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_true(WIFEXITED(status));
    return WEXITSTATUS(status);
}

int count_dir_entries(const char *path) {
    DIR *dir = opendir(path);
    int entries = -2; /* Do not count "." and "..". */
    while (readdir(dir))
        entries++;
    closedir(dir);
    return entries;
}

const char *foreign_location(void) {
    static char location[192];
    if (strcmp(store, "redis") == 0)
        snprintf(location, sizeof location, "127.0.0.1:%d", server.port);
    else if (strcmp(store, "etcd") == 0)
        snprintf(location, sizeof location, "t%d:%%guard/r/", test_number);
    else if (strcmp(store, "postgresql") == 0 || strcmp(store, "mysql") == 0)
        snprintf(location, sizeof location, "127.0.0.1:%d", server.port);
    else
        snprintf(location, sizeof location, "%s/set/r.record", temp_dir);
    return location;
}

/* Formats a shell command that reads or writes the foreign content. "$1" is the text to write. */
static void format_foreign_command(bool write, char *ret, size_t size) {
    const char *location = foreign_location();
    if (strcmp(store, "redis") == 0)
        snprintf(ret, size, "redis-cli -p %d %s t%d:%%g:r field %s", server.port,
                 write ? "HSET" : "HGET", test_number, write ? "\"$1\" >/dev/null" : "");
    else if (strcmp(store, "postgresql") == 0)
        snprintf(ret, size, "psql -qAtX -h 127.0.0.1 -p %d -U postgres t%d -c \"%s\"", server.port,
                 test_number,
                 write ? "ALTER TABLE pawl.guarded RENAME TO old; CREATE TABLE pawl.guarded AS "
                         "SELECT 'unrelated content'::text AS note"
                       : "SELECT note FROM pawl.guarded");
    else if (strcmp(store, "mysql") == 0)
        snprintf(ret, size, "mariadb --no-defaults -N -S %s/socket -upawl -psecret t%d -e \"%s\"",
                 server.dir, test_number,
                 write ? "DROP TABLE pawl_guard; CREATE TABLE pawl_guard AS "
                         "SELECT 'unrelated content' AS note"
                       : "SELECT note FROM pawl_guard");
    else if (strcmp(store, "etcd") == 0)
        snprintf(ret, size, "ETCDCTL_API=3 etcdctl --endpoints 127.0.0.1:%d %s %s", server.port,
                 write ? "put" : "get --print-value-only", location);
    else
        snprintf(ret, size, write ? "printf %%s \"$1\" >%s" : "cat %s", location);
    if (write && strcmp(store, "etcd") == 0)
        strncat(ret, " \"$1\" >/dev/null", size - strlen(ret) - 1);
}

void foreign_write(const char *text) {
    char inner[400];
    char whole[700];
    format_foreign_command(true, inner, sizeof inner);
    snprintf(whole, sizeof whole, "set -- \"%s\"; %s", text, inner);
    assert_int_equal(system(whole), 0);
}

char *foreign_read(void) {
    char command[400];
    char text[256] = "";

    format_foreign_command(false, command, sizeof command);
    FILE *pipe = popen(command, "re");
    assert_non_null(pipe);
    size_t n = fread(text, 1, sizeof text - 1, pipe);
    assert_int_equal(pclose(pipe), 0);
    text[n] = 0;
    text[strcspn(text, "\n")] = 0;
    return strdup(text);
}
