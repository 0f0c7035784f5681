/* The sqlite: guard store. Each update is one IMMEDIATE transaction. Applications may read the
 * tables with their own SQL.
 *
 * The store keeps the database's journal mode and sets synchronous=EXTRA. With FULL, a commit in
 * the default journal mode returns before the journal's removal is durable, so a power failure
 * could roll back an accepted write. */
#include "guard/store.h"
#include "guard/wait_queue.h"
#include "module.h"
#include "os/clock.h"
#include "os/fs.h"
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char schema[] = "CREATE TABLE IF NOT EXISTS pawl_guard ("
                             "resource TEXT PRIMARY KEY, "
                             "lock TEXT NOT NULL, "
                             "token INTEGER NOT NULL, "
                             "seq INTEGER NOT NULL, "
                             "rule TEXT NOT NULL, "
                             "used INTEGER NOT NULL, "
                             "written INTEGER NOT NULL, "
                             "writer TEXT NOT NULL, "
                             "at_us INTEGER NOT NULL, "
                             "data BLOB NOT NULL, "
                             "service TEXT NOT NULL DEFAULT '');"

                             "CREATE TABLE IF NOT EXISTS pawl_guard_reset ("
                             "resource TEXT NOT NULL, "
                             "at_us INTEGER NOT NULL, "
                             "from_token INTEGER NOT NULL, "
                             "to_token INTEGER NOT NULL, "
                             "writer TEXT NOT NULL, "
                             "why TEXT NOT NULL);"

                             "CREATE TABLE IF NOT EXISTS pawl_guard_set ("
                             "one INTEGER PRIMARY KEY CHECK (one = 1), "
                             "rule TEXT NOT NULL);";

enum {
    SELECT_MARK,
    SELECT_RULE,
    WRITE,
    SEAL,
    ADD_RESET,
    SET_RULE,
    SELECT_DATA,
    SELECT_RESETS,
    N_STATEMENTS
};
#define MARK_COLUMNS "lock, token, seq, rule, used, written, writer, at_us, service"

/* The result columns of SELECT_DATA. SELECT_MARK omits the last one. */
enum {
    COLUMN_LOCK,
    COLUMN_TOKEN,
    COLUMN_SEQ,
    COLUMN_RULE,
    COLUMN_USED,
    COLUMN_WRITTEN,
    COLUMN_WRITER,
    COLUMN_AT_US,
    COLUMN_SERVICE,
    COLUMN_DATA,
};

/* The result columns of SELECT_RESETS. */
enum { RESET_AT_US, RESET_FROM, RESET_TO, RESET_WRITER, RESET_REASON };

/* An INSERT binds the resource to ?1, followed by the same columns. */
#define PARAMETER(column) ((column) + 2)

#define UPSERT_MARK                                                                                \
    "INSERT INTO pawl_guard (resource, " MARK_COLUMNS ", data)"                                    \
    " VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11)"                                       \
    " ON CONFLICT (resource) DO UPDATE SET"                                                        \
    " lock = excluded.lock, token = excluded.token, seq = excluded.seq,"                           \
    " rule = excluded.rule, used = excluded.used, written = excluded.written,"                     \
    " writer = excluded.writer, at_us = excluded.at_us, service = excluded.service"

static const char *const statement_sql[N_STATEMENTS] = {
    [SELECT_MARK] = "SELECT " MARK_COLUMNS " FROM pawl_guard WHERE resource = ?1",
    [SELECT_RULE] = "SELECT rule FROM pawl_guard_set",
    [WRITE] = UPSERT_MARK ", data = excluded.data",
    [SEAL] = UPSERT_MARK,
    [ADD_RESET] = "INSERT INTO pawl_guard_reset VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
    [SET_RULE] = "INSERT INTO pawl_guard_set VALUES (1, ?1)",
    [SELECT_DATA] = "SELECT " MARK_COLUMNS ", data FROM pawl_guard WHERE resource = ?1",
    [SELECT_RESETS] =
        ("SELECT at_us, from_token, to_token, writer, why FROM pawl_guard_reset WHERE "
         "resource = ?1 ORDER BY rowid")};

struct guard_store {
    char *path;         /* absolute */
    sqlite3 *db;        /* NULL until first use */
    struct stat status; /* of the open database */
    sqlite3_stmt *statements[N_STATEMENTS];
    bool created_tables; /* the open transaction created the tables */
    char resource[GUARD_NAME_MAX + 1];
};

