/* config.c: the URL: everything that libpq knows, and our own parameters:
 *   key=MODE          how a name becomes numbers (key.c)
 *   owner=ROLE        the schema must be owned by this role, whose functions are then trusted
 *   pooler=session    what stands between keeps a session whole: do not refuse it
 *   token=off         no tokens and nothing written: efficiency only, and pawl need not be
 * installed flush=off         a token may be handed out before it is on disk: a crash of the server
 * may repeat it selftest=on       before the first use, see with two connections that a lock
 * excludes max_waiters=N     connections of one client that wait at the same time (8); more waiters
 * ask from time to time */
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "base/holder_info.h"
#include "base/redact.h"
#include "net/pg_conninfo.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static bool yes_or(const struct url *url, const char *key, const char *word, bool *ret,
                   pawl_error *error) {
    const char *value = url_param(url, key);
    *ret = value != NULL;
    if (!value || strcmp(value, word) == 0) return true;
    error_set(error, PAWL_EINVALID, NULL, "url %s: %s can only be '%s', not '%s'", url->redacted,
              key, word, value);
    return false;
}

static bool parameters(const struct url *url, struct backend *backend, pawl_error *error) {
    const char *key = url_param(url, "key"), *waiters = url_param(url, "max_waiters");
    bool no_token, no_flush, test;
    if (key && !key_mode_parse(key, &backend->key)) {
        error_set(
            error, PAWL_EINVALID, NULL,
            "url %s: key is one of hashtextextended hashtext fnv1a63 java31 int8 int4x2, not '%s'",
            url->redacted, key);
        return false;
    }

    const char *owner = url_param(url, "owner");
    if (owner && (!*owner || strlen(owner) >= sizeof backend->owner)) {
        error_set(error, PAWL_EINVALID, NULL, "url %s: owner must be a role name of 1 to 63 bytes",
                  url->redacted);
        return false;
    }
    if (owner) strcpy(backend->owner, owner);

    backend->max_waiters = 8;
    if (waiters && ((backend->max_waiters = atoi(waiters)) < 1 || backend->max_waiters > 1000)) {
        error_set(error, PAWL_EINVALID, NULL, "url %s: max_waiters is from 1 to 1000, not '%s'",
                  url->redacted, waiters);
        return false;
    }
    if (!yes_or(url, "pooler", "session", &backend->pooler, error) ||
        !yes_or(url, "token", "off", &no_token, error) ||
        !yes_or(url, "flush", "off", &no_flush, error) ||
        !yes_or(url, "selftest", "on", &test, error))
        return false;
    backend->selftest = test;
    backend->tokens = !no_token;
    backend->flush = !no_flush;
    return true;
}

const char *dsn_value(const struct backend *backend, const char *keyword) {
    for (const PQconninfoOption *option = backend->dsn; option->keyword; option++)
        if (option->val && strcmp(option->keyword, keyword) == 0) return option->val;
    return "";
}

static void write_option(FILE *file, const char *keyword, const char *value) {
    fprintf(file, " %s='", keyword);
    for (; *value; value++) {
        if (*value == '\'' || *value == '\\') fputc('\\', file);
        fputc(*value, file);
    }
    fputc('\'', file);
}

/* Uses a connection string, because PQconnectStartParams treats an empty value as unset. */
PGconn *dsn_start_connection(const struct backend *backend, const struct setting overrides[]) {
    char *text = NULL;
    size_t length = 0;
    FILE *file = open_memstream(&text, &length);
    if (!file) return NULL;

    for (const PQconninfoOption *option = backend->dsn; option->keyword; option++)
        if (option->val) write_option(file, option->keyword, option->val);
    for (; overrides->name; overrides++)
        write_option(file, overrides->name, overrides->value);

    PGconn *conn = fclose(file) == 0 && text ? PQconnectStart(text) : NULL;
    if (text) explicit_bzero(text, length);
    free(text);
    return conn;
}

/* Completes the URL from the service file and the environment, so that connect.c knows the hosts.
 * libpq merges these sources only when it starts a connection. An invalid option stops it after the
 * merge and before any network access. That option stays unset, so libpq looks it up later. */
