/* Checks whether a Redis server is configured safely for locks. Checks that need INFO or CONFIG GET
 * are skipped if the server refuses the command or omits the field. */
#include "backends/redis/doctor.h"
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "net/drive.h"
#include "net/resolve.h"
#include "net/resp/doctor.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include "pawl.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    BALANCER_PROBES = 4,
    MIN_SENTINELS = 3,
    MAX_SENTINELS = 32,
    SENTINEL_ID_SIZE = 48,
};

struct doctor {
    struct backend_conn *conn;
    struct redis_node *node;
    struct resp_doctor server;
};

/* R01: Information: the server's version. */
static void check_version(const struct doctor *doctor) {
    if (!resp_doctor_require(&doctor->server, "redis_version", "R01", "server")) return;

    char version[RESP_INFO_VALUE_SIZE], observed[160];
    bool valkey = *resp_doctor_text(&doctor->server, "valkey_version", version);
    if (!valkey) resp_doctor_text(&doctor->server, "redis_version", version);
    snprintf(observed, sizeof observed, "%s %.60s, %s", valkey ? "Valkey" : "Redis", version,
             doctor->conn->clustered ? "cluster" : "primary");
    resp_doctor_report(&doctor->server, "R01", PAWL_CHECK_OK, "server", observed, "", "");
}

/* R02: The primary has replicas, but the URL does not follow a failover. A promoted replica can
 * grant a held lock. */
static void check_replicas(const struct doctor *doctor) {
    if (!resp_doctor_require(&doctor->server, "connected_slaves", "R02", "replicas")) return;

    char observed[RESP_INFO_VALUE_SIZE];
    long long n = resp_doctor_number(&doctor->server, "connected_slaves");
    bool monitored = doctor->conn->config->master != NULL;
    snprintf(observed, sizeof observed, "%lld replicas%s", n,
             monitored ? ", monitored by sentinels" : "");
    bool follows_failover = monitored || doctor->conn->clustered;
    resp_doctor_report(
        &doctor->server, "R02", n && !follows_failover ? PAWL_CHECK_UNSAFE : PAWL_CHECK_OK,
        "replicas", observed,
        "replication is asynchronous, so a promoted replica may grant a lock that is still held",
        "use redis+sentinel:// so that pawl follows a failover, and protect the resource with a "
        "fence");
}

/* INFO has min_slaves_good_slaves only if min-replicas-to-write is set.
 *
 * R18: `min-replicas-to-write` is set, but this server does not apply it to locks. */
static void check_min_replicas(const struct doctor *doctor) {
    char text[RESP_INFO_VALUE_SIZE];
    if (!*resp_doctor_text(&doctor->server, "min_slaves_good_slaves", text)) return;

    bool applies = resp_doctor_number(&doctor->server, "redis_version") >= 7;
    resp_doctor_report(
        &doctor->server, "R18", applies ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "minimum replicas",
        "min-replicas-to-write is set",
        "Redis ignores it in scripts before 7.0, so an isolated primary still grants locks",
        "upgrade to Redis 7.0 or newer");
}

/* R05: `appendonly` is off, so a restart forgets held locks. */
static void check_persistence(const struct doctor *doctor) {
    if (!resp_doctor_require(&doctor->server, "aof_enabled", "R05", "persistence")) return;

    bool aof = resp_doctor_number(&doctor->server, "aof_enabled") != 0;
    resp_doctor_report(
        &doctor->server, "R05", aof ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "persistence",
        aof ? "appendonly yes" : "appendonly no",
        "a restart loses all locks, so a lock can have two holders for up to one TTL (tokens "
        "still increase)",
        "set appendonly yes, or protect the resource with a fence");
}

static enum op_result run_on_node(const struct doctor *doctor, const char *name,
                                  struct resp_args *args, struct deadline deadline,
                                  redisReply **ret, pawl_error *error) {
    const struct redis_command command = {
        .args = args,
        .node = doctor->node,
        .deadline = deadline,
        .action = "run",
        .name = name,
        .error = error,
    };
    return redis_run(doctor->conn, &command, ret);
}

