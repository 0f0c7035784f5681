#include "net/resp/handshake.h"
#include "base/redact.h"
#include "net/resp/errors.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void resp_append_auth(struct resp_conn *w, const char *user, const char *password) {
    struct resp_args a = {.n = 0};
    resp_arg_string(&a, "AUTH");
    if (user) resp_arg_string(&a, user);
    resp_arg_string(&a, password);
    resp_append(w, &a);
}

/* The value behind "key:" of an INFO text. */
static bool info(const char *text, const char *key, char *ret, size_t size) {
    size_t n = strlen(key);
    for (const char *at = text; (at = strstr(at, key)); at += n) {
        if ((at != text && at[-1] != '\n') || at[n] != ':') continue;
        const char *from = at + n + 1;
        snprintf(ret, size, "%.*s", (int)strcspn(from, "\r\n"), from);
        return true;
    }
    return false;
}

/* An error reply: what it means, or else `code` and `what`. */
static enum op_result refused(const struct resp_conn *w, const redisReply *reply, int code,
                              const char *what, pawl_error *error) {
    if (resp_error_has_code(reply->str, "unknown command") ||
        resp_map_error(w, reply->str, error) == OP_INDETERMINATE)
        error_set(error, code, w->node, "%s: %s (%.*s)", w->node, what,
                  resp_error_safe_length(reply->str), reply->str);
    return OP_FAILED;
}

enum op_result resp_handshake_read(struct resp_conn *w, struct deadline deadline, redisReply **ret,
                                   int code, const char *what, pawl_error *error) {
    if (resp_read_reply(w, deadline, ret, error) != OP_OK) return OP_FAILED;
    return (*ret)->type == REDIS_REPLY_ERROR ? refused(w, *ret, code, what, error) : OP_OK;
}

enum op_result resp_read_sentinel_auth(const struct resp_config *p, struct resp_conn *w,
                                       struct deadline deadline, redisReply **ret,
                                       pawl_error *error) {
    if (resp_read_reply(w, deadline, ret, error) != OP_OK) return OP_FAILED;
    if ((*ret)->type != REDIS_REPLY_ERROR) return OP_OK;

    redact_echo((*ret)->str, p->sentinel_password);
    return refused(w, *ret, PAWL_EDENIED, "the sentinel does not accept sentinel-password", error);
}

static enum op_result check_server(const struct resp_conn *w, const char *text,
                                   struct resp_handshake *g, pawl_error *error) {
    char mode[16] = "", version[24] = "";
    info(text, "redis_mode", mode, sizeof mode);
    info(text, "redis_version", version, sizeof version);
    if (strcmp(mode, "cluster") == 0)
        error_set(error, PAWL_EUNSUPPORTED, w->node,
                  "%s belongs to a Redis Cluster, which is not supported: a lock there can "
                  "be granted twice; use a single primary, or redlock:",
                  w->node);
    else if (strcmp(mode, "sentinel") == 0)
        error_set(error, PAWL_EINVALID, w->node,
                  "%s is a sentinel: write redis+sentinel://%s/mymaster", w->node, w->node);
    else if (atoi(version) < 5)
        error_set(error, PAWL_EUNSUPPORTED, w->node, "%s runs Redis '%s'; 5 or newer is needed",
                  w->node, version);
    else if (!info(text, "run_id", g->run_id, sizeof g->run_id) || strlen(g->run_id) != 40)
        error_set(error, PAWL_EUNSUPPORTED, w->node, "%s does not tell its run id (INFO server)",
                  w->node);
    else
        return OP_REJECTED;
    return OP_FAILED;
}

static enum op_result check_role(const struct resp_conn *w, const char *text,
                                 struct resp_handshake *g, pawl_error *error) {
    char role[16] = "", host[80] = "?", port[8] = "?", second[41] = "0";
    info(text, "role", role, sizeof role);
    info(text, "master_replid", g->replication_id, sizeof g->replication_id);
    info(text, "master_replid2", second, sizeof second);
    g->promoted = second[strspn(second, "0")];
    if (strcmp(role, "master") == 0) return OP_OK;
    info(text, "master_host", host, sizeof host);
    info(text, "master_port", port, sizeof port);
    g->replica = true;
    error_set(error, PAWL_EUNREACHABLE, w->node,
              "%s is a replica of %s:%s; locks need the primary: name it, or use "
              "redis+sentinel:",
              w->node, host, port);
    return OP_FAILED;
}

void resp_handshake_start(const struct resp_config *p, struct resp_conn *w) {
    char db[16];
    snprintf(db, sizeof db, "%d", p->db);
    if (p->password) resp_append_auth(w, p->user, p->password);
    if (p->db) resp_append_argv(w, (const char *const[]){"SELECT", db, NULL});
    resp_append_argv(w, (const char *const[]){"INFO", "server", NULL});
    resp_append_argv(w, (const char *const[]){"INFO", "replication", NULL});
}

enum op_result resp_handshake_step(const struct resp_config *p, const struct resp_conn *w,
                                   const redisReply *reply, struct resp_handshake *g,
                                   pawl_error *error) {
    static const struct {
        int code;
        const char *what;
    } steps[] = {{PAWL_EDENIED, "the server does not accept the password of the URL"},
                 {PAWL_EINVALID, "it has no such database"},
                 {PAWL_EDENIED, "INFO server is refused"},
                 {PAWL_EDENIED, "INFO replication is refused"}};
    if (g->next == 0 && !p->password) g->next = 1;
    if (g->next == 1 && !p->db) g->next = 2;
    int step = g->next++;
    if (reply->type == REDIS_REPLY_ERROR) {
        redact_echo(reply->str, p->password);
        return refused(w, reply, steps[step].code, steps[step].what, error);
    }
    if (step < 2) return OP_REJECTED;
    if (reply->type == REDIS_REPLY_STRING)
        return step == 2 ? check_server(w, reply->str, g, error)
                         : check_role(w, reply->str, g, error);
    error_set(error, PAWL_EUNREACHABLE, w->node,
              "%s: INFO does not answer with a text: not a Redis server?", w->node);
    return OP_FAILED;
}

enum op_result resp_handshake(const struct resp_config *p, struct resp_conn *w, const char *channel,
                              struct deadline deadline, char ret_run_id[41], pawl_error *error) {
    struct resp_handshake g = {.next = 0};
    resp_handshake_start(p, w);
    if (channel) resp_append_argv(w, (const char *const[]){"SUBSCRIBE", channel, NULL});
    enum op_result result = resp_flush(w, deadline, error) == OP_OK ? OP_REJECTED : OP_FAILED;
    while (result == OP_REJECTED) {
        AUTO_REPLY reply = NULL;
        if (resp_read_reply(w, deadline, &reply, error) != OP_OK) return OP_FAILED;
        result = resp_handshake_step(p, w, reply, &g, error);
    }
    if (result == OP_OK) memcpy(ret_run_id, g.run_id, sizeof g.run_id);
    return result;
}
