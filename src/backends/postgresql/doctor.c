/* doctor.c: is this PostgreSQL good for locks? What any role may read: settings, counts, its place
 * in replication. */
#include "backends/postgresql/postgresql.h"
#include "pawl.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum column {
    VERSION,
    REPLICAS,
    SYNC,
    CONNECTIONS,
    MOST_CONNECTIONS,
    LOCKS,
    MOST_LOCKS,
    FSYNC,
    FULL_PAGES,
    TIMEOUTS,
    SSL,
    LOCAL,
    MIGHTY,
    SEQUENCE,
    SUBSCRIPTIONS,
    EXCESS_PRIVILEGES,
    GUARD_ROLES
};

static const char query_text[] =
    /* Catalogs only: with token=off the schema may be missing, or untrusted. */
    "WITH grants AS (SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS role, "
    "privilege_type AS privilege, object FROM pg_namespace n, LATERAL ("
    "SELECT 'the schema' AS object, nspacl AS acl "
    "UNION ALL SELECT relname, relacl FROM pg_class WHERE relnamespace = n.oid "
    "UNION ALL SELECT proname, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc "
    "WHERE pronamespace = n.oid) objects, aclexplode(acl) "
    "WHERE nspname = 'pawl' AND grantee NOT IN (nspowner, grantor)) "
    "SELECT current_setting('server_version'), "
    "(SELECT count(*) FROM pg_stat_replication), current_setting('synchronous_standby_names'), "
    "used, most, "
    "(SELECT count(*) FROM pg_locks WHERE NOT fastpath), "
    "current_setting('max_locks_per_transaction')::int8 * "
    "(current_setting('max_connections')::int8 + "
    "current_setting('max_prepared_transactions')::int8), "
    "current_setting('fsync'), current_setting('full_page_writes'), "
    "(SELECT string_agg(name || ' ' || reset_val || coalesce(unit, ''), ', ' ORDER BY name) FROM "
    "pg_settings WHERE "
    "name "
    "IN ('idle_in_transaction_session_timeout', 'transaction_timeout', 'statement_timeout') "
    "AND reset_val <> '0' OR name = 'default_transaction_isolation' AND reset_val NOT LIKE "
    "'read%'), "
    "(SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()), "
    "coalesce(inet_server_addr() <<= '127.0.0.0/8' OR inet_server_addr() = '::1', true), "
    "(SELECT bool_or(rolsuper OR oid = (SELECT nspowner FROM pg_namespace WHERE nspname = 'pawl')) "
    "FROM pg_roles WHERE "
    "rolname = session_user), "
    "(SELECT 'INCREMENT ' || seqincrement || ' CACHE ' || seqcache || CASE WHEN seqcycle THEN ' "
    "CYCLE' ELSE '' END "
    "FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = "
    "relnamespace "
    "WHERE nspname = 'pawl' AND relname = 'token'), "
    "(SELECT string_agg(quote_ident(subname), ', ') FROM pg_subscription "
    "WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())), "
    "(SELECT string_agg(format('%s has %s on %s', role, privilege, object), ', ') FROM grants "
    "WHERE privilege IN ('CREATE', 'TRIGGER') "
    "OR privilege IN ('INSERT', 'UPDATE', 'DELETE', 'TRUNCATE') AND object <> 'refusal' "
    "OR role = 'PUBLIC' AND object IN ('guard', 'guard_step', 'guarded', 'refusal')), "
    "(SELECT string_agg(DISTINCT role, ', ') FROM grants WHERE object = 'guard_step') "
    /* of the server, the database and the role: the one with the least room; all roles may see
       these counts */
    "FROM (SELECT used, most FROM (SELECT (SELECT sum(numbackends) FROM pg_stat_database) AS used, "
    "current_setting('max_connections')::int8 - "
    "current_setting('superuser_reserved_connections')::int8 - "
    "coalesce(current_setting('reserved_connections', true)::int8, 0) AS most "
    "UNION ALL SELECT numbackends, datconnlimit FROM pg_stat_database JOIN pg_database ON oid = "
    "datid "
    "WHERE oid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND datconnlimit "
    ">= 0 "
    "UNION ALL SELECT (SELECT count(*) FROM pg_stat_activity WHERE usesysid = oid), rolconnlimit "
    "FROM pg_roles "
    "WHERE rolname = session_user AND rolconnlimit >= 0) AS limits "
    "ORDER BY used / greatest(most, 1)::numeric DESC LIMIT 1) AS room";

