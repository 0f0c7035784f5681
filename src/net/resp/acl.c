#include "net/resp/acl.h"
#include "net/resp/errors.h"
#include "pawl.h"
#include <stdio.h>
#include <string.h>

#define RIGHT_WORDS 5

enum need { LOCKS, WAITS, LISTS };

/* '=' stands for a key that no lock has. */
static const struct right {
    const char *name, *words[RIGHT_WORDS + 1];
    int services;
    enum need need;
} permissions[] = {
    {"+eval", {"EVAL", "return 1", "1", "="}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+evalsha",
     {"EVALSHA", "0000000000000000000000000000000000000000", "1", "="},
     RESP_ACL_REDIS | RESP_ACL_REDLOCK,
     LOCKS},
    {"+time", {"TIME"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+exists", {"EXISTS", "="}, RESP_ACL_REDIS, LOCKS},
    {"+get", {"GET", "="}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+mget", {"MGET", "="}, RESP_ACL_REDLOCK, LOCKS},
    {"+getrange", {"GETRANGE", "=", "0", "0"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+set", {"SET", "=", "", "XX"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+setrange", {"SETRANGE", "=", "0", ""}, RESP_ACL_REDLOCK, LOCKS},
    {"+pttl", {"PTTL", "="}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+incr", {"INCR", "="}, RESP_ACL_REDIS, LOCKS},
    {"+pexpire", {"PEXPIRE", "=", "1"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+del", {"DEL", "="}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LOCKS},
    {"+zadd", {"ZADD", "=", "XX", "1", "x"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, WAITS},
    {"+zrem", {"ZREM", "=", "x"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, WAITS},
    {"+zrange", {"ZRANGE", "=", "0", "0"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, WAITS},
    {"+zrank", {"ZRANK", "=", "x"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, WAITS},
    {"+scan", {"SCAN", "0", "COUNT", "1"}, RESP_ACL_REDIS | RESP_ACL_REDLOCK, LISTS},
};
enum { N = sizeof permissions / sizeof *permissions };

/* A right whose name begins as another's is another one. */
static bool is_in(const char *text, const char *right) {
    size_t n = strlen(right);
    for (const char *at = text; (at = strstr(at, right)); at++)
        if (at[n] == ' ' || !at[n]) return true;
    return false;
}

static void add_missing(struct resp_acl_report *m, const char *right, enum need need) {
    size_t used = strlen(m->text);
    m->affects_locking |= need == LOCKS;
    m->affects_waiting |= need == WAITS;
    if (is_in(m->text, right)) return;
    snprintf(m->text + used, sizeof m->text - used, "%s%s", used ? " " : "", right);
}

static bool is_denied(const redisReply *reply) {
    return reply->type == REDIS_REPLY_ERROR && resp_error_has_code(reply->str, "NOPERM");
}

/* A command that is allowed may not be so on our keys. */
static void hear_right(const struct resp_config *place, const redisReply *reply,
                       const struct right *r, struct resp_acl_report *m) {
    char keys[RESP_PREFIX_MAX + 8];
    if (!is_denied(reply)) return;
    snprintf(keys, sizeof keys, "~%s*", place->prefix);
    if (strstr(reply->str, "of the keys"))
        add_missing(m, keys, LOCKS);
    else
        add_missing(m, r->name, r->need);
}

enum op_result resp_acl_check(const struct resp_config *place, int service, struct resp_conn *wire,
                              struct deadline deadline, struct resp_acl_report *m,
                              pawl_error *error) {
    char key[RESP_PREFIX_MAX + 16];
    snprintf(key, sizeof key, "%s%%doctor", place->prefix);
    wire->action = "looking at";
    wire->name = "rights";
    for (int i = 0; i < N; i++) {
        struct resp_args a = {.n = 0};
        if (!(permissions[i].services & service)) continue;
        for (const char *const *word = permissions[i].words; *word; word++)
            resp_arg_string(&a, **word == '=' ? key : *word);
        resp_append(wire, &a);
    }
    enum op_result result = resp_flush(wire, deadline, error);
    for (int i = 0; i < N && result == OP_OK; i++) {
        AUTO_REPLY reply = NULL;
        if (!(permissions[i].services & service)) continue;
        result = resp_read_reply(wire, deadline, &reply, error);
        if (result == OP_OK) hear_right(place, reply, &permissions[i], m);
    }
    return result;
}

void resp_acl_check_channel(const struct resp_config *place, struct resp_conn *wire,
                            struct deadline deadline, struct resp_acl_report *m) {
    static const char *const names[] = {"+publish", "+subscribe"};
    char channel[RESP_PREFIX_MAX + 32], pattern[RESP_PREFIX_MAX + 8];
    snprintf(channel, sizeof channel, "%s%%w:0000000000000000", place->prefix);
    snprintf(pattern, sizeof pattern, "&%s*", place->prefix);
    resp_append_argv(wire, (const char *const[]){"PUBLISH", channel, "", NULL});
    resp_append_argv(wire, (const char *const[]){"SUBSCRIBE", channel, NULL});
    enum op_result result = resp_flush(wire, deadline, NULL);
    for (int i = 0; i < 2 && result == OP_OK; i++) {
        AUTO_REPLY reply = NULL;
        result = resp_read_reply(wire, deadline, &reply, NULL);
        if (result == OP_OK && is_denied(reply))
            add_missing(m, strstr(reply->str, "of the channels") ? pattern : names[i], WAITS);
    }
}

int resp_acl_level(const struct resp_acl_report *m) {
    return !*m->text ? PAWL_CHECK_OK : m->affects_locking ? PAWL_CHECK_UNSAFE : PAWL_CHECK_WARNING;
}

const char *resp_acl_reason(const struct resp_acl_report *m) {
    return m->affects_locking   ? "missing: locks cannot be taken, kept or given back"
           : m->affects_waiting ? "missing: who waits is not told, and asks again and again"
                                : "missing: only pawl ls needs it";
}
