/* The guarantees, costs and required permissions of each backend, as `pawl doctor` prints them. The
 * guarantees summarize docs/guarantees.md. */
#include "base/url.h"
#include "cli/cmd/doctor.h"
#include "os/clock.h"
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

/* --- Guarantees --- */

enum guarantee {
    NO_FAILURE,
    PAUSED,
    FAILOVER,
    CLOCKS,
    TOKEN_RISES,
    TOKEN_SURVIVES,
    RESTART,
    FREED,
    ORDER,
    N_GUARANTEES
};

/* Scripts match these names in the JSON output. */
static const char *const guarantee_names[N_GUARANTEES] = {
    [NO_FAILURE] = "one holder, nothing failing",
    [PAUSED] = "one holder, holder paused or partitioned",
    [FAILOVER] = "one holder, service failover",
    [CLOCKS] = "one holder, clocks jump",
    [TOKEN_RISES] = "token rises, nothing failing",
    [TOKEN_SURVIVES] = "token rises over restart, failover, lost data",
    [RESTART] = "one holder, service restarts",
    [FREED] = "freed after the holder dies",
    [ORDER] = "order of waiters",
};

/* For each guarantee, the first matching row applies. */
static const struct row {
    const char *backend;
    enum guarantee guarantee;
    const char *finding_id; /* if set, the row matches only when this check found a problem */
    const char *status;
    const char *text;
} rows[] = {
    {"file", NO_FAILURE, NULL, "yes", "unless the lock file is removed or replaced"},
    {"file", PAUSED, NULL, "yes", "the kernel keeps the lock until the holder exits"},
    {"file", FAILOVER, NULL, "-", "does not apply"},
    {"file", CLOCKS, NULL, "yes", "file locks do not depend on clocks"},
    {"file", TOKEN_RISES, NULL, "yes", ""},
    {"file", TOKEN_SURVIVES, "F01", "if",
     "the clock never goes back, because this file system is not persistent (F01)"},
    {"file", TOKEN_SURVIVES, NULL, "yes",
     "unless the counter is lost and the clock also goes back"},
    {"file", FREED, NULL, "yes", "when its process tree has exited"},
    {"file", ORDER, NULL, "yes", "first come, first served"},
    {"redis", NO_FAILURE, "R03", "no", "Redis may evict locks when its memory is full (R03)"},
    {"redis", NO_FAILURE, NULL, "yes", ""},
    {"redis", PAUSED, NULL, "no",
     "the lease expires and another client acquires the lock; use a guard"},
    {"redis", FAILOVER, "R02", "no",
     "this URL does not follow a failover to the replicas (R02); use a guard and redis+sentinel:"},
    {"redis", FAILOVER, NULL, "no", "a promoted replica may not have the lock; use a guard"},
    {"redis", RESTART, "R05", "no", "a restart loses all locks (R05); use a guard"},
    {"redis", RESTART, "R10", "no", "a restart can lose recent grants (R10); use a guard"},
    {"redis", RESTART, NULL, "yes",
     "if appendfsync is always and a restart takes less than the TTL"},
    {"redis", CLOCKS, NULL, "no", "leases expire by the server's clock; use a guard"},
    {"redis", TOKEN_RISES, NULL, "yes", ""},
    {"redis", TOKEN_SURVIVES, "R16", "if",
     "the new server's clock is behind by less than the outage lasted (clock rule, R16)"},
    {"redis", TOKEN_SURVIVES, "C02", "if", "the clocks are corrected (C02)"},
    {"redis", TOKEN_SURVIVES, NULL, "yes",
     "if the clock error is less than the time since the last such event"},
    {"redis", FREED, NULL, "yes", "after the TTL"},
    {"redis", ORDER, NULL, "yes", "first come, first served"},
    {"redlock", NO_FAILURE, "L03", "no",
     "an instance may evict locks when its memory is full (L03)"},
    {"redlock", NO_FAILURE, NULL, "yes", ""},
    {"redlock", PAUSED, NULL, "no",
     "the lease expires and another client acquires the lock; use a guard"},
    {"redlock", FAILOVER, "L05", "no",
     "an instance loses its grants when it restarts (L05); use a guard"},
    {"redlock", FAILOVER, NULL, "yes", "while a majority keeps its data"},
    {"redlock", CLOCKS, NULL, "no", "leases expire by the clocks of the instances; use a guard"},
    {"redlock", TOKEN_RISES, NULL, "yes", ""},
    {"redlock", TOKEN_SURVIVES, "L05", "no",
     "a restarted instance is trusted, but may have lost its latest tokens (L05)"},
    {"redlock", TOKEN_SURVIVES, NULL, "yes",
     "regardless of clocks, while a majority keeps its counters"},
    {"redlock", FREED, NULL, "yes", "after the TTL"},
    {"redlock", ORDER, NULL, "-", "not guaranteed"},
    {"postgresql", NO_FAILURE, NULL, "yes", ""},
    {"postgresql", PAUSED, "P15", "no",
     "the server frees the lock after the TTL (P15); use a guard"},
    {"postgresql", PAUSED, NULL, "yes",
     "only while its session lasts; use a guard in case the session ends"},
    {"postgresql", FAILOVER, "P02", "no",
     "a promoted standby starts without locks (P02); use a guard"},
    {"postgresql", FAILOVER, NULL, "no", "a replacement server starts without locks; use a guard"},
    {"postgresql", CLOCKS, "P15", "no", "a forward jump on the server can end a lock early (P15)"},
    {"postgresql", CLOCKS, NULL, "yes", "advisory locks do not depend on clocks"},
    {"postgresql", TOKEN_RISES, "P11", "no", "each session caches a range of tokens (P11)"},
    {"postgresql", TOKEN_RISES, NULL, "yes", ""},
    {"postgresql", TOKEN_SURVIVES, "P05", "no",
     "a crash may lose committed data, including tokens (P05)"},
    {"postgresql", TOKEN_SURVIVES, "C02", "if", "the clocks are corrected (C02)"},
    {"postgresql", TOKEN_SURVIVES, NULL, "yes",
     "if the clock error is less than the time since the last such event"},
    {"postgresql", FREED, "P15", "yes", "when its connection closes, or after the TTL"},
    {"postgresql", FREED, NULL, "yes",
     "when its connection closes, or within the TTL plus 2 s if its host disappears; behind a TCP "
     "proxy or session pooler, only when that closes its connection"},
    {"postgresql", ORDER, "P15", "-", "not guaranteed, because waiters poll (P15)"},
    {"postgresql", ORDER, NULL, "yes",
     "first come, first served within each wait interval of 1 to 5 s"},
    {"etcd", NO_FAILURE, "E13", "no", "the URL names two clusters (E13)"},
    {"etcd", NO_FAILURE, "E14", "no",
     "leases cannot be renewed, so locks are lost after the TTL (E14)"},
    {"etcd", NO_FAILURE, NULL, "yes", ""},
    {"etcd", PAUSED, NULL, "no",
     "the lease expires and another client acquires the lock; use a guard"},
    {"etcd", FAILOVER, "E02", "no", "the cluster cannot renew leases if one member fails (E02)"},
    {"etcd", FAILOVER, "E03", "no", "a member is already down (E03)"},
    {"etcd", FAILOVER, "E01", "if",
     "no paused leader resumes, because it may revoke valid leases (E01)"},
    {"etcd", FAILOVER, NULL, "yes",
     "while a majority of its members is running, unless a paused leader resumes"},
    {"etcd", CLOCKS, NULL, "-", "leases do not use the wall clock (not tested)"},
    {"etcd", TOKEN_RISES, NULL, "yes", ""},
    {"etcd", TOKEN_SURVIVES, "E08", "no",
     "with token=revision, restoring a snapshot lowers the tokens (E08)"},
    {"etcd", TOKEN_SURVIVES, "C02", "if", "the clocks are corrected (C02)"},
    {"etcd", TOKEN_SURVIVES, NULL, "yes",
     "if the restore took longer than both one second and the clock error"},
    {"etcd", FREED, "E15", "no", "the cluster does not revoke expired leases in time (E15)"},
    {"etcd", FREED, "E06", "yes",
     "after the TTL or the cluster's minimum TTL (E06); a leader change may add another TTL"},
    {"etcd", FREED, NULL, "yes", "after the TTL; a leader change may add another TTL"},
    {"etcd", ORDER, NULL, "yes", "first come, first served"},
    {"mem", NO_FAILURE, NULL, "yes", "within this process only (for tests and demos)"},
};

