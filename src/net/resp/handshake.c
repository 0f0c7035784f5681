#include "net/resp/handshake.h"
#include "base/redact.h"
#include "base/server_version.h"
#include "net/resp/errors.h"
#include <stdio.h>
#include <string.h>

#define ROUTING_PROBES 16 /* a random choice between two servers passes once in 65,536 times */

static const char *current_password(const struct resp_config *config,
                                    struct password_buffer *buffer) {
    return password_read(&config->password_source, config->password, buffer);
}

void resp_append_auth(struct resp_conn *conn, const char *user, const char *password) {
    struct resp_args args = {.n = 0};
    resp_arg_string(&args, "AUTH");
    if (user) resp_arg_string(&args, user);
    resp_arg_string(&args, password);
    resp_append(conn, &args);
}

void resp_info_command(const struct resp_config *config, enum resp_role role, const char *section,
                       struct resp_args *ret) {
    static const char script[] =
        "local allowed, info = pcall(redis.call, 'INFO', ARGV[1]) return allowed and info or ''";
    const char *key = *config->prefix ? config->prefix : "%";

    if (role == RESP_PROXY)
        resp_args_from_argv(ret, (const char *const[]){"EVAL", script, "1", key, section, NULL});
    else
        resp_args_from_argv(ret, (const char *const[]){"INFO", section, NULL});
}

bool resp_info_field(const char *info, const char *key, char *ret, size_t size) {
    size_t n = strlen(key);
    for (const char *match = info; (match = strstr(match, key)); match += n) {
        if ((match != info && match[-1] != '\n') || match[n] != ':') continue;

        const char *value = match + n + 1;
        snprintf(ret, size, "%.*s", (int)strcspn(value, "\r\n"), value);
        return true;
    }
    return false;
}

enum op_result resp_report_refusal(const struct resp_conn *conn, const redisReply *reply, int code,
                                   const char *message, pawl_error *error) {
    if (resp_error_has_code(reply->str, "unknown command") ||
        resp_map_error(conn, reply->str, error) == OP_INDETERMINATE)
        error_set(error, code, conn->node, "%s: %s (%.*s)", conn->node, message,
                  resp_error_safe_length(reply->str), reply->str);
    return OP_FAILED;
}

enum op_result resp_check_sentinel_auth(const struct resp_config *config,
                                        const struct resp_conn *conn, const redisReply *reply,
                                        pawl_error *error) {
    if (reply->type != REDIS_REPLY_ERROR) return OP_OK;

    redact_echo(reply->str, config->sentinel_password);
    return resp_report_refusal(conn, reply, PAWL_EDENIED,
                               "the sentinel does not accept sentinel-password", error);
}

/* Like the other checks, returns OP_REJECTED if the handshake can continue. */
static enum op_result check_mode(const struct resp_conn *conn, const char *mode,
                                 struct resp_handshake *handshake, pawl_error *error) {
    handshake->knows_mode = true;
    handshake->cluster = strcmp(mode, "cluster") == 0;

    if (handshake->cluster && handshake->role == RESP_PRIMARY)
        error_set(error, PAWL_EUNSUPPORTED, conn->node,
                  "%s belongs to a Redis Cluster, or is a proxy; use redis://%s", conn->node,
                  conn->node);
    else if (!handshake->cluster && handshake->role == RESP_CLUSTER_NODE)
        error_set(error, PAWL_EUNREACHABLE, conn->node, "%s is not part of the Redis Cluster",
                  conn->node);
    else if (strcmp(mode, "sentinel") == 0)
        error_set(error, PAWL_EINVALID, conn->node,
                  "%s is a sentinel; use redis+sentinel://%s/mymaster", conn->node, conn->node);
    else
        return OP_REJECTED;
    return OP_FAILED;
}