static int sqlite_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    /* With these names, SQLite can open a private database, which would fence nobody. */
    bool is_special = strcmp(url->path, ":memory:") == 0 || strncmp(url->path, "file:", 5) == 0;
    if (url->authority || !*url->path || is_special)
        return error_set(error, PAWL_EINVALID, NULL, "url %s: expected sqlite:FILE", url->redacted);

    char path[PATH_MAX];
    if (!fs_absolute(url->path, path))
        return error_errno(error, PAWL_EINVALID, NULL, "cannot resolve %s", url->redacted);

    struct guard_store *store = calloc(1, sizeof *store);
    if (!store || !(store->path = strdup(path))) {
        free(store);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    *ret = store;
    return PAWL_OK;
}

static void finalize_statements(struct guard_store *store) {
    for (int i = 0; i < N_STATEMENTS; i++) {
        sqlite3_finalize(store->statements[i]);
        store->statements[i] = NULL;
    }
}

static void disconnect(struct guard_store *store) {
    finalize_statements(store);
    sqlite3_close(store->db);
    store->db = NULL;
}

static void sqlite_close(struct guard_store *store) {
    disconnect(store);
    free(store->path);
    free(store);
}

static int busy_timeout_ms(int64_t deadline_ns) {
    int ms = clock_poll_ms(clock_now_ns(), deadline_ns);
    return ms < 0 ? INT_MAX : ms;
}

static int busy_error(const struct guard_store *store, pawl_error *error) {
    return error_set(error, PAWL_ETIMEOUT, store->path,
                     "cannot lock %s: timed out waiting for another writer", store->path);
}

static int db_error(struct guard_store *store, const char *action, pawl_error *error) {
    int code;
    switch (store->db ? sqlite3_errcode(store->db) & 0xff : SQLITE_NOMEM) {
    case SQLITE_BUSY:
    case SQLITE_LOCKED:
        return busy_error(store, error);
    case SQLITE_PERM:
    case SQLITE_AUTH:
    case SQLITE_READONLY:
    case SQLITE_CANTOPEN:
        code = PAWL_EDENIED;
        break;
    case SQLITE_NOMEM:
        code = PAWL_EINTERNAL;
        break;
    case SQLITE_NOTADB:
    case SQLITE_CORRUPT:
    case SQLITE_ERROR:
    case SQLITE_SCHEMA:
    case SQLITE_MISMATCH:
        code = PAWL_EUNSAFE;
        break;
    default:
        code = PAWL_EUNREACHABLE;
        break;
    }

    return error_set(error, code, store->path, "cannot %s %s: %s", action, store->path,
                     store->db ? sqlite3_errmsg(store->db) : "out of memory");
}

/* Checks the database and its journals: SQLite would play back a planted journal. Nothing is opened
 * here, because closing a descriptor drops all POSIX locks that this process has on the file. */
static int check_files(const char *given, bool create, pawl_error *error) {
    static const char *const suffixes[] = {"", "-journal", "-wal", "-shm"};
    char path[PATH_MAX], parent[PATH_MAX], name[PATH_MAX + 16];
    struct stat dir, file;

    int code = fs_check_symlink(given, error);
    if (code) return code;
    if (!fs_resolve(given, path) || !fs_parent(path, parent, &dir))
        return error_errno(error, PAWL_EDENIED, given, "cannot open %s", given);

    code = fs_check_directory(parent, &dir, error);
    if (code) return code;

    /* SQLite creates a database without O_EXCL and without write access for the group. */
    bool shared = fs_is_public(&dir) || fs_is_group(&dir);
    bool created = create && shared && mknod(path, S_IFREG | 0644, 0) == 0;
    if (created && fs_is_group(&dir) && fchmodat(AT_FDCWD, path, 0660, AT_SYMLINK_NOFOLLOW) < 0)
        return error_errno(error, PAWL_EDENIED, given, "cannot set the mode of %s", given);

    for (size_t i = 0; i < sizeof suffixes / sizeof *suffixes && code == PAWL_OK; i++) {
        snprintf(name, sizeof name, "%s%s", path, suffixes[i]);
        if (lstat(name, &file) == 0)
            code = fs_check_file("database file", parent, basename(name), &dir, &file, error);
    }
    return code;
}

