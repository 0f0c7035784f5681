/* Checks whether a Redis server is configured safely for locks. Checks that need INFO or CONFIG GET
 * are skipped if the server refuses the command or omits the field. */
#include "backends/redis/doctor.h"
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "net/resolve.h"
#include "net/resp/acl.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include "pawl.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    MIN_SENTINELS = 3,
    MAX_SENTINELS = 32,
    SENTINEL_ID_SIZE = 48,
    VALUE_SIZE = 96,
    MEMORY_WARNING_PERCENT = 90,
    CONNECTIONS_WARNING_PERCENT = 80,
};

struct doctor {
    struct backend_conn *conn;
    struct redis_node *node;
    const char *info;
    doctor_report_fn *callback;
    void *data;
};

static void report(const struct doctor *doctor, const char *id, int level, const char *subject,
                   const char *observed, const char *reason, const char *fix) {
    bool ok = level == PAWL_CHECK_OK;
    struct doctor_finding finding = {id, level, subject, observed, ok ? "" : reason, ok ? "" : fix};
    doctor->callback(&finding, doctor->data);
}

/* Returns `ret`, which is empty if INFO has no such field. */
static const char *info_text(const struct doctor *doctor, const char *key, char ret[VALUE_SIZE]) {
    *ret = 0;
    resp_info_field(doctor->info, key, ret, VALUE_SIZE);
    return ret;
}

static long long info_number(const struct doctor *doctor, const char *key) {
    char text[VALUE_SIZE];
    return atoll(info_text(doctor, key, text));
}

/* Reports the check as skipped unless INFO has the field. */
static bool require_field(const struct doctor *doctor, const char *key, const char *id,
                          const char *subject) {
    char text[VALUE_SIZE];
    if (*info_text(doctor, key, text)) return true;

    snprintf(text, sizeof text, "INFO does not report %s", key);
    report(doctor, id, PAWL_CHECK_SKIPPED, subject,
           *doctor->info ? text : "INFO is not allowed for this user", "", "");
    return false;
}

static void check_version(const struct doctor *doctor) {
    if (!require_field(doctor, "redis_version", "R01", "server")) return;

    char version[VALUE_SIZE], observed[160];
    bool valkey = *info_text(doctor, "valkey_version", version);
    if (!valkey) info_text(doctor, "redis_version", version);
    snprintf(observed, sizeof observed, "%s %.60s, %s", valkey ? "Valkey" : "Redis", version,
             doctor->conn->cluster ? "cluster" : "primary");
    report(doctor, "R01", PAWL_CHECK_OK, "server", observed, "", "");
}

static void check_replicas(const struct doctor *doctor) {
    if (!require_field(doctor, "connected_slaves", "R02", "replicas")) return;

    char observed[VALUE_SIZE];
    long long n = info_number(doctor, "connected_slaves");
    bool monitored = doctor->conn->config->master != NULL;
    snprintf(observed, sizeof observed, "%lld replicas%s", n,
             monitored ? ", monitored by sentinels" : "");
    bool follows_failover = monitored || doctor->conn->cluster;
    report(doctor, "R02", n && !follows_failover ? PAWL_CHECK_UNSAFE : PAWL_CHECK_OK, "replicas",
           observed,
           "replication is asynchronous, so a promoted replica may grant a lock that is still held",
           "use redis+sentinel:// so that pawl follows a failover, and protect the resource with a "
           "guard or --seal");
}

/* INFO has min_slaves_good_slaves only if min-replicas-to-write is set. */
static void check_min_replicas(const struct doctor *doctor) {
    char text[VALUE_SIZE];
    if (!*info_text(doctor, "min_slaves_good_slaves", text)) return;

    bool applies = info_number(doctor, "redis_version") >= 7;
    report(doctor, "R18", applies ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "minimum replicas",
           "min-replicas-to-write is set",
           "Redis ignores it in scripts before 7.0, so an isolated primary still grants locks",
           "upgrade to Redis 7.0 or newer");
}