static enum op_result check_server(const struct resp_config *config, const struct resp_conn *conn,
                                   const char *info, struct resp_handshake *handshake,
                                   pawl_error *error) {
    char mode[16] = "", version[24] = "";
    resp_info_field(info, "redis_mode", mode, sizeof mode);
    resp_info_field(info, "server_mode", mode, sizeof mode); /* Valkey */
    if (*mode && check_mode(conn, mode, handshake, error) == OP_FAILED) return OP_FAILED;

    resp_info_field(info, "redis_version", version, sizeof version);
    resp_info_field(info, "run_id", handshake->run_id, sizeof handshake->run_id);
    if (strspn(handshake->run_id, "0123456789abcdef") != RESP_SERVER_ID_LEN) *handshake->run_id = 0;

    if (server_version_check(conn->node, "Redis", version, MIN_REDIS, error)) return OP_FAILED;
    if (!config->requires_identity || *handshake->run_id) return OP_REJECTED;

    error_set(error, PAWL_EUNSUPPORTED, conn->node,
              "%s does not report run_id in INFO server, which Redlock needs; use redis://",
              conn->node);
    return OP_FAILED;
}

static enum op_result check_role(const struct resp_conn *conn, const char *info,
                                 struct resp_handshake *handshake, pawl_error *error) {
    char role[16] = "", host[80] = "?", port[8] = "?", replid2[RESP_SERVER_ID_SIZE] = "0";
    resp_info_field(info, "role", role, sizeof role);
    resp_info_field(info, "master_replid", handshake->replication_id,
                    sizeof handshake->replication_id);
    resp_info_field(info, "master_replid2", replid2, sizeof replid2);
    handshake->promoted = replid2[strspn(replid2, "0")];
    if (!*role || strcmp(role, "master") == 0 || handshake->cluster) return OP_REJECTED;

    resp_info_field(info, "master_host", host, sizeof host);
    resp_info_field(info, "master_port", port, sizeof port);
    handshake->replica = true;
    error_set(error, PAWL_EUNREACHABLE, conn->node,
              "%s is a replica of %s:%s; connect to the primary or use redis+sentinel://",
              conn->node, host, port);
    return OP_FAILED;
}

/* All INFO scripts name the same key. A proxy that sends them to different servers balances
 * requests without regard to keys, as Envoy does by default. */
static enum op_result check_routing(const struct resp_conn *conn, const char *info,
                                    struct resp_handshake *handshake, pawl_error *error) {
    char run_id[sizeof handshake->run_id] = "";
    resp_info_field(info, "run_id", run_id, sizeof run_id);
    bool same = !*handshake->run_id || strcmp(run_id, handshake->run_id) == 0;

    /* Forget the run ID after the last probe. A later command may legitimately reach another
     * server, or the same one after a restart. */
    if (++handshake->n_probes == ROUTING_PROBES) *handshake->run_id = 0;
    if (same) return OP_REJECTED;

    error_set(error, PAWL_EUNSAFE, conn->node,
              "%s is a proxy that sends one key to several servers, so each of them could grant "
              "the same lock; let it choose servers by key (Envoy: lb_policy MAGLEV or RING_HASH)",
              conn->node);
    return OP_FAILED;
}

/* Returns "" if the reply has no such field, as on a server without HELLO. */
static const char *hello_field(const redisReply *reply, const char *key) {
    for (size_t i = 0; i + 1 < reply->elements; i += 2) {
        const char *name = reply->element[i]->str;
        const char *value = reply->element[i + 1]->str;
        if (name && value && strcmp(name, key) == 0) return value;
    }
    return "";
}

bool resp_reports_replica(const struct resp_conn *conn, const redisReply *reply,
                          pawl_error *error) {
    char info_role[16] = "";
    if (reply->str) resp_info_field(reply->str, "role", info_role, sizeof info_role);
    if (strcmp(info_role, "slave") != 0 && strcmp(hello_field(reply, "role"), "replica") != 0)
        return false;

    error_set(error, PAWL_EUNREACHABLE, conn->node,
              "%s is a replica; connect to the primary or use redis+sentinel://", conn->node);
    return true;
}

static enum op_result check_hello(const struct resp_conn *conn, const redisReply *reply,
                                  struct resp_handshake *handshake, pawl_error *error) {
    if (!handshake->knows_mode &&
        check_mode(conn, hello_field(reply, "mode"), handshake, error) == OP_FAILED)
        return OP_FAILED;

    /* A proxy that answers under its own name does not report the server's version, so the check
     * applies only to the name "redis". */
    if (strcmp(hello_field(reply, "server"), "redis") == 0 &&
        server_version_check(conn->node, "Redis", hello_field(reply, "version"), MIN_REDIS, error))
        return OP_FAILED;

    handshake->has_hello = *hello_field(reply, "role") != '\0';
    handshake->replica = !handshake->cluster && resp_reports_replica(conn, reply, error);
    return handshake->replica ? OP_FAILED : OP_OK;
}