/* Opens the database and sets its busy timeout. If the file is missing, creates it or returns
 * PAWL_GNORECORD. */
static int open_database(struct guard_store *store, bool create, int64_t deadline_ns,
                         pawl_error *error) {
    int wait_ms = busy_timeout_ms(deadline_ns);
    if (store->db) {
        sqlite3_busy_timeout(store->db, wait_ms);
        int code = fs_check_not_replaced(store->path, &store->status, error);
        return code ? code : check_files(sqlite3_db_filename(store->db, "main"), false, error);
    }

    if (!create && access(store->path, F_OK) < 0 && errno == ENOENT) return PAWL_GNORECORD;
    int code = check_files(store->path, create, error);
    if (code) return code;

    int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_NOMUTEX | (create ? SQLITE_OPEN_CREATE : 0);
    /* Set the timeout first, because the PRAGMA already reads the file. */
    if (sqlite3_open_v2(store->path, &store->db, flags, NULL) != SQLITE_OK ||
        sqlite3_busy_timeout(store->db, wait_ms) != SQLITE_OK ||
        sqlite3_exec(store->db, "PRAGMA synchronous = EXTRA", NULL, NULL, NULL) != SQLITE_OK) {
        code = db_error(store, "open", error);
    } else if (stat(store->path, &store->status) != 0) {
        code = error_errno(error, PAWL_EDENIED, store->path, "cannot open %s", store->path);
    }

    if (code) disconnect(store);
    return code;
}

/* Returns a cached statement with ?1 bound to `argument`, unless that is NULL. Returns NULL if
 * the statement cannot be prepared. */
static sqlite3_stmt *get_statement(struct guard_store *store, int which, const char *argument) {
    sqlite3_stmt **stmt = &store->statements[which];
    if (!*stmt && sqlite3_prepare_v3(store->db, statement_sql[which], -1, SQLITE_PREPARE_PERSISTENT,
                                     stmt, NULL) != SQLITE_OK)
        return NULL;
    sqlite3_reset(*stmt);
    if (argument) sqlite3_bind_text(*stmt, 1, argument, -1, SQLITE_TRANSIENT);
    return *stmt;
}

static const char *column_text(sqlite3_stmt *stmt, int column) {
    const char *text = (const char *)sqlite3_column_text(stmt, column);
    return text ? text : "";
}

static bool read_mark(sqlite3_stmt *stmt, struct guard_mark *ret) {
    struct guard_mark mark = {.rule = guard_rule_by_name(column_text(stmt, COLUMN_RULE)),
                              .used = sqlite3_column_int(stmt, COLUMN_USED),
                              .written = sqlite3_column_int(stmt, COLUMN_WRITTEN),
                              .token = (uint64_t)sqlite3_column_int64(stmt, COLUMN_TOKEN),
                              .seq = (uint64_t)sqlite3_column_int64(stmt, COLUMN_SEQ),
                              .at_us = sqlite3_column_int64(stmt, COLUMN_AT_US)};
    snprintf(mark.lock, sizeof mark.lock, "%s", column_text(stmt, COLUMN_LOCK));
    snprintf(mark.writer, sizeof mark.writer, "%s", column_text(stmt, COLUMN_WRITER));
    snprintf(mark.service, sizeof mark.service, "%s", column_text(stmt, COLUMN_SERVICE));
    *ret = mark;
    return mark.rule && *mark.lock && sqlite3_column_type(stmt, COLUMN_TOKEN) == SQLITE_INTEGER &&
           mark.token > 0;
}

static int invalid_row_error(const struct guard_store *store, const char *resource,
                             pawl_error *error) {
    return error_set(
        error, PAWL_EUNSAFE, store->path,
        "the row for '%s' in %s is not a valid guard record; inspect it, then restore or remove it",
        resource, store->path);
}

static int read_default_rule(struct guard_store *store, int *ret_rule, pawl_error *error) {
    sqlite3_stmt *stmt = get_statement(store, SELECT_RULE, NULL);
    int code = stmt ? sqlite3_step(stmt) : SQLITE_ERROR;
    if (code != SQLITE_ROW && code != SQLITE_DONE) return db_error(store, "read", error);
    *ret_rule = code == SQLITE_ROW ? guard_rule_by_name(column_text(stmt, 0)) : PAWL_RULE_DEFAULT;
    sqlite3_reset(stmt);
    return PAWL_OK;
}