static bool has_level(const struct findings *findings, const char *id, int level) {
    for (int i = 0; i < findings->count; i++)
        if (strcmp(findings->items[i].id, id) == 0 && findings->items[i].level == level)
            return true;
    return false;
}

/* The clock rule limits a guarantee even if the URL accepts it, so that its check passes. */
static bool uses_clock_rule(const struct findings *findings) {
    for (int i = 0; i < findings->count; i++)
        if (strcmp(findings->items[i].subject, "clock rule") == 0) return true;
    return false;
}

static bool has_problem(const struct findings *findings, const char *id) {
    if (strcmp(id, "R16") == 0) return uses_clock_rule(findings);
    return has_level(findings, id, PAWL_CHECK_WARNING) ||
           has_level(findings, id, PAWL_CHECK_UNSAFE);
}

static void print_guarantee(const struct row *row, bool json) {
    if (!json) {
        char prefix[64];
        snprintf(prefix, sizeof prefix, "%-46s  %-3s%s", guarantee_names[row->guarantee],
                 strcmp(row->status, "no") == 0 ? "NO" : row->status, *row->text ? "  " : "");
        print_wrapped(prefix, row->text, " ");
        return;
    }

    print_json_line(json_pack("{s:s, s:s, s:o}", "promise", guarantee_names[row->guarantee], "kept",
                              row->status, "text", jsonl_nonempty(row->text)));
}