struct looking {
    const PGresult *r;
    doctor_report_fn *find;
    void *data;
};

static const char *text(const struct looking *l, enum column column) {
    return PQgetvalue(l->r, 0, column);
}
static long long number(const struct looking *l, enum column column) {
    return atoll(text(l, column));
}

static void tell(const struct looking *l, const char *id, int level, const char *subject,
                 const char *seen, const char *why, const char *fix) {
    bool quiet = level == PAWL_CHECK_OK || level == PAWL_CHECK_SKIPPED;
    struct doctor_finding f = {id, level, subject, seen, quiet ? "" : why, quiet ? "" : fix};
    l->find(&f, l->data);
}

static bool is(const struct looking *l, enum column column) {
    return strcmp(text(l, column), "t") == 0;
}
static int bad(bool is_so, int level) {
    return is_so ? level : PAWL_CHECK_OK;
}

/* rest: how many more there is room for, and for whom. */
static void share(const struct looking *l, const char *id, const char *subject, enum column used,
                  enum column most, const char *rest, const char *why, const char *fix) {
    char seen[160];
    long long n = number(l, used), all = number(l, most), percent = all > 0 ? n * 100 / all : 100;
    snprintf(seen, sizeof seen, "%lld of %lld are used: room for %lld %s", n, all,
             all > n ? all - n : 0, rest);
    tell(l, id, bad(percent >= 80, PAWL_CHECK_WARNING), subject, seen, why, fix);
}

static void standbys(const struct looking *l) {
    char seen[160];
    long long n = number(l, REPLICAS);
    bool waits = *text(l, SYNC) && !n;
    snprintf(seen, sizeof seen, "%lld connected, synchronous: %.60s", n,
             *text(l, SYNC) ? text(l, SYNC) : "none");
    tell(l, "P02",
         waits ? PAWL_CHECK_UNSAFE
         : n   ? PAWL_CHECK_WARNING
               : PAWL_CHECK_OK,
         "standbys", seen,
         waits ? "every commit waits for a standby that is not there, also the one that makes "
                 "tokens durable"
               : "locks are not replicated: whoever promotes one grants locks again that are held",
         waits ? "start the standby, or empty synchronous_standby_names" : "a guard, or --seal");
}

static void durability(const struct looking *l) {
    char seen[160];
    bool lies = strcmp(text(l, FSYNC), "on") != 0 || strcmp(text(l, FULL_PAGES), "on") != 0;
    snprintf(seen, sizeof seen, "fsync %.10s, full_page_writes %.10s", text(l, FSYNC),
             text(l, FULL_PAGES));
    tell(l, "P05", bad(lies, PAWL_CHECK_UNSAFE), "durability", seen,
         "a crash may lose or damage what was committed, the tokens and the guarded data with it",
         "turn both on");
}

static void numbers(const struct looking *l, const struct backend *backend) {
    const char *seen = text(l, SEQUENCE);
    tell(l, "P11",
         bad(backend->tokens && strcmp(seen, "INCREMENT 1 CACHE 1") != 0, PAWL_CHECK_UNSAFE),
         "sequence", backend->tokens ? seen : "not used",
         "tokens fall: each session keeps numbers for later, and gives them out when others have "
         "higher ones",
         "ALTER SEQUENCE pawl.token INCREMENT 1 CACHE 1 NO CYCLE");
}

static void check_subscriptions(const struct looking *l, const struct backend *backend) {
    const char *names = text(l, SUBSCRIPTIONS);
    tell(l, "P12", bad(backend->tokens && *names, PAWL_CHECK_WARNING), "subscriptions",
         *names ? names : "none",
         "logical replication does not keep the token counter up to date, so tokens can fall when "
         "clients move to this database",
         "at cutover, stop the clients, read the last token with pawl token show OLD_URL, "
         "and run pawl token advance NEW_URL --to TOKEN");
}