/* --- Store operations --- */

static void sqlite_end(struct guard_store *store) {
    if (!store->db || sqlite3_get_autocommit(store->db)) return;
    sqlite3_exec(store->db, "ROLLBACK", NULL, NULL, NULL);
    if (store->created_tables) finalize_statements(store); /* the rollback dropped the tables */
    store->created_tables = false;
}

/* Opens FILE-queue, which carries the wait queue, or returns -1. The database itself cannot be
 * used, because closing one of its descriptors would drop SQLite's locks. Access to the queue is
 * enough to delay writers, so it is limited to users who can write to the database. */
static int open_queue(const struct guard_store *store, bool create) {
    char path[PATH_MAX + sizeof "-queue"];
    struct stat database;
    struct stat queue;
    if (!realpath(store->path, path) || stat(path, &database) < 0) return -1;
    strcat(path, "-queue");

    const int flags = O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC;
    bool group_writes = database.st_mode & S_IWGRP;
    int fd = create ? open(path, flags | O_CREAT | O_EXCL, 0600) : -1;
    if (fd >= 0) {
        uid_t owner = geteuid() == 0 ? database.st_uid : geteuid();
        if (fchown(fd, owner, database.st_gid) == 0 && group_writes) fchmod(fd, 0660);
        return fd;
    }

    fd = open(path, flags);
    if (fd < 0) return -1;
    if (fstat(fd, &queue) == 0 && S_ISREG(queue.st_mode) && queue.st_nlink == 1 &&
        (queue.st_uid == database.st_uid || (group_writes && queue.st_gid == database.st_gid)))
        return fd;

    close(fd);
    return -1;
}

/* Returns PAWL_ETIMEOUT at once, without setting *error, if the database is locked. */
static int try_begin(struct guard_store *store, pawl_error *error) {
    pawl_error failure = PAWL_ERROR_INIT;
    int code = open_database(store, true, clock_now_ns(), &failure);
    if (!code && sqlite3_exec(store->db, "BEGIN IMMEDIATE", NULL, NULL, NULL) != SQLITE_OK)
        code = db_error(store, "lock", &failure);

    if (code && code != PAWL_ETIMEOUT) error_copy(error, &failure);
    return code;
}

/* SQLite's own busy handler polls without a queue, so a busy writer could starve a seal. */
static int begin_in_order(struct guard_store *store, const struct guard_target *target,
                          pawl_error *error) {
    struct waiter waiter = wait_queue_arrive(target);
    int queue = open_queue(store, false);
    int code = wait_queue_is_first(&waiter, queue) ? try_begin(store, error) : PAWL_ETIMEOUT;

    while (code == PAWL_ETIMEOUT) {
        if (queue < 0) queue = open_queue(store, true);
        if (!wait_queue_wait(&waiter, queue)) break;
        code = try_begin(store, error);
    }

    wait_queue_leave(&waiter, queue);
    if (queue >= 0) close(queue);

    return code == PAWL_ETIMEOUT ? busy_error(store, error) : code;
}

/* Begins a write transaction, and creates the tables if they are missing. */
static int begin_write(struct guard_store *store, const struct guard_target *target,
                       pawl_error *error) {
    int code = begin_in_order(store, target, error);
    if (code) return code;

    /* COMMIT may have to wait for readers. */
    sqlite3_busy_timeout(store->db, busy_timeout_ms(target->deadline_ns));
    if (get_statement(store, SELECT_MARK, NULL)) return PAWL_OK;

    store->created_tables = true;
    if (sqlite3_exec(store->db, schema, NULL, NULL, NULL) != SQLITE_OK) {
        code = db_error(store, "create the guard tables in", error);
        sqlite_end(store);
    }
    return code;
}