static bool sends_hello(const struct resp_config *config, enum resp_role role) {
    return !config->requires_identity && role != RESP_PROXY;
}

void resp_handshake_start(const struct resp_config *config, enum resp_role role,
                          struct resp_conn *conn) {
    char db[16];
    snprintf(db, sizeof db, "%d", config->db);

    AUTO_PASSWORD buffer;
    if (config->password) resp_append_auth(conn, config->user, current_password(config, &buffer));
    if (config->db) resp_append_argv(conn, (const char *const[]){"SELECT", db, NULL});

    struct resp_args info;
    resp_info_command(config, role, "server", &info);
    resp_append(conn, &info);
    for (int i = 0; role == RESP_PROXY && i < ROUTING_PROBES; i++)
        resp_append(conn, &info);
    resp_info_command(config, role, "replication", &info);
    resp_append(conn, &info);
    if (sends_hello(config, role))
        resp_append_argv(conn, (const char *const[]){"HELLO", "2", NULL});
}

enum op_result resp_handshake_step(const struct resp_config *config, const struct resp_conn *conn,
                                   const redisReply *reply, struct resp_handshake *handshake,
                                   pawl_error *error) {
    static const struct {
        int code;
        const char *message;
    } failures[] = {
        [RESP_STEP_AUTH] = {PAWL_EDENIED, "the server does not accept the password in the URL"},
        [RESP_STEP_SELECT] = {PAWL_EINVALID, "the server has no such database"},
        [RESP_STEP_SERVER] = {PAWL_EDENIED, "the server refused INFO server"},
        [RESP_STEP_ROUTING] = {PAWL_EDENIED, "the server refused INFO server"},
        [RESP_STEP_ROLE] = {PAWL_EDENIED, "the server refused INFO replication"},
    };

    if (handshake->next == RESP_STEP_AUTH && !config->password) handshake->next++;
    if (handshake->next == RESP_STEP_SELECT && !config->db) handshake->next++;
    if (handshake->next == RESP_STEP_ROUTING &&
        (handshake->role != RESP_PROXY || handshake->n_probes == ROUTING_PROBES))
        handshake->next++;

    int step = handshake->next;
    if (step != RESP_STEP_ROUTING) handshake->next++;
    if (step == RESP_STEP_HELLO) return check_hello(conn, reply, handshake, error);

    bool optional = step >= RESP_STEP_SERVER && sends_hello(config, handshake->role);
    if (optional && resp_reply_is_restriction(reply)) return OP_REJECTED;

    if (reply->type == REDIS_REPLY_ERROR) {
        AUTO_PASSWORD buffer;
        redact_echo(reply->str, current_password(config, &buffer));
        if (step >= RESP_STEP_SERVER && handshake->role == RESP_PROXY)
            return resp_report_refusal(conn, reply, PAWL_EUNREACHABLE,
                                       "the proxy cannot run a script on its server", error);
        return resp_report_refusal(conn, reply, failures[step].code, failures[step].message, error);
    }

    if (step == RESP_STEP_AUTH || step == RESP_STEP_SELECT) return OP_REJECTED;

    /* A section can be empty, but it is never a single word, such as OK. */
    if (reply->type != REDIS_REPLY_STRING || (*reply->str && !strpbrk(reply->str, ":\n"))) {
        error_set(error, PAWL_EUNREACHABLE, conn->node,
                  "%s: unexpected reply to INFO; check that this is a Redis server", conn->node);
        return OP_FAILED;
    }

    if (step == RESP_STEP_SERVER) return check_server(config, conn, reply->str, handshake, error);
    if (step == RESP_STEP_ROUTING) return check_routing(conn, reply->str, handshake, error);
    if (check_role(conn, reply->str, handshake, error) == OP_FAILED) return OP_FAILED;
    return sends_hello(config, handshake->role) ? OP_REJECTED : OP_OK;
}