/* Without the append-only file, R05 already reports that a restart loses all locks.
 *
 * R10: `appendfsync` lets a crash lose the latest writes. */
static enum op_result check_appendfsync(const struct doctor *doctor, struct deadline deadline,
                                        pawl_error *error) {
    AUTO_REPLY reply = NULL;
    pawl_error cause = PAWL_ERROR_INIT;
    struct resp_args args;
    resp_args_from_argv(&args, (const char *const[]){"CONFIG", "GET", "appendfsync", NULL});
    enum op_result result = run_on_node(doctor, "CONFIG", &args, deadline, &reply, &cause);
    if (!reply) {
        error_copy(error, &cause);
        return result;
    }

    const char *value = resp_doctor_setting(reply);
    if (!value) {
        resp_doctor_report(&doctor->server, "R10", PAWL_CHECK_SKIPPED, "appendfsync",
                           "CONFIG GET appendfsync is not allowed for this user", NULL, NULL);
        return OP_OK;
    }

    char observed[RESP_INFO_VALUE_SIZE];
    bool ok = strcmp(value, "always") == 0 || !resp_doctor_number(&doctor->server, "aof_enabled");
    snprintf(observed, sizeof observed, "appendfsync %.20s", value);
    resp_doctor_report(&doctor->server, "R10", ok ? PAWL_CHECK_OK : PAWL_CHECK_WARNING,
                       "appendfsync", observed,
                       "a host crash can lose the grants of the last second or more",
                       "run CONFIG SET appendfsync always, or protect the resource with a fence");
    return OP_OK;
}

/* Uses a separate connection, because a subscribed connection cannot run other commands. */
static void check_channel_permissions(const struct doctor *doctor, struct deadline deadline,
                                      struct resp_acl_report *missing) {
    struct backend_conn *conn;
    if (redis_connect(doctor->conn->backend, deadline, &conn, NULL) != OP_OK) return;

    /* In a cluster, the link to the first node may have been closed as unneeded. */
    struct redis_node *node = conn->node;
    if (conn->cluster) redis_cluster_use_node(conn->cluster, node);
    resp_acl_check_channel(conn->config, &node->link, deadline, missing);
    redis_disconnect(conn, CLOSE_NORMAL);
}

static enum op_result check_permissions(const struct doctor *doctor, struct deadline deadline,
                                        pawl_error *error) {
    struct resp_acl_report missing = {.affects_locking = false};
    int services = RESP_ACL_REDIS | (doctor->conn->cluster ? RESP_ACL_CLUSTER : 0);
    enum op_result result = resp_acl_check(doctor->conn->config, services, &doctor->node->link,
                                           deadline, &missing, error);
    if (result != OP_OK) return result;

    check_channel_permissions(doctor, deadline, &missing);
    resp_doctor_report_permissions(&doctor->server, &missing);
    return OP_OK;
}

/* The result of contacting every sentinel in the URL. */
struct sentinel_survey {
    char ids[MAX_SENTINELS][SENTINEL_ID_SIZE];
    size_t n_ids;
    size_t n_duplicates;
    size_t n_unreachable;
    size_t n_on_primary_host;
    char unreachable[200]; /* The addresses, formatted for the finding. */
};

static void record_sentinel_id(struct sentinel_survey *survey, const char *id) {
    for (size_t i = 0; i < survey->n_ids; i++)
        if (strcmp(survey->ids[i], id) == 0) {
            survey->n_duplicates++;
            return;
        }
    if (survey->n_ids < MAX_SENTINELS)
        snprintf(survey->ids[survey->n_ids++], SENTINEL_ID_SIZE, "%s", id);
}

/* Returns whether the sentinel is reachable, even if it refuses the command. */
static bool survey_sentinel(const struct doctor *doctor, const struct url_host *host,
                            struct deadline deadline, struct sentinel_survey *survey) {
    AUTO_REPLY id = NULL;
    struct resp_link link = {.state = LINK_CLOSED};
    resp_link_open(&link, doctor->conn->config, host, RESP_SENTINEL);
    resp_link_send_argv(&link, (const char *const[]){"SENTINEL", "MYID", NULL}, resp_store_reply,
                        &id);
    if (!resp_link_wait(&link, deadline)) return false;

    char primary[64], address[64];
    resolve_peer(doctor->node->link.resp.fd, primary);
    resolve_peer(link.resp.fd, address);
    survey->n_on_primary_host += *address && strcmp(address, primary) == 0;
    if (id->type == REDIS_REPLY_STRING) record_sentinel_id(survey, id->str);
    resp_link_close(&link, CLOSE_NORMAL);
    return true;
}