static int sqlite_begin(struct guard_store *store, const struct guard_target *target,
                        struct guard_state *ret, pawl_error *error) {
    int code = begin_write(store, target, error);
    if (code) return code;

    struct guard_state state = {.now_us = clock_wall_us()};
    snprintf(store->resource, sizeof store->resource, "%s", target->resource);
    sqlite3_stmt *stmt = get_statement(store, SELECT_MARK, target->resource);
    int status = stmt ? sqlite3_step(stmt) : SQLITE_ERROR;
    if (status == SQLITE_ROW)
        code = read_mark(stmt, &state.mark) ? PAWL_OK
                                            : invalid_row_error(store, target->resource, error);
    else if (status == SQLITE_DONE)
        code = read_default_rule(store, &state.default_rule, error);
    else
        code = db_error(store, "read", error);
    if (stmt) sqlite3_reset(stmt);
    if (code)
        sqlite_end(store);
    else
        *ret = state;
    return code;
}

static bool add_reset(struct guard_store *store, const pawl_guard_reset_entry *entry) {
    sqlite3_stmt *stmt = get_statement(store, ADD_RESET, store->resource);
    if (!stmt) return false;

    sqlite3_bind_int64(stmt, PARAMETER(RESET_AT_US), entry->at_ms * 1000);
    sqlite3_bind_int64(stmt, PARAMETER(RESET_FROM), entry->from);
    sqlite3_bind_int64(stmt, PARAMETER(RESET_TO), entry->to);
    sqlite3_bind_text(stmt, PARAMETER(RESET_WRITER), entry->writer, -1, SQLITE_STATIC);
    sqlite3_bind_text(stmt, PARAMETER(RESET_REASON), entry->reason, -1, SQLITE_STATIC);
    bool done = sqlite3_step(stmt) == SQLITE_DONE;
    sqlite3_reset(stmt);
    sqlite3_clear_bindings(stmt);
    return done;
}

static int sqlite_commit(struct guard_store *store, const struct guard_change *change,
                         pawl_error *error) {
    const struct guard_mark *mark = change->mark;
    sqlite3_stmt *stmt = get_statement(store, change->data ? WRITE : SEAL, store->resource);
    if (!stmt) return db_error(store, "write", error);

    sqlite3_bind_text(stmt, PARAMETER(COLUMN_LOCK), mark->lock, -1, SQLITE_STATIC);
    sqlite3_bind_int64(stmt, PARAMETER(COLUMN_TOKEN), (int64_t)mark->token);
    sqlite3_bind_int64(stmt, PARAMETER(COLUMN_SEQ), (int64_t)mark->seq);
    sqlite3_bind_text(stmt, PARAMETER(COLUMN_RULE), guard_rule_name(mark->rule), -1, SQLITE_STATIC);
    sqlite3_bind_int(stmt, PARAMETER(COLUMN_USED), mark->used);
    sqlite3_bind_int(stmt, PARAMETER(COLUMN_WRITTEN), mark->written);
    sqlite3_bind_text(stmt, PARAMETER(COLUMN_WRITER), mark->writer, -1, SQLITE_STATIC);
    sqlite3_bind_int64(stmt, PARAMETER(COLUMN_AT_US), mark->at_us);
    sqlite3_bind_text(stmt, PARAMETER(COLUMN_SERVICE), mark->service, -1, SQLITE_STATIC);
    sqlite3_bind_blob64(stmt, PARAMETER(COLUMN_DATA), change->data ? change->data : "",
                        change->data ? change->length : 0, SQLITE_STATIC);
    bool done = sqlite3_step(stmt) == SQLITE_DONE;
    sqlite3_reset(stmt);
    sqlite3_clear_bindings(stmt);
    if (!done || (change->reset && !add_reset(store, change->reset)) ||
        sqlite3_exec(store->db, "COMMIT", NULL, NULL, NULL) != SQLITE_OK)
        return db_error(store, "write", error);

    store->created_tables = false;
    return PAWL_OK;
}

/* SQLite uses POSIX locks, which another process cannot keep through a duplicated descriptor. */
static int sqlite_fd(struct guard_store *store) {
    (void)store;
    return -1;
}