static void check_eviction(const struct doctor *doctor) {
    if (!require_field(doctor, "maxmemory_policy", "R03", "eviction")) return;

    char policy[VALUE_SIZE], observed[160];
    long long limit = info_number(doctor, "maxmemory");
    bool evicts = strcmp(info_text(doctor, "maxmemory_policy", policy), "noeviction") != 0;
    snprintf(observed, sizeof observed, "maxmemory %lld, policy %.60s", limit, policy);

    int level = PAWL_CHECK_OK;
    if (evicts) level = limit ? PAWL_CHECK_UNSAFE : PAWL_CHECK_WARNING;
    report(doctor, "R03", level, "eviction", observed,
           limit ? "when memory is full, Redis may evict held locks and the token counter"
                 : "once maxmemory is set, Redis may evict held locks",
           "run CONFIG SET maxmemory-policy noeviction, or use a separate server for locks");
}

static void check_memory(const struct doctor *doctor) {
    if (!require_field(doctor, "maxmemory", "R04", "memory")) return;

    char observed[VALUE_SIZE];
    long long limit = info_number(doctor, "maxmemory");
    long long used = info_number(doctor, "used_memory");
    long long percent = limit ? used * 100 / limit : 0;
    if (limit)
        snprintf(observed, sizeof observed, "%lld bytes are used, maxmemory is %lld", used, limit);
    else
        snprintf(observed, sizeof observed, "no limit is set");
    report(doctor, "R04", percent >= MEMORY_WARNING_PERCENT ? PAWL_CHECK_WARNING : PAWL_CHECK_OK,
           "memory", observed, "Redis cannot grant locks when its memory is full",
           "raise maxmemory, or use a separate server for locks");
}

static void check_persistence(const struct doctor *doctor) {
    if (!require_field(doctor, "aof_enabled", "R05", "persistence")) return;

    char status[VALUE_SIZE];
    bool aof = info_number(doctor, "aof_enabled") != 0;
    report(doctor, "R05", aof ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "persistence",
           aof ? "appendonly yes" : "appendonly no",
           "a restart loses all locks, so a lock can have two holders for up to one TTL (tokens "
           "still increase)",
           "set appendonly yes, or protect the resource with a guard");

    bool save_failed = strcmp(info_text(doctor, "rdb_last_bgsave_status", status), "err") == 0 ||
                       strcmp(info_text(doctor, "aof_last_write_status", status), "err") == 0;
    report(doctor, "R06", save_failed ? PAWL_CHECK_UNSAFE : PAWL_CHECK_OK, "last write to disk",
           save_failed ? "failed" : "succeeded",
           "Redis refuses every write while it cannot save (MISCONF)",
           "check the Redis log for a full disk or a permission error");

    bool loading = info_number(doctor, "loading") != 0;
    if (loading)
        report(doctor, "R07", PAWL_CHECK_WARNING, "loading", "the server is loading its data",
               "locks cannot be acquired during loading", "wait until loading has finished");
}

static void check_connections(const struct doctor *doctor) {
    if (!require_field(doctor, "maxclients", "R08", "connections")) return;

    char observed[VALUE_SIZE];
    long long connected = info_number(doctor, "connected_clients"),
              limit = info_number(doctor, "maxclients");

    snprintf(observed, sizeof observed, "%lld of %lld", connected, limit);
    report(doctor, "R08",
           limit && connected * 100 / limit >= CONNECTIONS_WARNING_PERCENT ? PAWL_CHECK_WARNING
                                                                           : PAWL_CHECK_OK,
           "connections", observed, "a client that cannot connect cannot acquire or renew locks",
           "raise maxclients");
}

static enum op_result run_on_node(const struct doctor *doctor, const char *const argv[],
                                  struct deadline deadline, redisReply **ret, pawl_error *error) {
    const struct redis_command command = {
        .node = doctor->node,
        .deadline = deadline,
        .action = "run",
        .name = argv[0],
        .error = error,
    };
    return redis_run_argv(doctor->conn, command, argv, ret);
}

/* Runs a command and copies its reply as text. For CONFIG GET, copies the setting's value. */
static enum op_result run_command(const struct doctor *doctor, const char *const argv[],
                                  struct deadline deadline, char ret[VALUE_SIZE], bool *ret_allowed,
                                  pawl_error *error) {
    AUTO_REPLY reply = NULL;
    *ret = 0;
    pawl_error cause = PAWL_ERROR_INIT;
    enum op_result result = run_on_node(doctor, argv, deadline, &reply, &cause);
    if (!reply) {
        error_copy(error, &cause);
        return result;
    }

    *ret_allowed = reply->type != REDIS_REPLY_ERROR;
    const redisReply *value =
        reply->type == REDIS_REPLY_ARRAY && reply->elements > 1 ? reply->element[1] : reply;
    if (value->str) snprintf(ret, VALUE_SIZE, "%.90s", value->str);
    return OP_OK;
}

