/* guard.c: guard in a SQLite file, as a module. A step is one IMMEDIATE transaction.
 *
 * The tables (`schema` below) may be read by the application's own SQL in the same file.
 * The journal mode of the file is left as it is. synchronous=EXTRA, not FULL: in the default
 * journal mode FULL returns before the removal of the journal is durable, and a power cut would
 * roll back a write that was already accepted. */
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

static const char schema[] =
    "CREATE TABLE IF NOT EXISTS pawl_guard (resource TEXT PRIMARY KEY, lock TEXT NOT NULL, token "
    "INTEGER NOT NULL,"
    " seq INTEGER NOT NULL, rule TEXT NOT NULL, used INTEGER NOT NULL, written INTEGER NOT NULL, "
    "writer TEXT NOT NULL,"
    " at_us INTEGER NOT NULL, data BLOB NOT NULL, service TEXT NOT NULL DEFAULT '');"
    "CREATE TABLE IF NOT EXISTS pawl_guard_reset (resource TEXT NOT NULL, at_us INTEGER NOT NULL, "
    "from_token INTEGER "
    "NOT NULL,"
    " to_token INTEGER NOT NULL, writer TEXT NOT NULL, why TEXT NOT NULL);"
    "CREATE TABLE IF NOT EXISTS pawl_guard_set (one INTEGER PRIMARY KEY CHECK (one = 1), rule TEXT "
    "NOT NULL);";

enum {
    SELECT_MARK,
    SELECT_SET,
    WRITE,
    SEAL,
    ADD_RESET,
    SET_RULE,
    SELECT_DATA,
    SELECT_RESETS,
    N_STATEMENTS
};
#define MARK_COLUMNS "lock, token, seq, rule, used, written, writer, at_us, service"
#define REPLACE_MARK                                                                               \
    " ON CONFLICT (resource) DO UPDATE SET lock = excluded.lock, token = excluded.token, seq = "   \
    "excluded.seq,"                                                                                \
    " rule = excluded.rule, used = excluded.used, written = excluded.written, writer = "           \
    "excluded.writer,"                                                                             \
    " at_us = excluded.at_us, service = excluded.service"
static const char *const texts[N_STATEMENTS] = {
    [SELECT_MARK] = "SELECT " MARK_COLUMNS " FROM pawl_guard WHERE resource = ?1",
    [SELECT_SET] = "SELECT rule FROM pawl_guard_set",
    [WRITE] = "INSERT INTO pawl_guard (resource, " MARK_COLUMNS
              ", data) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11)" REPLACE_MARK
              ", data = excluded.data",
    [SEAL] = "INSERT INTO pawl_guard (resource, " MARK_COLUMNS
             ", data) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11)" REPLACE_MARK,
    [ADD_RESET] = "INSERT INTO pawl_guard_reset VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
    [SET_RULE] = "INSERT INTO pawl_guard_set VALUES (1, ?1)",
    [SELECT_DATA] = "SELECT " MARK_COLUMNS ", data FROM pawl_guard WHERE resource = ?1",
    [SELECT_RESETS] = "SELECT at_us, from_token, to_token, writer, why FROM pawl_guard_reset WHERE "
                      "resource = ?1 ORDER BY rowid"};

struct guard_store {
    char *path;
    sqlite3 *db; /* NULL: not opened yet */
    sqlite3_stmt *statements[N_STATEMENTS];
    bool made; /* the tables were made in the transaction that is open */
    char resource[GUARD_NAME_MAX + 1];
};

static int sqlite_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    if (url->authority || !*url->path)
        return error_set(error, PAWL_EINVALID, NULL, "url %s: write sqlite:FILE", url->redacted);
    struct guard_store *store = calloc(1, sizeof *store);
    if (!store || !(store->path = strdup(url->path))) {
        free(store);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }
    *ret = store;
    return PAWL_OK;
}

static void forget_statements(struct guard_store *store) {
    for (int i = 0; i < N_STATEMENTS; i++) {
        sqlite3_finalize(store->statements[i]);
        store->statements[i] = NULL;
    }
}

static void disconnect(struct guard_store *store) {
    forget_statements(store);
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
                     "another writer kept %s locked all the time", store->path);
}

