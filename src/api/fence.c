/* Generates the statements and scripts of pawl_fence.h, and recognizes their errors.
 *
 * Client libraries disagree about placeholders, result rows and error classes. All of them can run
 * a complete statement and report the server's message, so a fence needs nothing else. Names are
 * written in hexadecimal, because no quoting is safe in every SQL mode, and because some libraries
 * look for placeholders inside string literals.
 *
 * On MySQL and SQLite the fence is one upsert. It copies the stored token to `previous`, so a CHECK
 * constraint can refuse a lower one. The upsert locks the row until the transaction ends. A new
 * holder therefore waits for an earlier holder's open transaction, and then reads its writes. */
#include "api/registry.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/token.h"
#include "base/utf8.h"
#include "guard/redis_fence.h"
#include "guard/sql_fence.h"
#include "pawl_fence.h"
#include <assert.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_STRINGS 6

enum dialect { DIALECT_POSTGRESQL, DIALECT_MYSQL, DIALECT_SQLITE };

/* --- results --- */

struct strings {
    char *items[MAX_STRINGS + 1];
    size_t n;
    bool failed;
};

__attribute__((format(printf, 2, 3))) static void add(struct strings *list, const char *format,
                                                      ...) {
    assert(list->n < MAX_STRINGS);
    va_list arguments;
    va_start(arguments, format);
    if (vasprintf(&list->items[list->n], format, arguments) >= 0)
        list->n++;
    else
        list->failed = true;
    va_end(arguments);
}