/* A guarantee is only conditional if a check that could refute it was skipped. */
static void print_matching_row(const char *backend, enum guarantee guarantee,
                               const struct findings *findings, bool json) {
    char condition[64] = "";

    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        struct row row = rows[i];
        if (row.guarantee != guarantee || strcmp(row.backend, backend) != 0) continue;

        if (row.finding_id && !has_problem(findings, row.finding_id)) {
            if (strcmp(row.status, "no") == 0 &&
                has_level(findings, row.finding_id, PAWL_CHECK_SKIPPED))
                snprintf(condition, sizeof condition, "check %s passes; it was skipped",
                         row.finding_id);
            continue;
        }

        if (*condition && strcmp(row.status, "yes") == 0) {
            row.status = "if";
            row.text = condition;
        }
        print_guarantee(&row, json);
        return;
    }
}

void doctor_print_guarantees(const char *backend, const struct findings *findings, bool json) {
    for (enum guarantee guarantee = 0; guarantee < N_GUARANTEES; guarantee++)
        print_matching_row(backend, guarantee, findings, json);
    if (!json) puts("\nSee docs/guarantees.md for the tests of these guarantees and limits.");
}

/* --- Cost --- */

void doctor_format_cost(const char *backend, const struct findings *findings, int64_t ttl_ms,
                        char ret[DOCTOR_TEXT_SIZE]) {
    char interval[FORMAT_SIZE];
    bool pings = strcmp(backend, "postgresql") == 0;
    format_duration_option(pings ? min_i64(ttl_ms / 6, 5000) : ttl_ms / 3, interval,
                           sizeof interval);

    *ret = 0;
    if (strcmp(backend, "file") == 0)
        snprintf(
            ret, DOCTOR_TEXT_SIZE,
            "per lock: 1 small permanent file, no network requests; 1 thread, plus 1 per waiter");
    else if (strcmp(backend, "redis") == 0)
        snprintf(ret, DOCTOR_TEXT_SIZE,
                 "per lock: 1 key of about 180 bytes, 2 requests, 1 renewal every %s; per client: "
                 "1 connection, 2 while waiting",
                 interval);
    else if (strcmp(backend, "redlock") == 0)
        snprintf(ret, DOCTOR_TEXT_SIZE,
                 "per lock and instance: 2 keys, 2 requests, 1 renewal every %s; per client and "
                 "instance: 1 connection, 2 while waiting",
                 interval);
    else if (has_problem(findings, "P15"))
        snprintf(ret, DOCTOR_TEXT_SIZE,
                 "per lock: 1 server connection of the pool, 2 requests, 1 ping every %s",
                 interval);
    else if (strcmp(backend, "postgresql") == 0)
        snprintf(ret, DOCTOR_TEXT_SIZE,
                 "per lock: 1 lock table entry, 2 statements; per client: 1 connection per 1500 "
                 "held locks, 1 per waiter (at most 8), 1 ping every %s",
                 interval);
    else if (strcmp(backend, "etcd") == 0)
        snprintf(ret, DOCTOR_TEXT_SIZE,
                 "per lock: 1 key of about 200 bytes, 2 requests; per client: 1 shared lease "
                 "renewed every %s, 1 connection, 2 while waiting",
                 interval);
}

