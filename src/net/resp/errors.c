#include "net/resp/errors.h"
#include <stdio.h>
#include <string.h>

static const struct row {
    const char *code; /* the first word of the reply; with a space in it: a text anywhere */
    enum op_result result;
    int error;
    const char *advice; /* PREFIX: of the keys; NAME: of the lock */
} rows[] = {
    {"READONLY", OP_FAILED, PAWL_EUNREACHABLE, "it is a replica; locks need the primary"},
    {"PAWLREPLICA", OP_FAILED, PAWL_EUNREACHABLE, "it is a replica; locks need the primary"},
    {"MASTERDOWN", OP_FAILED, PAWL_EUNREACHABLE, "it is a replica without its primary"},
    {"NOREPLICAS", OP_FAILED, PAWL_EUNREACHABLE,
     "it takes no writes while its replicas are away (min-replicas-to-write)"},
    {"LOADING", OP_FAILED, PAWL_EUNREACHABLE, "it is still loading its data; try again"},
    {"MISCONF", OP_FAILED, PAWL_EUNREACHABLE,
     "it cannot save its data and takes no writes; look at its disk"},
    {"OOM", OP_FAILED, PAWL_EUNREACHABLE, "it is out of memory (maxmemory)"},
    {"BUSY", OP_FAILED, PAWL_EUNREACHABLE, "a script of somebody's keeps it busy"},
    {"max number of clients reached", OP_FAILED, PAWL_EUNREACHABLE,
     "it has no room for another connection (maxclients)"},
    {"NOAUTH", OP_FAILED, PAWL_EDENIED,
     "it wants a password: redis://:password@host, or redis://user:password@host for an ACL user"},
    {"unauthenticated multibulk", OP_FAILED, PAWL_EDENIED,
     "it wants a password: redis://:password@host, or redis://user:password@host for an ACL user"},
    {"WRONGPASS", OP_FAILED, PAWL_EDENIED, "user or password is wrong"},
    {"NOPERM", OP_FAILED, PAWL_EDENIED,
     "the user lacks a right; pawl doctor --acl prints what is needed"},
    {"user executing the script can't", OP_FAILED, PAWL_EDENIED,
     "the user lacks a command that the scripts call; pawl doctor --acl prints what is needed"},
    {"DENIED", OP_FAILED, PAWL_EDENIED, "protected mode admits local clients only"},
    {"MOVED", OP_FAILED, PAWL_EUNSUPPORTED,
     "Redis Cluster is not supported; use a single primary, or redlock:"},
    {"CROSSSLOT", OP_FAILED, PAWL_EUNSUPPORTED,
     "Redis Cluster is not supported; use a single primary, or redlock:"},
    {"CLUSTERDOWN", OP_FAILED, PAWL_EUNSUPPORTED,
     "Redis Cluster is not supported; use a single primary, or redlock:"},
    {"WRONGTYPE", OP_FAILED, PAWL_EUNSAFE,
     "the key 'PREFIXNAME', or one that pawl keeps beside it ('PREFIX%...'), holds something that "
     "is not pawl's; "
     "choose "
     "another name or prefix"},
    {"PAWLNUMBERS", OP_FAILED, PAWL_EUNSAFE,
     "the key 'PREFIX%n' was not written by pawl; choose another prefix"},
    {"PAWLMETA", OP_FAILED, PAWL_EUNSAFE,
     "the key 'PREFIX%r' is damaged or not pawl's: delete it there, and the instance comes back as "
     "one that lost its "
     "memory; or choose another prefix"},
    {"PAWLRECORD", OP_FAILED, PAWL_EUNSAFE,
     "the key holds something else than a guard's record; it is left alone"},
    {"PAWLCLOCK", OP_FAILED, PAWL_EUNSAFE,
     "its clock and ours are over a day apart; tokens start at the clock: set it right"},
    {"PAWLEXHAUSTED", OP_FAILED, PAWL_EUNSAFE, "the token numbers are used up"},
    {"unknown command", OP_FAILED, PAWL_EUNSUPPORTED, "is this Redis 5 or newer?"},
};

bool resp_error_has_code(const char *reply, const char *code) {
    size_t n = strlen(code);
    if (strchr(code, ' ')) return strstr(reply, code);
    if (strncmp(reply, code, n) == 0 && (reply[n] == ' ' || !reply[n])) return true;
    /* raised in a script: "ERR user_script:9: CODE", or behind a '-' */
    const char *at = strstr(reply, code);
    return at && at > reply && (at[-1] == ' ' || at[-1] == '-') &&
           (strncmp(code, "PAWL", 4) == 0 || at[-1] == '-');
}

static void fill_in(const struct resp_conn *w, const char *advice, char *ret, size_t size) {
    for (size_t used = 0; *advice && used + 1 < size; used = strlen(ret)) {
        bool prefix = strncmp(advice, "PREFIX", 6) == 0, name = strncmp(advice, "NAME", 4) == 0;
        snprintf(ret + used, size - used, "%.*s", prefix || name ? 200 : 1,
                 prefix ? w->prefix ? w->prefix : ""
                 : name ? w->name
                        : advice);
        advice += prefix ? 6 : name ? 4 : 1;
    }
}

int resp_error_safe_length(const char *reply) {
    /* which line of ours failed is no help */
    static const char *const ends[] = {", with args", " script: "};
    size_t length = strnlen(reply, 160);
    for (int i = 0; i < 2; i++) {
        const char *end = strstr(reply, ends[i]);
        if (end && (size_t)(end - reply) < length) length = (size_t)(end - reply);
    }
    return (int)length;
}

enum op_result resp_map_error(const struct resp_conn *w, const char *reply, pawl_error *error) {
    char advice[512] = "";
    const char *space = *w->name ? " '" : "", *quote = *w->name ? "'" : "";
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        if (!resp_error_has_code(reply, rows[i].code)) continue;
        fill_in(w, rows[i].advice, advice, sizeof advice);
        error_set(error, rows[i].error, w->node, "%s: %s%s%s%s: %s (%.*s)", w->node, w->action,
                  space, w->name, quote, advice, resp_error_safe_length(reply), reply);
        return rows[i].result;
    }
    error_set(error, PAWL_EUNREACHABLE, w->node, "%s: %s%s%s%s: the server says: %.*s", w->node,
              w->action, space, w->name, quote, resp_error_safe_length(reply), reply);
    return OP_INDETERMINATE;
}