static void survey_sentinels(const struct doctor *doctor, struct deadline deadline,
                             struct sentinel_survey *survey) {
    const struct resp_config *config = doctor->conn->config;

    for (size_t i = 0; i < config->n_hosts; i++) {
        struct deadline share = deadline_share(deadline, 2 * (int)(config->n_hosts - i));
        if (survey_sentinel(doctor, &config->hosts[i], share, survey)) continue;

        size_t used = strlen(survey->unreachable);
        snprintf(survey->unreachable + used, sizeof survey->unreachable - used, "%s%.80s:%d",
                 survey->n_unreachable++ ? ", " : "; unreachable: ", config->hosts[i].host,
                 config->hosts[i].port);
    }
}

/* R15: The sentinels are too few, duplicated, unreachable, or all on the primary's host. A
 * failover may not work. */
static void check_sentinels(const struct doctor *doctor, struct deadline deadline) {
    char observed[400], duplicates[64] = "";
    struct sentinel_survey survey = {.n_ids = 0};
    size_t n = doctor->conn->config->n_hosts;
    if (!doctor->conn->config->master) return;

    survey_sentinels(doctor, deadline, &survey);
    bool too_few = n - survey.n_duplicates < MIN_SENTINELS;
    bool all_on_primary_host = survey.n_on_primary_host == n;
    if (survey.n_duplicates)
        snprintf(duplicates, sizeof duplicates, ", but only %zu distinct by ID",
                 n - survey.n_duplicates);
    snprintf(observed, sizeof observed, "the URL names %zu%s%s%s", n, duplicates,
             survey.unreachable, all_on_primary_host ? "; all are on the primary's host" : "");

    const char *reason = NULL;
    const char *fix = "run three sentinels on different hosts and list all of them in the URL";
    if (n - survey.n_duplicates == 1) {
        reason = "after a failover, a single sentinel can name the old primary, whose tokens can "
                 "make a fence refuse every later holder";
    } else if (too_few) {
        reason = "with fewer than three sentinels, losing one can prevent a failover";
    } else if (survey.n_duplicates) {
        reason = "a sentinel is listed twice, or two sentinels share an ID and count as one";
    } else if (survey.n_unreachable) {
        reason = "losing another sentinel may prevent a failover or the discovery of the primary";
        fix = "restore the unreachable sentinels";
    } else if (all_on_primary_host) {
        reason = "if that host fails, no sentinel is left to promote a replica";
    }

    resp_doctor_report(&doctor->server, "R15", reason ? PAWL_CHECK_WARNING : PAWL_CHECK_OK,
                       "sentinels", observed, reason, fix);
}

/* R19: The address is a proxy, so only one server behind it was checked. */
static void report_proxy(const struct doctor *doctor) {
    resp_doctor_report(
        &doctor->server, "R19", PAWL_CHECK_WARNING, "proxy",
        "only one server behind it was checked, and not for appendfsync or permissions",
        "waiters poll, and a proxy that moves keys to another server can grant a lock twice",
        "connect to the server directly, or turn off the ejection of failed servers in the proxy "
        "and run pawl doctor on each server");
}

/* No single connection shows that a load balancer has several servers behind it, so this compares
 * the run IDs of several.
 *
 * R20: Connections to the address reach different primaries, and each can grant the same lock. */