/* --- Permissions --- */

static const char redis_commands[] =
    "+info +evalsha +eval +time +exists +get +getrange +set +incr +del +pexpire +pttl "
    "+zadd +zrem +zrange +zrank +zscore +hget +hset +hdel +publish +subscribe +scan";
static const char redlock_commands[] =
    "+info +evalsha +eval +time +get +mget +getrange +set +setrange +del +pexpire "
    "+pttl +zadd +zrem +zrange +zrank +publish +subscribe +scan";

/* Returns what a check has found, or NULL if it did not run. */
static const char *observed(const struct findings *findings, const char *id) {
    for (int i = 0; findings && i < findings->count; i++)
        if (strcmp(findings->items[i].id, id) == 0) return findings->items[i].observed;
    return NULL;
}

static const char *user_of(const struct url *url) {
    return url->user_is_public ? url->user : "app";
}

/* Any Redis database other than 0 requires the SELECT permission. */
static bool needs_select(const struct url *url) {
    const char *database = url_param(url, "db");
    if (!database && strstr(url->scheme, "+sentinel")) {
        const char *slash = strchr(url->path, '/');
        database = slash ? slash + 1 : NULL;
    } else if (!database && !strstr(url->scheme, "+unix")) {
        database = url->path;
    }
    return database && *database && strcmp(database, "0") != 0;
}

/* This holds 320 bytes of input, even if quoting expands each to four. */
#define QUOTED_SIZE 1300

