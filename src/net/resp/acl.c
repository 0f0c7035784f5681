#include "net/resp/acl.h"
#include "net/resp/errors.h"
#include "pawl.h"
#include <stdio.h>
#include <string.h>

#define MAX_PROBE_ARGS 5
#define BOTH_BACKENDS (RESP_ACL_REDIS | RESP_ACL_REDLOCK)

enum purpose { FOR_LOCKING, FOR_WAITING, FOR_SHARING, FOR_LISTING };

/* In a probe command, "=" stands for the scratch key. */
static const struct permission {
    const char *name;
    const char *probe[MAX_PROBE_ARGS + 1];
    int services;
    enum purpose purpose;
} permissions[] = {
    {"+eval", {"EVAL", "return 1", "1", "="}, BOTH_BACKENDS, FOR_LOCKING},
    {"+evalsha",
     {"EVALSHA", "0000000000000000000000000000000000000000", "1", "="},
     BOTH_BACKENDS,
     FOR_LOCKING},
    {"+time", {"TIME"}, RESP_ACL_REDLOCK, FOR_LOCKING},
    {"+exists", {"EXISTS", "="}, RESP_ACL_REDIS, FOR_LOCKING},
    {"+get", {"GET", "="}, BOTH_BACKENDS, FOR_LOCKING},
    {"+mget", {"MGET", "="}, RESP_ACL_REDLOCK, FOR_LOCKING},
    {"+getrange", {"GETRANGE", "=", "0", "0"}, BOTH_BACKENDS, FOR_LOCKING},
    {"+set", {"SET", "=", "", "XX"}, BOTH_BACKENDS, FOR_LOCKING},
    {"+setrange", {"SETRANGE", "=", "0", ""}, RESP_ACL_REDLOCK, FOR_LOCKING},
    {"+pttl", {"PTTL", "="}, BOTH_BACKENDS, FOR_LOCKING},
    {"+incr", {"INCR", "="}, RESP_ACL_REDIS, FOR_LOCKING},
    {"+pexpire", {"PEXPIRE", "=", "1"}, BOTH_BACKENDS, FOR_LOCKING},
    {"+del", {"DEL", "="}, BOTH_BACKENDS, FOR_LOCKING},
    {"+asking", {"ASKING"}, RESP_ACL_CLUSTER, FOR_LOCKING},
    {"+zadd", {"ZADD", "=", "XX", "1", "x"}, BOTH_BACKENDS, FOR_WAITING},
    {"+zrem", {"ZREM", "=", "x"}, BOTH_BACKENDS, FOR_WAITING},
    {"+zrange", {"ZRANGE", "=", "0", "0"}, BOTH_BACKENDS, FOR_WAITING},
    {"+zrank", {"ZRANK", "=", "x"}, BOTH_BACKENDS, FOR_WAITING},
    {"+zscore", {"ZSCORE", "=", "x"}, RESP_ACL_REDIS, FOR_SHARING},
    {"+hget", {"HGET", "=", "x"}, RESP_ACL_REDIS, FOR_SHARING},
    /* The last field has no value, so this writes nothing. */
    {"+hset", {"HSET", "=", "x", "", "y"}, RESP_ACL_REDIS, FOR_SHARING},
    {"+hdel", {"HDEL", "=", "x"}, RESP_ACL_REDIS, FOR_SHARING},
    {"+scan", {"SCAN", "0", "COUNT", "1"}, BOTH_BACKENDS, FOR_LISTING},
};

enum { N_PERMISSIONS = sizeof permissions / sizeof *permissions };

/* Matches whole names, so that "+get" is not found in "+getrange". */
static bool list_contains(const char *text, const char *permission) {
    size_t n = strlen(permission);
    for (const char *match = text; (match = strstr(match, permission)); match++)
        if (match[n] == ' ' || !match[n]) return true;
    return false;
}

static void add_missing(struct resp_acl_report *report, const char *permission,
                        enum purpose purpose) {
    size_t used = strlen(report->text);
    report->affects_locking |= purpose == FOR_LOCKING;
    report->affects_waiting |= purpose == FOR_WAITING;
    report->affects_sharing |= purpose == FOR_SHARING;
    if (list_contains(report->text, permission)) return;

    snprintf(report->text + used, sizeof report->text - used, "%s%s", used ? " " : "", permission);
}

static bool is_denied(const redisReply *reply) {
    return resp_reply_has_code(reply, "NOPERM");
}

/* Redis says "no permissions to access" for a key or channel, and "to run" for a command. */
static bool lacks_pattern(const redisReply *reply) {
    return strstr(reply->str, "permissions to access") != NULL;
}

static void record_probe_result(const struct resp_config *config, const redisReply *reply,
                                const struct permission *permission,
                                struct resp_acl_report *report) {
    char keys[RESP_PREFIX_MAX + 8];
    if (!is_denied(reply)) return;

    snprintf(keys, sizeof keys, "~%s*", config->prefix);
    if (lacks_pattern(reply))
        add_missing(report, keys, FOR_LOCKING);
    else
        add_missing(report, permission->name, permission->purpose);
}

enum op_result resp_acl_check(const struct resp_config *config, int service, struct resp_link *link,
                              struct deadline deadline, struct resp_acl_report *report,
                              pawl_error *error) {
    redisReply *replies[N_PERMISSIONS] = {0};
    char key[RESP_PREFIX_MAX + 16];
    snprintf(key, sizeof key, "%s%%doctor", config->prefix);
    link->resp.action = "check permissions";
    link->resp.name = "";

    for (int i = 0; i < N_PERMISSIONS; i++) {
        struct resp_args args = {.n = 0};
        if (!(permissions[i].services & service)) continue;

        for (const char *const *arg = permissions[i].probe; *arg; arg++)
            resp_arg_string(&args, **arg == '=' ? key : *arg);
        resp_link_send(link, &args, resp_store_reply, &replies[i]);
    }

    bool replied = resp_link_wait(link, deadline);
    for (int i = 0; i < N_PERMISSIONS; i++) {
        AUTO_REPLY reply = replies[i];
        record_probe_result(config, reply, &permissions[i], report);
    }

    /* The Redlock scripts fail without the commands for the queue, so a missing permission for
     * waiting also prevents locking. */
    if (service == RESP_ACL_REDLOCK && report->affects_waiting) report->affects_locking = true;
    if (replied) return OP_OK;

    error_copy(error, &link->error);
    return OP_INDETERMINATE;
}

void resp_acl_check_channel(const struct resp_config *config, struct resp_link *link,
                            struct deadline deadline, struct resp_acl_report *report) {
    static const char *const names[] = {"+publish", "+subscribe"};
    redisReply *replies[2] = {0};
    char channel[RESP_PREFIX_MAX + 32], pattern[RESP_PREFIX_MAX + 8];
    snprintf(channel, sizeof channel, "%s%%w:0000000000000000", config->prefix);
    snprintf(pattern, sizeof pattern, "&%s*", config->prefix);
    resp_link_send_argv(link, (const char *const[]){"PUBLISH", channel, "", NULL}, resp_store_reply,
                        &replies[0]);
    resp_link_send_argv(link, (const char *const[]){"SUBSCRIBE", channel, NULL}, resp_store_reply,
                        &replies[1]);
    resp_link_wait(link, deadline);

    for (int i = 0; i < 2; i++) {
        AUTO_REPLY reply = replies[i];
        if (is_denied(reply))
            add_missing(report, lacks_pattern(reply) ? pattern : names[i], FOR_WAITING);
    }
}