struct setting {
    const char *id;
    const char *key;
    const char *expected;
    bool only_with_aof;
    const char *reason;
    const char *fix;
};

static const struct setting recommended[] = {
    {"R09", "timeout", "0", false,
     "Redis closes idle connections, so waits and renewals may have to reconnect",
     "run CONFIG SET timeout 0"},
    {"R10", "appendfsync", "always", true,
     "a host crash can lose the grants of the last second or more",
     "run CONFIG SET appendfsync always, or protect the resource with a guard"},
};

static enum op_result check_settings(const struct doctor *doctor, struct deadline deadline,
                                     pawl_error *error) {
    bool aof = info_number(doctor, "aof_enabled") != 0;
    for (size_t i = 0; i < sizeof recommended / sizeof *recommended; i++) {
        const struct setting *setting = &recommended[i];
        char value[VALUE_SIZE], observed[160];
        bool allowed;
        enum op_result result =
            run_command(doctor, (const char *const[]){"CONFIG", "GET", setting->key, NULL},
                        deadline, value, &allowed, error);
        if (result != OP_OK) return result;

        if (!allowed) {
            snprintf(observed, sizeof observed, "CONFIG GET %s is not allowed for this user",
                     setting->key);
            report(doctor, setting->id, PAWL_CHECK_SKIPPED, setting->key, observed, "", "");
            continue;
        }

        bool ok = strcmp(value, setting->expected) == 0 || (setting->only_with_aof && !aof);
        snprintf(observed, sizeof observed, "%s %s", setting->key, value);
        report(doctor, setting->id, ok ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, setting->key, observed,
               setting->reason, setting->fix);
    }
    return OP_OK;
}