static int db_error(struct guard_store *store, const char *what, pawl_error *error) {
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
    return error_set(error, code, store->path, "cannot %s %s: %s", what, store->path,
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

/* With make, an absent file is created; without, PAWL_GNORECORD. Busy waits end at deadline_ns. */
static int connect_to(struct guard_store *store, bool make, int64_t deadline_ns,
                      pawl_error *error) {
    int wait_ms = busy_timeout_ms(deadline_ns);
    if (store->db) {
        sqlite3_busy_timeout(store->db, wait_ms);
        const char *path = sqlite3_db_filename(store->db, "main");
        return path && *path ? check_files(path, false, error) : PAWL_OK;
    }
    if (!make && access(store->path, F_OK) < 0 && errno == ENOENT) return PAWL_GNORECORD;
    int code = check_files(store->path, make, error);
    if (code) return code;
    int flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_NOMUTEX | (make ? SQLITE_OPEN_CREATE : 0);
    if (sqlite3_open_v2(store->path, &store->db, flags, NULL) != SQLITE_OK ||
        sqlite3_busy_timeout(store->db, wait_ms) !=
            SQLITE_OK || /* the next one reads the file already */
        sqlite3_exec(store->db, "PRAGMA synchronous = EXTRA", NULL, NULL, NULL) != SQLITE_OK) {
        code = db_error(store, "open", error);
        disconnect(store);
        return code;
    }
    return PAWL_OK;
}

/* The statement, reset and with `resource` as ?1 (NULL: none); NULL: it cannot be prepared. */
static sqlite3_stmt *statement(struct guard_store *store, int which, const char *resource) {
    sqlite3_stmt **s = &store->statements[which];
    if (!*s && sqlite3_prepare_v3(store->db, texts[which], -1, SQLITE_PREPARE_PERSISTENT, s,
                                  NULL) != SQLITE_OK)
        return NULL;
    sqlite3_reset(*s);
    if (resource) sqlite3_bind_text(*s, 1, resource, -1, SQLITE_TRANSIENT);
    return *s;
}

static const char *column_text(sqlite3_stmt *s, int column) {
    const char *text = (const char *)sqlite3_column_text(s, column);
    return text ? text : "";
}

static bool mark_of(sqlite3_stmt *s, struct guard_mark *ret) {
    struct guard_mark mark = {.rule = guard_rule_by_name(column_text(s, 3)),
                              .used = sqlite3_column_int(s, 4),
                              .written = sqlite3_column_int(s, 5),
                              .token = (uint64_t)sqlite3_column_int64(s, 1),
                              .seq = (uint64_t)sqlite3_column_int64(s, 2),
                              .at_us = sqlite3_column_int64(s, 7)};
    snprintf(mark.lock, sizeof mark.lock, "%s", column_text(s, 0));
    snprintf(mark.writer, sizeof mark.writer, "%s", column_text(s, 6));
    snprintf(mark.service, sizeof mark.service, "%s", column_text(s, 8));
    *ret = mark;
    return mark.rule && *mark.lock && sqlite3_column_type(s, 1) == SQLITE_INTEGER && mark.token > 0;
}

static int bad_row(const struct guard_store *store, const char *resource, pawl_error *error) {
    return error_set(
        error, PAWL_EUNSAFE, store->path,
        "the row of '%s' in %s is not a record of this guard; it is left alone: look at it",
        resource, store->path);
}

static int select_set(struct guard_store *store, int *ret_rule, pawl_error *error) {
    sqlite3_stmt *s = statement(store, SELECT_SET, NULL);
    int code = s ? sqlite3_step(s) : SQLITE_ERROR;
    if (code != SQLITE_ROW && code != SQLITE_DONE) return db_error(store, "read", error);
    *ret_rule = code == SQLITE_ROW ? guard_rule_by_name(column_text(s, 0)) : PAWL_RULE_DEFAULT;
    sqlite3_reset(s);
    return PAWL_OK;
}

/* --- the contract --- */

static void sqlite_end(struct guard_store *store) {
    if (!store->db || sqlite3_get_autocommit(store->db)) return;
    sqlite3_exec(store->db, "ROLLBACK", NULL, NULL, NULL);
    if (store->made) forget_statements(store); /* their tables went with the transaction */
    store->made = false;
}

/* Opens FILE-queue, which carries the wait queue, or returns -1. The database itself cannot be
 * used, because closing a descriptor of it would drop SQLite's locks. Whoever can open the queue
 * can delay writers, so only those who can write to the database get access. */
static int open_queue(const struct guard_store *store, bool create) {
    char path[PATH_MAX + sizeof "-queue"];
    struct stat database, queue;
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
    int code = connect_to(store, true, clock_now_ns(), &failure);
    if (!code && sqlite3_exec(store->db, "BEGIN IMMEDIATE", NULL, NULL, NULL) != SQLITE_OK)
        code = db_error(store, "lock", &failure);

    if (code && code != PAWL_ETIMEOUT) error_copy(error, &failure);
    return code;
}

/* SQLite's own busy handler polls without a queue, so a busy writer could starve a seal. */
static int begin_in_order(struct guard_store *store, const struct guard_target *step,
                          pawl_error *error) {
    struct waiter waiter = wait_queue_arrive(step);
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
static int start(struct guard_store *store, const struct guard_target *step, pawl_error *error) {
    int code = begin_in_order(store, step, error);
    if (code) return code;

    /* COMMIT waits for readers */
    sqlite3_busy_timeout(store->db, busy_timeout_ms(step->deadline_ns));
    if (statement(store, SELECT_MARK, NULL)) return PAWL_OK;
    store->made = true;
    if (sqlite3_exec(store->db, schema, NULL, NULL, NULL) != SQLITE_OK) {
        code = db_error(store, "make the guard's tables in", error);
        sqlite_end(store);
    }
    return code;
}

static int sqlite_begin(struct guard_store *store, const struct guard_target *step,
                        struct guard_state *ret, pawl_error *error) {
    int code = start(store, step, error);
    if (code) return code;
    struct guard_state found = {.now_us = clock_wall_us()};
    snprintf(store->resource, sizeof store->resource, "%s", step->resource);
    sqlite3_stmt *s = statement(store, SELECT_MARK, step->resource);
    int got = s ? sqlite3_step(s) : SQLITE_ERROR;
    if (got == SQLITE_ROW)
        code = mark_of(s, &found.mark) ? PAWL_OK : bad_row(store, step->resource, error);
    else if (got == SQLITE_DONE)
        code = select_set(store, &found.default_rule, error);
    else
        code = db_error(store, "read", error);
    if (s) sqlite3_reset(s);
    if (code)
        sqlite_end(store);
    else
        *ret = found;
    return code;
}

static bool add_reset(struct guard_store *store, const pawl_guard_reset_entry *entry) {
    sqlite3_stmt *s = statement(store, ADD_RESET, store->resource);
    if (!s) return false;
    sqlite3_bind_int64(s, 2, entry->at_ms * 1000);
    sqlite3_bind_int64(s, 3, entry->from);
    sqlite3_bind_int64(s, 4, entry->to);
    sqlite3_bind_text(s, 5, entry->writer, -1, SQLITE_STATIC);
    sqlite3_bind_text(s, 6, entry->reason, -1, SQLITE_STATIC);
    bool done = sqlite3_step(s) == SQLITE_DONE;
    sqlite3_reset(s);
    sqlite3_clear_bindings(s);
    return done;
}

static int sqlite_commit(struct guard_store *store, const struct guard_change *change,
                         pawl_error *error) {
    const struct guard_mark *mark = change->mark;
    sqlite3_stmt *s = statement(store, change->data ? WRITE : SEAL, store->resource);
    if (!s) return db_error(store, "write", error);
    sqlite3_bind_text(s, 2, mark->lock, -1, SQLITE_STATIC);
    sqlite3_bind_int64(s, 3, (int64_t)mark->token);
    sqlite3_bind_int64(s, 4, (int64_t)mark->seq);
    sqlite3_bind_text(s, 5, guard_rule_name(mark->rule), -1, SQLITE_STATIC);
    sqlite3_bind_int(s, 6, mark->used);
    sqlite3_bind_int(s, 7, mark->written);
    sqlite3_bind_text(s, 8, mark->writer, -1, SQLITE_STATIC);
    sqlite3_bind_int64(s, 9, mark->at_us);
    sqlite3_bind_text(s, 10, mark->service, -1, SQLITE_STATIC);
    sqlite3_bind_blob64(s, 11, change->data ? change->data : "", change->data ? change->length : 0,
                        SQLITE_STATIC);
    bool done = sqlite3_step(s) == SQLITE_DONE;
    sqlite3_reset(s);
    sqlite3_clear_bindings(s);
    if (!done || (change->reset && !add_reset(store, change->reset)) ||
        sqlite3_exec(store->db, "COMMIT", NULL, NULL, NULL) != SQLITE_OK)
        return db_error(store, "write", error);
    store->made = false;
    return PAWL_OK;
}

/* A POSIX lock dies with its process whatever its descriptors' duplicates. */
static int sqlite_fd(struct guard_store *store) {
    (void)store;
    return -1;
}

static int collect_resets(struct guard_store *store, const char *resource,
                          pawl_guard_reset_entry **ret, size_t *ret_n) {
    sqlite3_stmt *s = statement(store, SELECT_RESETS, resource);
    int code = s ? SQLITE_OK : SQLITE_ERROR;
    while (s && (code = sqlite3_step(s)) == SQLITE_ROW) {
        pawl_guard_reset_entry *more = realloc(*ret, (*ret_n + 1) * sizeof *more);
        char *by = strdup(column_text(s, 3)), *why = strdup(column_text(s, 4));
        if (more) *ret = more;
        if (!more || !by || !why) {
            free(by);
            free(why);
            code = SQLITE_NOMEM;
            break;
        }
        more[(*ret_n)++] =
            (pawl_guard_reset_entry){by, why, sqlite3_column_int64(s, 1),
                                     sqlite3_column_int64(s, 2), sqlite3_column_int64(s, 0) / 1000};
    }
    if (s) sqlite3_reset(s);
    return code == SQLITE_DONE ? SQLITE_OK : code;
}

/* Inside a read transaction, so that record and resets belong together. */
static int read_record(struct guard_store *store, const char *resource, pawl_guard_record **ret,
                       pawl_error *error) {
    sqlite3_stmt *s = statement(store, SELECT_DATA, resource);
    if (!s)
        return sqlite3_errcode(store->db) == SQLITE_ERROR ? PAWL_GNORECORD
                                                          : db_error(store, "read", error);
    struct guard_mark mark;
    pawl_guard_reset_entry *resets = NULL;
    size_t n = 0;
    int code = PAWL_OK, got = sqlite3_step(s);
    if (got == SQLITE_DONE)
        code = PAWL_GNORECORD;
    else if (got != SQLITE_ROW || collect_resets(store, resource, &resets, &n) != SQLITE_OK)
        code = db_error(store, "read", error);
    else if (!mark_of(s, &mark))
        code = bad_row(store, resource, error);
    else {
        const void *data = sqlite3_column_blob(s, 9);
        pawl_guard_record *record =
            guard_record_new(resource, &mark, data, (size_t)sqlite3_column_bytes(s, 9), resets, n);
        if (record)
            *ret = record;
        else
            code = error_set(error, PAWL_EINTERNAL, store->path, "out of memory");
    }
    sqlite3_reset(s);
    for (size_t i = 0; i < n; i++) {
        free((char *)resets[i].writer);
        free((char *)resets[i].reason);
    }
    free(resets);
    return code;
}

static int sqlite_read(struct guard_store *store, const struct guard_target *step,
                       pawl_guard_record **ret, pawl_error *error) {
    int code = connect_to(store, false, step->deadline_ns, error);
    if (code) return code;
    if (sqlite3_exec(store->db, "BEGIN", NULL, NULL, NULL) != SQLITE_OK)
        return db_error(store, "read", error);
    code = read_record(store, step->resource, ret, error);
    sqlite_end(store);
    return code;
}

static int sqlite_install(struct guard_store *store, int rule, int64_t deadline_ns,
                          pawl_error *error) {
    struct guard_target step = {.deadline_ns = deadline_ns};
    int code = start(store, &step, error), there = PAWL_RULE_DEFAULT;
    if (code) return code;
    if ((code = select_set(store, &there, error)) == PAWL_OK && there && there != rule)
        code = error_set(error, PAWL_EINVALID, store->path, "%s was installed with rule %s, not %s",
                         store->path, guard_rule_name(there), guard_rule_name(rule));
    if (code == PAWL_OK && !there) {
        sqlite3_stmt *s = statement(store, SET_RULE, guard_rule_name(rule));
        int done = s ? sqlite3_step(s) : SQLITE_ERROR;
        if (s) sqlite3_reset(s);
        if (done != SQLITE_DONE || sqlite3_exec(store->db, "COMMIT", NULL, NULL, NULL) != SQLITE_OK)
            code = db_error(store, "write", error);
        else
            store->made = false;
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

__attribute__((visibility("default"))) extern const struct guard_store_ops *const pawl_guard_store;
const struct guard_store_ops *const pawl_guard_store = &guard_sqlite;
__attribute__((visibility("default"))) extern const int pawl_backend_abi;
const int pawl_backend_abi = MODULE_ABI;