static int finish(struct strings *list, char ***ret, pawl_error *error) {
    *ret = list->failed ? NULL : calloc(list->n + 1, sizeof **ret);
    if (*ret) {
        memcpy(*ret, list->items, list->n * sizeof **ret);
        return PAWL_OK;
    }

    for (size_t i = 0; i < list->n; i++)
        free(list->items[i]);
    return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

PAWL_EXPORT void pawl_fence_free(char **strings) {
    for (char **item = strings; item && *item; item++)
        free(*item);
    free(strings);
}

/* --- arguments --- */

static int parse_dialect(const char *name, enum dialect *ret, pawl_error *error) {
    static const struct {
        const char *name;
        enum dialect dialect;
    } dialects[] = {
        {"postgresql", DIALECT_POSTGRESQL},
        {"mysql", DIALECT_MYSQL},
        {"mariadb", DIALECT_MYSQL},
        {"sqlite", DIALECT_SQLITE},
    };

    for (size_t i = 0; name && i < sizeof dialects / sizeof *dialects; i++) {
        if (strcmp(name, dialects[i].name)) continue;

        *ret = dialects[i].dialect;
        return PAWL_OK;
    }
    return error_set(error, PAWL_EINVALID, NULL,
                     "the SQL dialect must be postgresql, mysql, mariadb or sqlite");
}

static bool is_scheme(const char *text) {
    size_t length = strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789+-.");
    return length > 0 && length <= GUARD_SERVICE_MAX && !text[length];
}

static int read_grant(const pawl_grant *given, pawl_grant *ret, pawl_error *error) {
    *ret = (pawl_grant)PAWL_GRANT_INIT;
    int code = abi_struct_read(ret, given, "grant", error);
    if (code) return code;

    size_t length = ret->lock ? strlen(ret->lock) : 0;
    if (length == 0 || length > GUARD_NAME_MAX || !utf8_is_valid(ret->lock, length))
        return error_set(error, PAWL_EINVALID, NULL, "a lock name must be 1 to %d bytes of UTF-8",
                         GUARD_NAME_MAX);
    if (ret->service && !is_scheme(ret->service))
        return error_set(error, PAWL_EINVALID, NULL,
                         "the service must be a URL scheme in lower case, such as redis");
    if (ret->token == 0)
        return error_set(error, PAWL_GNOTOKEN, NULL,
                         "cannot fence with token 0; use a lock that has a fencing token");
    if (ret->token < 0 || (uint64_t)ret->token > TOKEN_MAX)
        return error_set(error, PAWL_GBADTOKEN, NULL,
                         "bad token %" PRId64 ": a token is between 1 and 2^53-1", ret->token);
    return PAWL_OK;
}

static bool is_local(const pawl_grant *grant) {
    return grant->service && guard_is_local_service(grant->service);
}

static bool is_from_server(const pawl_grant *grant) {
    return grant->service && !is_local(grant);
}

/* --- SQL --- */

static void add_postgresql(struct strings *list, const pawl_grant *grant, const char *hex_name,
                           bool in_transaction) {
    char service[GUARD_SERVICE_MAX + sizeof "''"] = "NULL";
    if (grant->service) snprintf(service, sizeof service, "'%s'", grant->service);

        /* The casts are for libraries that cannot read a column of type void. */
#define NAME "pg_catalog.convert_from(pg_catalog.decode('%s', 'hex'), 'UTF8')"
    add(list, "SELECT CAST(pawl.%s(" NAME ", %" PRId64 ", %s) AS pg_catalog.text)",
        in_transaction ? "fence" : "seal", hex_name, grant->token, service);
    if (in_transaction)
        add(list, "SELECT CAST(pawl.require_fence(" NAME ") AS pg_catalog.text)", hex_name);
#undef NAME
}

static void add_upsert(struct strings *list, enum dialect dialect, const pawl_grant *grant,
                       const char *hex_name) {
    int64_t token = grant->token;
    int local = is_local(grant);
    int server = is_from_server(grant);

    if (dialect == DIALECT_MYSQL)
        add(list, MYSQL_FENCE_UPSERT, hex_name, token, local, server, token, local, server);
    else
        add(list,
            SQL_FENCE_INSERT "VALUES (CAST(X'%s' AS TEXT), %" PRId64 ", %d, %d) "
                             "ON CONFLICT (name) DO UPDATE SET " SQL_FENCE_ASSIGNMENTS,
            hex_name, token, local, server, token, local, server);
}

/* In REPEATABLE READ, MySQL's default, a transaction's first read fixes its snapshot. If that read
 * came before the fence, later reads can miss the previous holder's writes. So a second row counts
 * the transactions that have passed the fence. The SELECT reads the count from the snapshot. The
 * UPDATE sees the latest count, and fails if the two differ.
 *
 * The count cannot be in the fence's row. A transaction sees the latest version of a row that it
 * has changed, so its own seal would hide the old snapshot. */
static void add_mysql_transaction(struct strings *list, const pawl_grant *grant,
                                  const char *hex_name) {
    /* In autocommit mode the savepoint ends with its statement, so its release fails. */
    add(list, "SAVEPOINT pawl_transaction");
    add(list, "RELEASE SAVEPOINT pawl_transaction");
    add_upsert(list, DIALECT_MYSQL, grant, hex_name);

    /* In SERIALIZABLE, reading a missing row would lock a gap and block other new names. */
    add(list,
        "INSERT INTO pawl_fence_uses (name) VALUES (X'%s') ON DUPLICATE KEY UPDATE uses = uses",
        hex_name);
    add(list, "SELECT MAX(uses) INTO @pawl_uses FROM pawl_fence_uses WHERE name = X'%s'", hex_name);
    add(list,
        MYSQL_CHECKED "UPDATE pawl_fence_uses SET uses = IF(uses = @pawl_uses, uses + 1, -1) "
                      "WHERE name = X'%s'",
        hex_name);
}

static int generate_sql(const char *dialect_name, const pawl_grant *given, bool in_transaction,
                        char ***ret, pawl_error *error) {
    enum dialect dialect = DIALECT_POSTGRESQL;
    pawl_grant grant;
    int code = parse_dialect(dialect_name, &dialect, error);
    if (!code) code = read_grant(given, &grant, error);
    if (code) return code;

    char hex_name[2 * GUARD_NAME_MAX + 1];
    for (size_t i = 0; grant.lock[i]; i++)
        snprintf(hex_name + 2 * i, 3, "%02x", (unsigned char)grant.lock[i]);

    struct strings list = {0};
    if (dialect == DIALECT_POSTGRESQL)
        add_postgresql(&list, &grant, hex_name, in_transaction);
    else if (dialect == DIALECT_MYSQL && in_transaction)
        add_mysql_transaction(&list, &grant, hex_name);
    else
        add_upsert(&list, dialect, &grant, hex_name);
    return finish(&list, ret, error);
}

PAWL_EXPORT int pawl_fence_sql(const char *dialect, const pawl_grant *grant, char ***ret,
                               pawl_error *error) {
    return generate_sql(dialect, grant, true, ret, error);
}

PAWL_EXPORT int pawl_seal_sql(const char *dialect, const pawl_grant *grant, char ***ret,
                              pawl_error *error) {
    return generate_sql(dialect, grant, false, ret, error);
}

PAWL_EXPORT int pawl_install_sql(const char *dialect_name, char ***ret, pawl_error *error) {
    enum dialect dialect = DIALECT_POSTGRESQL;
    int code = parse_dialect(dialect_name, &dialect, error);
    if (code) return code;

    struct strings list = {0};
    if (dialect == DIALECT_POSTGRESQL) {
        const struct backend_ops *backend;
        code = registry_find_backend("postgresql", &backend, error);
        if (code) return code;

        add(&list, "%s", backend->admin->init_script);
    } else if (dialect == DIALECT_MYSQL) {
#define ADD(sql) add(&list, sql);
        MYSQL_FENCE(ADD)
#undef ADD
    } else {
        /* SQLite would store a value of any type, and it sorts all text above all numbers. */
        add(&list,
            SQL_FENCE_TABLE(
                "name TEXT PRIMARY KEY CHECK (typeof(name) = 'text'),\n"
                "  token BIGINT CONSTRAINT pawl_bad_token CHECK (typeof(token) = 'integer')"));
    }
    return finish(&list, ret, error);
}

/* --- Redis --- */

/* The prelude is a single line, so that errors in the caller's script keep their line numbers. It
 * stores the token as text, because Lua formats a number with only 14 digits. */
static const char lua_prelude[] =
    "do "
    "local key = table.remove(KEYS) "
    "local token, origin = string.match(table.remove(ARGV), '^(%d+) (%a+)$') "
    "local fence = redis.call('HMGET', key, 'token', 'saw_server') "
    "local function refuse(kind, reason) return redis.error_reply("
    "'ERR pawl: ' .. kind .. ' token ' .. token .. ': ' .. reason .. ' has raised ' .. key) end "
    "if origin == 'local' and fence[2] then return refuse('local', 'the lock of a server') end "
    "if tonumber(token) < tonumber(fence[1] or 0) then "
    "return refuse('stale', 'a later holder, with token ' .. fence[1] .. ',') end "
    "redis.call('HSET', key, 'token', token) "
    "if origin == 'server' then redis.call('HSET', key, 'saw_server', 1) end "
    "end ";

PAWL_EXPORT int pawl_fence_lua(const char *script, const pawl_grant *given, char ***ret,
                               pawl_error *error) {
    pawl_grant grant;
    int code = read_grant(given, &grant, error);
    if (code) return code;
    if (!script) return error_set(error, PAWL_EINVALID, NULL, "the script is NULL");

    /* A shebang line declares the script's flags, and must stay first. */
    struct strings list = {0};
    int shebang_length = strncmp(script, "#!", 2) ? 0 : (int)strcspn(script, "\n");
    add(&list, "%.*s%s%s%s", shebang_length, script, shebang_length ? "\n" : "", lua_prelude,
        script + shebang_length + (shebang_length && script[shebang_length]));

    char key[REDIS_FENCE_KEY_SIZE];
    redis_fence_key(grant.lock, key);
    add(&list, "%s", key);
    add(&list, "%" PRId64 " %s", grant.token, redis_fence_origin(grant.service));
    return finish(&list, ret, error);
}

/* --- errors --- */

#define NO_TRANSACTION                                                                             \
    "no transaction is open, so the fence would protect nothing; begin one, and pass its "         \
    "connection instead of a pool"
#define NOT_INSTALLED "the database has no pawl fence; call pawl's install function once"
#define OTHER_SLOT                                                                                 \
    "the script's keys and the lock's name are in different hash slots; give them the same hash "  \
    "tag, such as {7}"

/* No pattern occurs in a statement of pawl_fence_sql, because some libraries quote the failed
 * statement in every error. Without a `message`, the server's own message is complete. */
static const struct refusal {
    const char *pattern;
    int code;
    const char *message;
} refusals[] = {
    {"pawl: stale token ", PAWL_GSTALE, NULL},
    {"pawl: local token ", PAWL_GWRONGLOCK, NULL},
    {"pawl: bad token ", PAWL_GBADTOKEN, NULL},
    {"pawl: unfenced write ", PAWL_GNOTOKEN, NULL},
    {"pawl: no transaction ", PAWL_EINVALID, NULL},
    {"pawl: unsealed token ", PAWL_EINVALID, NULL},
    {"pawl: fence denied ", PAWL_EDENIED, NULL},
    {"pawl_stale_token", PAWL_GSTALE,
     "stale token: a later holder of the lock has raised the fence; roll back"},
    {"pawl_local_token", PAWL_GWRONGLOCK,
     "local token: the lock of a server has raised the fence, but this lock is local; roll back, "
     "and check the lock's URL"},
    {"pawl_old_snapshot", PAWL_EINVALID,
     "the transaction has read before this fence, so it cannot see a later write under the lock; "
     "roll back, and acquire and fence all locks before the first read, or use READ COMMITTED"},
    {"pawl_bad_token", PAWL_GBADTOKEN, "bad token: a token must be an integer"},
    {"pawl_transaction does not exist", PAWL_EINVALID, NO_TRANSACTION},
    {"schema \"pawl\" does not exist", PAWL_EUNSAFE, NOT_INSTALLED},
    {"pawl_fence' doesn't exist", PAWL_EUNSAFE, NOT_INSTALLED},
    {"pawl_fence_uses' doesn't exist", PAWL_EUNSAFE, NOT_INSTALLED},
    {"no such table: pawl_fence", PAWL_EUNSAFE, NOT_INSTALLED},
    {"hash to the same slot", PAWL_EINVALID, OTHER_SLOT},
    {"map to the same key slot", PAWL_EINVALID, OTHER_SLOT},
};

PAWL_EXPORT int pawl_fence_classify(const char *text, pawl_error *error) {
    for (size_t i = 0; text && i < sizeof refusals / sizeof *refusals; i++) {
        const struct refusal *refusal = &refusals[i];
        const char *found = strstr(text, refusal->pattern);
        if (!found) continue;
        if (refusal->message) return error_set(error, refusal->code, NULL, "%s", refusal->message);

        found += strlen("pawl: ");
        return error_set(error, refusal->code, NULL, "%.*s", (int)strcspn(found, "\n"), found);
    }
    return PAWL_OK;
}