static void quote_for_shell(const char *text, char ret[QUOTED_SIZE]) {
    static const char safe[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_./:@+=,-";
    size_t n = 0;
    if (*text && text[strspn(text, safe)] == 0) {
        snprintf(ret, QUOTED_SIZE, "%.*s", QUOTED_SIZE - 1, text);
        return;
    }

    ret[n++] = '\'';
    for (; *text && n < QUOTED_SIZE - 6; text++) {
        if (*text == '\'')
            n += (size_t)snprintf(ret + n, QUOTED_SIZE - n, "'\\''");
        else
            ret[n++] = *text;
    }

    ret[n++] = '\'';
    ret[n] = 0;
}

/* Escapes a key prefix for an ACL pattern. Redis rejects spaces and redis-cli rejects embedded
 * quotes, so those become the wildcard '?'. */
static void redis_pattern(const char *text, char ret[QUOTED_SIZE]) {
    size_t n = 0;
    for (; *text && n < QUOTED_SIZE - 3; text++) {
        if (strchr("*?[]\\", *text)) ret[n++] = '\\';
        ret[n++] = (unsigned char)*text <= ' ' || *text == '"' || *text == '\'' || *text == 0x7F
                       ? '?'
                       : *text;
    }

    ret[n] = 0;
}

static void redis_permissions(const struct url *url, const char *commands,
                              char ret[DOCTOR_TEXT_SIZE]) {
    char pattern[QUOTED_SIZE];
    const char *prefix = url_param(url, "prefix");

    /* Such a user name cannot be written in an ACL command. */
    if (strpbrk(user_of(url), " \t\r\n\"'\\")) return;

    redis_pattern(prefix ? prefix : "pawl:", pattern);
    snprintf(ret, DOCTOR_TEXT_SIZE, "ACL SETUSER %s on >PASSWORD ~%s* resetchannels &%s* %s%s",
             user_of(url), pattern, pattern, commands, needs_select(url) ? " +select" : "");
}

static void etcd_permissions(const struct url *url, char ret[DOCTOR_TEXT_SIZE]) {
    const char *prefix = url_param(url, "prefix");
    const char *path = url->path;
    char key_prefix[300] = "/pawl/", quoted[QUOTED_SIZE], user[QUOTED_SIZE];
    if (prefix)
        snprintf(key_prefix, sizeof key_prefix, "%s", prefix);
    else if (*path)
        snprintf(key_prefix, sizeof key_prefix, "/%s%s", path,
                 path[strlen(path) - 1] == '/' ? "" : "/");
    quote_for_shell(key_prefix, quoted);
    quote_for_shell(user_of(url), user);
    snprintf(ret, DOCTOR_TEXT_SIZE,
             "etcdctl role add locks\n"
             "etcdctl role grant-permission locks readwrite --prefix=true %s\n"
             "etcdctl user add %s && etcdctl user grant-role %s locks",
             quoted, user, user);
}

/* Fits a quoted SQL identifier of 63 bytes, even if every byte is a quote that needs escaping. */
#define SQL_NAME_SIZE 130

static void quote_identifier(const char *name, char ret[SQL_NAME_SIZE]) {
    size_t n = 0;
    ret[n++] = '"';
    for (; *name && n < SQL_NAME_SIZE - 3; name++) {
        if (*name == '"') ret[n++] = '"';
        ret[n++] = *name;
    }

    ret[n++] = '"';
    ret[n] = 0;
}

/* Suggests a dedicated role even if the URL names the default superuser. PUBLIC can use the schema
 * until that privilege is revoked. */
static void postgresql_permissions(const struct url *url, const struct findings *findings,
                                   char ret[DOCTOR_TEXT_SIZE]) {
    const char *user = observed(findings, "P18");
    if (!user) user = url_param(url, "user");
    if (!user) user = user_of(url);

    const char *name = observed(findings, "P17");
    if (!name) name = url_param(url, "dbname");
    if (!name) name = *url->path ? url->path : "DATABASE";

    char role[SQL_NAME_SIZE], database[SQL_NAME_SIZE];
    quote_identifier(strcmp(user, "postgres") == 0 ? "app" : user, role);
    quote_identifier(name, database);
    snprintf(ret, DOCTOR_TEXT_SIZE,
             "CREATE ROLE %s LOGIN PASSWORD 'PASSWORD';\n"
             "GRANT CONNECT ON DATABASE %s TO %s;\n"
             "REVOKE USAGE ON SCHEMA pawl FROM PUBLIC;\n"
             "GRANT USAGE ON SCHEMA pawl TO %s;\n"
             "-- Only if the role uses guards: pawl guard install OWNER_URL --grant ROLE",
             role, database, role, role);
}

static void file_permissions(const struct url *url, char ret[DOCTOR_TEXT_SIZE]) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s%s", url->authority ? "/" : "", url->path);

    /* On a directory such as /tmp, the command would lock out all other users. */
    struct stat status;
    bool is_public = stat(path, &status) == 0 && (status.st_mode & S_ISVTX);

    char quoted[QUOTED_SIZE];
    quote_for_shell(*url->path && !is_public ? path : "DIR", quoted);
    snprintf(ret, DOCTOR_TEXT_SIZE, "install -d -m 2770 -g GROUP %s", quoted);
}

bool doctor_format_permissions(const char *text, const struct findings *findings,
                               char ret[DOCTOR_TEXT_SIZE]) {
    const char *backend = backend_of_url(text);
    struct url *url;
    *ret = 0;
    if (url_parse(text, &url, NULL)) return false;
    if (strcmp(backend, "file") == 0)
        file_permissions(url, ret);
    else if (strcmp(backend, "redis") == 0)
        redis_permissions(url, redis_commands, ret);
    else if (strcmp(backend, "redlock") == 0)
        redis_permissions(url, redlock_commands, ret);
    else if (strcmp(backend, "etcd") == 0)
        etcd_permissions(url, ret);
    else if (strcmp(backend, "postgresql") == 0)
        postgresql_permissions(url, findings, ret);
    url_free(url);
    return *ret != 0;
}