static enum op_result check_notifications(const struct doctor *doctor, struct deadline deadline,
                                          pawl_error *error) {
    char channel[RESP_PREFIX_MAX + 32], reply[VALUE_SIZE];
    bool allowed;
    snprintf(channel, sizeof channel, "%s%%w:0000000000000000", doctor->conn->config->prefix);
    enum op_result result = run_command(doctor, (const char *const[]){"PUBLISH", channel, "", NULL},
                                        deadline, reply, &allowed, error);
    if (result != OP_OK) return result;

    char fix[RESP_PREFIX_MAX + 64];
    snprintf(fix, sizeof fix, "ACL SETUSER ... +publish +subscribe &%s*",
             doctor->conn->config->prefix);
    report(doctor, "R11", allowed ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "notifications",
           allowed ? "PUBLISH is allowed" : reply,
           "waiters are not notified of a release, so they can take several seconds to notice it",
           fix);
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

/* Reports all missing permissions together, so that an administrator can grant them in one step. */
static enum op_result check_permissions(const struct doctor *doctor, struct deadline deadline,
                                        pawl_error *error) {
    struct resp_acl_report missing = {.affects_locking = false};
    char fix[440];
    int services = RESP_ACL_REDIS | (doctor->conn->cluster ? RESP_ACL_CLUSTER : 0);
    enum op_result result = resp_acl_check(doctor->conn->config, services, &doctor->node->link,
                                           deadline, &missing, error);
    if (result != OP_OK) return result;

    check_channel_permissions(doctor, deadline, &missing);
    snprintf(fix, sizeof fix, "ACL SETUSER ... %s", missing.text);
    report(doctor, "R12", resp_acl_level(&missing), "permissions",
           *missing.text ? missing.text : "all required permissions are granted",
           resp_acl_reason(&missing), fix);
    return OP_OK;
}

static void check_security(const struct doctor *doctor) {
    const struct resp_config *config = doctor->conn->config;
    bool remote = false;

    for (size_t i = 0; i < config->n_hosts; i++)
        remote |= !resolve_is_loopback(config->hosts[i].host);

    const char *encryption =
        remote ? "none, and the server is remote" : "none, but the server is local";
    if (config->tls) encryption = "TLS with a verified server certificate";
    report(doctor, "R13", remote && !config->tls ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "encryption",
           encryption,
           "an attacker on the network can read the password and impersonate the server",
           "use rediss:// with cacert=");

    report(doctor, "R14", remote && !config->password ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "login",
           config->password ? "with a password" : "none",
           "any client that can reach the server can delete locks",
           "create a user with the ACL that pawl doctor --acl prints");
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

/* Returns a deadline that allows 1/n of the remaining time. */
static struct deadline split_deadline(struct deadline deadline, size_t n) {
    int64_t now = clock_now_ns();
    if (deadline.at_ns != INT64_MAX) deadline.at_ns = now + (deadline.at_ns - now) / (int64_t)n;
    return deadline;
}

static void survey_sentinels(const struct doctor *doctor, struct deadline deadline,
                             struct sentinel_survey *survey) {
    const struct resp_config *config = doctor->conn->config;

    for (size_t i = 0; i < config->n_hosts; i++) {
        struct deadline share = split_deadline(deadline, 2 * (config->n_hosts - i));
        if (survey_sentinel(doctor, &config->hosts[i], share, survey)) continue;

        size_t used = strlen(survey->unreachable);
        snprintf(survey->unreachable + used, sizeof survey->unreachable - used, "%s%.80s:%d",
                 survey->n_unreachable++ ? ", " : "; unreachable: ", config->hosts[i].host,
                 config->hosts[i].port);
    }
}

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
    if (too_few) {
        reason = "with fewer than three sentinels, losing one can prevent a failover";
    } else if (survey.n_duplicates) {
        reason = "a sentinel is listed twice, or two sentinels share an ID and count as one";
    } else if (survey.n_unreachable) {
        reason = "losing another sentinel may prevent a failover or the discovery of the primary";
        fix = "restore the unreachable sentinels";
    } else if (all_on_primary_host) {
        reason = "if that host fails, no sentinel is left to promote a replica";
    }

    report(doctor, "R15", reason ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "sentinels", observed,
           reason, fix);
}

enum op_result redis_check_node(struct backend_conn *conn, struct redis_node *node,
                                doctor_report_fn *callback, void *data, struct deadline deadline,
                                pawl_error *error) {
    AUTO_REPLY reply = NULL;
    struct doctor doctor = {.conn = conn, .node = node, .callback = callback, .data = data};
    pawl_error cause = PAWL_ERROR_INIT;
    enum op_result result =
        run_on_node(&doctor, (const char *const[]){"INFO", NULL}, deadline, &reply, &cause);
    if (result != OP_OK && !resp_reply_is_restriction(reply)) {
        error_copy(error, &cause);
        return result;
    }
    if (!reply->str) return redis_protocol_error(conn, error);

    doctor.info = result == OP_OK ? reply->str : "";
    check_version(&doctor);
    check_replicas(&doctor);
    check_min_replicas(&doctor);
    check_eviction(&doctor);
    check_memory(&doctor);
    check_persistence(&doctor);
    check_connections(&doctor);
    check_security(&doctor);
    check_sentinels(&doctor, deadline);
    result = check_settings(&doctor, deadline, error);
    if (result == OP_OK) result = check_notifications(&doctor, deadline, error);
    return result == OP_OK ? check_permissions(&doctor, deadline, error) : result;
}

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
    } else if (strcmp(counter->stored_id, RULE_CLOCK) == 0) {
        observed = "selected by a client without INFO in scripts or with token=clock";
        fix = "accept the rule with token=clock in the URL; or allow INFO for all users and run "
              "pawl token advance with token=count in the URL";
    }

    report(doctor, "R16", accepted ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "clock rule", observed,
           "tokens can decrease after a failover to a server whose clock is behind, and a former "
           "primary can issue higher tokens than its successor",
           fix);
}

void redis_check_token_rule(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                            struct deadline deadline) {
    const struct doctor doctor = {.conn = conn, .callback = callback, .data = data};
    struct token_info counter = {.server_id = RULE_CLOCK};

    /* The common checks report a counter that cannot be read. */
    if (!conn->spread && redis_tokens(conn, false, 0, deadline, &counter, NULL) != OP_OK) return;

    if (strcmp(counter.server_id, RULE_CLOCK) == 0)
        report_clock_rule(&doctor, &counter);
    else
        report(&doctor, "R16", PAWL_CHECK_OK, "count rule",
               "scripts can read the server's identity", "", "");
}