static bool apply_defaults(struct backend *backend, pawl_error *error) {
    static const struct setting invalid[] = {{"gssencmode", "pawl-dry-run"}, {NULL, NULL}};
    PGconn *conn = dsn_start_connection(backend, invalid);
    if (conn && !strstr(PQerrorMessage(conn), invalid->value)) {
        char reason[300];
        refusal_text(conn, reason, sizeof reason);
        PQfinish(conn);
        error_set(error, PAWL_EINVALID, NULL,
                  "PostgreSQL: %s; check the URL, the service file and the PG* variables", reason);
        return false;
    }

    PQconninfoOption *merged = PQconninfo(conn);
    PQfinish(conn);
    if (!merged) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return false;
    }

    for (size_t i = 0; merged[i].keyword; i++) { /* both arrays list the same keywords */
        if (backend->dsn[i].val || strcmp(merged[i].keyword, invalid->name) == 0) continue;
        backend->dsn[i].val = merged[i].val;
        merged[i].val = NULL;
    }
    PQconninfoFree(merged);
    return true;
}

static bool parse_connect_timeout(struct backend *backend, pawl_error *error) {
    const char *text = dsn_value(backend, "connect_timeout");
    char *end;
    long long seconds = strtoll(text, &end, 10);
    if (end[strspn(end, " \t")] || seconds < INT32_MIN || seconds > INT32_MAX) {
        error_set(error, PAWL_EINVALID, NULL,
                  "connect_timeout (PGCONNECT_TIMEOUT) must be whole seconds, not '%s'", text);
        return false;
    }
    backend->connect_timeout_ms = seconds * 1000;
    return true;
}

/* libpq quotes its input in syntax errors, so the message comes from parsing the redacted URL. */
static void report_syntax_error(const struct url *url, pawl_error *error) {
    char *redacted = conninfo_from_url(url->redacted + strlen(url->scheme) + 1);
    char *message = NULL;
    if (redacted) PQconninfoFree(PQconninfoParse(redacted, &message));
    if (message) message[strcspn(message, "\n")] = 0;

    error_set(error, PAWL_EINVALID, NULL, "url %s: %s", url->redacted,
              message ? message
                      : "libpq cannot parse the part shown as ***; quote or escape the password, "
                        "and check the names of the parameters after it");
    PQfreemem(message);
    free(redacted);
}

/* For example, libpq reads "host=h;password=p" as one host name, and a URL in PGDATABASE as the
 * name of a database. */
static bool check_misplaced_secrets(const struct url *url, const struct backend *backend,
                                    pawl_error *error) {
    for (const PQconninfoOption *option = backend->dsn; option->keyword; option++) {
        if (!option->val || redact_is_secret_key(option->keyword)) continue;
        if (!redact_finds_secret(option->val)) continue;

        error_set(error, PAWL_EINVALID, NULL,
                  "url %s: the value of '%s' contains a password; check the separators in the URL, "
                  "and the PG* variables",
                  url->redacted, option->keyword);
        return false;
    }
    return true;
}

enum op_result dsn_open(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    char *text = conninfo_from_url(url->rest);
    bool good = backend && text;
    if (!good) error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (good && !(backend->dsn = PQconninfoParse(text, NULL))) {
        report_syntax_error(url, error);
        good = false;
    }
    /* Checked twice: apply_defaults quotes invalid values, and it adds values. */
    good = good && check_misplaced_secrets(url, backend, error) &&
           parameters(url, backend, error) && apply_defaults(backend, error) &&
           check_misplaced_secrets(url, backend, error) && parse_connect_timeout(backend, error);
    if (good && !statements_make(backend)) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        good = false;
    }
    if (text) explicit_bzero(text, strlen(text));
    free(text);
    if (!good) {
        if (backend) dsn_close(backend, false);
        return OP_FAILED;
    }
    backend->ttl_ms = 15000;
    strcpy(backend->application, "pawl");
    *ret = backend;
    return OP_OK;
}

void dsn_close(struct backend *backend, bool forked) {
    (void)forked;
    statements_free(backend);
    PQconninfoFree(backend->dsn);
    free(backend);
}