static int collect_resets(struct guard_store *store, const char *resource,
                          pawl_guard_reset_entry **ret, size_t *ret_n) {
    sqlite3_stmt *stmt = get_statement(store, SELECT_RESETS, resource);
    int code = stmt ? SQLITE_OK : SQLITE_ERROR;
    while (stmt && (code = sqlite3_step(stmt)) == SQLITE_ROW) {
        pawl_guard_reset_entry *grown = realloc(*ret, (*ret_n + 1) * sizeof *grown);
        char *writer = strdup(column_text(stmt, RESET_WRITER));
        char *reason = strdup(column_text(stmt, RESET_REASON));
        if (grown) *ret = grown;
        if (!grown || !writer || !reason) {
            free(writer);
            free(reason);
            code = SQLITE_NOMEM;
            break;
        }
        grown[(*ret_n)++] = (pawl_guard_reset_entry){
            writer, reason, sqlite3_column_int64(stmt, RESET_FROM),
            sqlite3_column_int64(stmt, RESET_TO), sqlite3_column_int64(stmt, RESET_AT_US) / 1000};
    }

    if (stmt) sqlite3_reset(stmt);
    return code == SQLITE_DONE ? SQLITE_OK : code;
}

/* Must run in a transaction, so that the record and its resets are consistent. */
static int read_record(struct guard_store *store, const char *resource, pawl_guard_record **ret,
                       pawl_error *error) {
    sqlite3_stmt *stmt = get_statement(store, SELECT_DATA, resource);
    if (!stmt)
        return sqlite3_errcode(store->db) == SQLITE_ERROR ? PAWL_GNORECORD
                                                          : db_error(store, "read", error);

    struct guard_mark mark;
    pawl_guard_reset_entry *resets = NULL;
    size_t n = 0;
    int code = PAWL_OK;
    int status = sqlite3_step(stmt);
    if (status == SQLITE_DONE)
        code = PAWL_GNORECORD;
    else if (status != SQLITE_ROW || collect_resets(store, resource, &resets, &n) != SQLITE_OK)
        code = db_error(store, "read", error);
    else if (!read_mark(stmt, &mark))
        code = invalid_row_error(store, resource, error);
    else {
        const void *data = sqlite3_column_blob(stmt, COLUMN_DATA);
        pawl_guard_record *record = guard_record_new(
            resource, &mark, data, (size_t)sqlite3_column_bytes(stmt, COLUMN_DATA), resets, n);
        if (record)
            *ret = record;
        else
            code = error_set(error, PAWL_EINTERNAL, store->path, "out of memory");
    }

    sqlite3_reset(stmt);
    for (size_t i = 0; i < n; i++) {
        free((char *)resets[i].writer);
        free((char *)resets[i].reason);
    }

    free(resets);
    return code;
}

static int sqlite_read(struct guard_store *store, const struct guard_target *target,
                       pawl_guard_record **ret, pawl_error *error) {
    int code = open_database(store, false, target->deadline_ns, error);
    if (code) return code;
    if (sqlite3_exec(store->db, "BEGIN", NULL, NULL, NULL) != SQLITE_OK)
        return db_error(store, "read", error);
    code = read_record(store, target->resource, ret, error);
    sqlite_end(store);
    return code;
}

static int sqlite_install(struct guard_store *store, int rule, int64_t deadline_ns,
                          pawl_error *error) {
    struct guard_target target = {.deadline_ns = deadline_ns};
    int code = begin_write(store, &target, error);
    int installed = PAWL_RULE_DEFAULT;
    if (code) return code;

    code = read_default_rule(store, &installed, error);
    if (code == PAWL_OK && installed && installed != rule)
        code = error_set(error, PAWL_EINVALID, store->path, "%s was installed with rule %s, not %s",
                         store->path, guard_rule_name(installed), guard_rule_name(rule));
    if (code == PAWL_OK && !installed) {
        sqlite3_stmt *stmt = get_statement(store, SET_RULE, guard_rule_name(rule));
        int status = stmt ? sqlite3_step(stmt) : SQLITE_ERROR;
        if (stmt) sqlite3_reset(stmt);
        if (status != SQLITE_DONE ||
            sqlite3_exec(store->db, "COMMIT", NULL, NULL, NULL) != SQLITE_OK)
            code = db_error(store, "write", error);
        else
            store->created_tables = false;
    }

    sqlite_end(store);
    return code;
}

static const struct guard_store_ops guard_sqlite = {.scheme = "sqlite",
                                                    .open = sqlite_open,
                                                    .close = sqlite_close,
                                                    .begin = sqlite_begin,
                                                    .commit = sqlite_commit,
                                                    .end = sqlite_end,
                                                    .fd = sqlite_fd,
                                                    .read = sqlite_read,
                                                    .install = sqlite_install};

MODULE_DEFINE(sqlite, NULL, &guard_sqlite);