static void check_privileges(const struct looking *l) {
    char observed[288];
    const char *excess = text(l, EXCESS_PRIVILEGES);
    snprintf(observed, sizeof observed, "%.200s%s", *excess ? excess : "no more than needed",
             strlen(excess) > 200 ? "..." : "");
    tell(l, "P13", bad(*excess, PAWL_CHECK_WARNING), "privileges", observed,
         "these roles can read or change guarded data, or lower tokens",
         "as the owner of schema pawl, run pawl init URL, then REVOKE what is still listed");

    const char *roles = text(l, GUARD_ROLES);
    snprintf(observed, sizeof observed, "the schema's owner%s%.200s",
             *roles ? " and " : " only; add a role with pawl guard install URL --grant ROLE",
             roles);
    tell(l, "P14", PAWL_CHECK_OK, "guard access", observed, "", "");
}

/* What the URL gives up. */
static void choices(const struct looking *l, const struct backend *backend) {
    bool gives_up = !backend->tokens || !backend->flush || backend->pooler;
    char seen[96];
    snprintf(seen, sizeof seen, "%s%s%s%s", gives_up ? "" : "nothing is given up",
             backend->tokens ? "" : "token=off ", backend->flush ? "" : "flush=off ",
             backend->pooler ? "pooler=session" : "");
    tell(l, "P08", bad(gives_up, PAWL_CHECK_WARNING), "parameters", seen,
         !backend->tokens  ? "without tokens no guard can tell a stale writer"
         : !backend->flush ? "after a crash of the server a token may be given out twice"
                           : "a pooler that does not keep sessions whole loses locks, and this "
                             "cannot be seen from here",
         backend->tokens && backend->flush ? "a URL that leads to the server itself"
                                           : "without that parameter");
}

static void way_there(const struct looking *l) {
    bool open = !is(l, SSL) && !is(l, LOCAL);
    tell(l, "P07", bad(open, PAWL_CHECK_WARNING), "encryption",
         is(l, SSL)     ? "TLS"
         : is(l, LOCAL) ? "none, on this machine"
                        : "none, and the network is between",
         "whoever is on the way can answer in the server's place", "sslmode=verify-full");
    tell(l, "P10", bad(is(l, MIGHTY), PAWL_CHECK_WARNING), "role",
         is(l, MIGHTY) ? "owns the schema pawl, or is a superuser" : "only uses the schema pawl",
         "it can lower numbers, and end the sessions of others",
         "a role of its own: pawl doctor --acl");
}

enum op_result look_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                           struct deadline deadline, pawl_error *error) {
    AUTO_RESULT result = NULL;
    char seen[160];
    enum op_result status = query_once(s, query_text, 0, NULL, deadline, &result, error);
    if (status != OP_OK) return status;
    const struct looking l = {result, find, data};
    /* no other is connected to */
    snprintf(seen, sizeof seen, "PostgreSQL %.60s, primary", text(&l, VERSION));
    tell(&l, "P01", PAWL_CHECK_OK, "server", seen, "", "");
    standbys(&l);
    share(&l, "P03", "connections", CONNECTIONS, MOST_CONNECTIONS, "clients that hold or wait",
          "a held lock keeps a connection: who gets none can take no lock",
          "raise max_connections, or the limit of the role");
    share(&l, "P04", "lock table", LOCKS, MOST_LOCKS,
          "locks (as many as are taken in a second, times the seconds of each)",
          "a full lock table refuses new locks, and statements of others",
          "raise max_locks_per_transaction");
    durability(&l);
    numbers(&l, s->backend);
    tell(
        &l, "P06", bad(*text(&l, TIMEOUTS), PAWL_CHECK_WARNING), "defaults",
        *text(&l, TIMEOUTS) ? text(&l, TIMEOUTS) : "none of this role or database",
        "they end a transaction that holds pawl.lock(), or refuse it a lock or a guard (pawl run "
        "and pawl_acquire put "
        "them aside)",
        "ALTER ROLE ... SET ... for the role that locks; limits may stay if its locks are shorter");
    way_there(&l);
    choices(&l, s->backend);
    check_subscriptions(&l, s->backend);
    check_privileges(&l);
    pawl_error own = PAWL_ERROR_INIT;
    status = session_exclusion(s, deadline, &own);
    bool pretends = own.code == PAWL_EUNSAFE, seen_it = status == OP_OK || pretends;
    tell(&l, "P09",
         pretends  ? PAWL_CHECK_UNSAFE
         : seen_it ? PAWL_CHECK_OK
                   : PAWL_CHECK_SKIPPED,
         "exclusion", own.code ? own.message : "of two connections one gets the lock",
         "it is no lock", "PostgreSQL itself");
    return OP_OK;
}