static void check_single_server(const struct doctor *doctor, struct deadline deadline) {
    const char *run_id = doctor->node->link.handshake.run_id;
    if (doctor->conn->clustered || doctor->conn->config->master || !*run_id) return;

    bool same = true;
    for (int i = 0; i < BALANCER_PROBES && same; i++) {
        struct backend_conn *other;
        if (redis_connect(doctor->conn->backend, deadline, &other, NULL) != OP_OK) return;
        same = strcmp(other->node->link.handshake.run_id, run_id) == 0;
        redis_disconnect(other, CLOSE_NORMAL);
    }
    if (same) return;

    resp_doctor_report(&doctor->server, "R20", PAWL_CHECK_UNSAFE, "address",
                       "connections to it reach different primaries",
                       "each of them can grant the same lock",
                       "let the address lead to one primary, or name the servers in redlock://");
}

enum op_result redis_check_node(struct backend_conn *conn, struct redis_node *node,
                                doctor_report_fn *callback, void *data, struct deadline deadline,
                                pawl_error *error) {
    AUTO_REPLY reply = NULL;
    struct doctor doctor = {
        .conn = conn, .node = node, .server = {.callback = callback, .data = data}};
    pawl_error cause = PAWL_ERROR_INIT;
    struct resp_args args;
    resp_info_command(conn->config, node->link.handshake.role, "default", &args);
    enum op_result result = run_on_node(&doctor, "INFO", &args, deadline, &reply, &cause);
    if (result != OP_OK && !resp_reply_is_restriction(reply)) {
        error_copy(error, &cause);
        return result;
    }
    if (!reply->str) return redis_protocol_error(conn, error);

    doctor.server.info = result == OP_OK ? reply->str : "";
    check_version(&doctor);
    check_replicas(&doctor);
    check_min_replicas(&doctor);
    resp_doctor_check_storage(&doctor.server);
    check_persistence(&doctor);
    check_sentinels(&doctor, deadline);
    if (conn->proxied) {
        report_proxy(&doctor);
        return OP_OK;
    }

    check_single_server(&doctor, deadline);
    result = check_appendfsync(&doctor, deadline, error);
    return result == OP_OK ? check_permissions(&doctor, deadline, error) : result;
}

/* R16: Tokens follow the clock rule, so an old primary can issue higher ones than the new one. */
static void report_clock_rule(const struct doctor *doctor, const struct token_info *counter) {
    const char *observed = "needed because scripts cannot read the server's identity with INFO; "
                           "this user's first lock selects it for all clients of the prefix";
    const char *fix = "allow INFO for this user, or accept the rule with token=clock in the URL";
    bool accepted = doctor->conn->backend->token_rule == TOKEN_RULE_CLOCK;

    if (accepted) {
        observed = "selected by the URL";
    } else if (doctor->conn->spread) {
        observed = "needed because the locks are spread over the cluster";
        fix = "use a prefix with a hash tag, or accept the rule with token=clock in the URL";
    } else if (redis_may_be_sharded(doctor->conn)) {
        observed = "needed behind a proxy; the first lock selects it for all clients of the prefix";
        fix = "connect to the server directly, or accept the rule with token=clock in the URL";
    } else if (strcmp(counter->stored_id, RULE_CLOCK) == 0) {
        observed = "selected by a client without INFO in scripts or with token=clock";
        fix = "accept the rule with token=clock in the URL; or allow INFO for all users and run "
              "pawl token advance with token=count in the URL";
    }

    resp_doctor_report(
        &doctor->server, "R16", accepted ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "clock rule",
        observed,
        "tokens can decrease after a failover to a server whose clock is behind, and a former "
        "primary can issue higher tokens than its successor",
        fix);
}

void redis_check_token_rule(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                            struct deadline deadline) {
    const struct doctor doctor = {.conn = conn, .server = {.callback = callback, .data = data}};
    struct token_info counter = {.server_id = RULE_CLOCK};

    /* If the counter cannot be read, this check reports nothing, because the checks that all
     * backends share report that. */
    bool has_one_counter = !conn->spread && !redis_may_be_sharded(conn);
    if (has_one_counter && redis_tokens(conn, false, 0, deadline, &counter, NULL) != OP_OK) return;

    if (strcmp(counter.server_id, RULE_CLOCK) == 0)
        report_clock_rule(&doctor, &counter);
    else
        resp_doctor_report(&doctor.server, "R16", PAWL_CHECK_OK, "count rule",
                           "scripts can read the server's identity", "", "");
}
