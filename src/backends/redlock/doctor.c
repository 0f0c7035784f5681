#include "backends/redlock/doctor.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/tokens.h"
#include "net/resolve.h"
#include "net/resp/doctor.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define COMMAND_TIMEOUT_MS 2000
#define CLOCK_SKEW_MAX_MS 1000
#define LONG_TTL_MS (10 * 60 * 1000)
#define ADDRESS_SIZE 64
#define TEXT_SIZE 200

struct doctor {
    struct backend_conn *conn;
    struct resp_doctor all; /* for findings about the whole set */
    struct resp_doctor instance[NODES_MAX];
    redisReply *info[NODES_MAX]; /* NULL if INFO failed */
    redisReply *appendfsync[NODES_MAX];
    struct instance_status status[NODES_MAX];
};

static int warn_if(bool condition) {
    return condition ? PAWL_CHECK_WARNING : PAWL_CHECK_OK;
}

/* Returns the instances that replied. */
static node_set run_command(struct backend_conn *conn, node_set targets, const char *const argv[],
                            struct deadline deadline, redisReply *ret[NODES_MAX]) {
    struct fanout_request call = {0};

    resp_args_from_argv(&call.args, argv);
    redlock_run(conn, &call, targets, ALL_REPLIES,
                redlock_limit_deadline(conn, deadline, COMMAND_TIMEOUT_MS), ret);
    return conn->fanout.replied;
}

static const char *recovery_advice(const struct doctor *doctor) {
    const struct backend_conn *conn = doctor->conn;
    int need_recovery = 0;
    bool all_empty = true;

    for (int i = 0; i < conn->backend->node_count; i++) {
        if (!doctor->status[i].replied) continue;
        need_recovery += conn->nodes[i].needs_recovery;
        all_empty = all_empty && conn->nodes[i].empty;
    }

    if (!redlock_blocks_quorum(conn->backend, need_recovery))
        return "run pawl init URL, or let the next acquisition recover the instance";
    if (all_empty)
        return "a first start needs all instances. After data loss, run pawl init URL --floor N "
               "with the highest token that any resource has seen";
    return "no quorum has the token counter; run pawl init URL --floor N with the highest token "
           "that any resource has seen";
}

/* L01: An instance is unreachable or cannot vote, so the others must form the quorum. */
static void check_voting(const struct doctor *doctor, int i) {
    const struct redlock_node *node = &doctor->conn->nodes[i];

    if (!doctor->info[i] || !doctor->status[i].replied) {
        const pawl_error *error = doctor->conn->fanout.errors[i];
        const char *failure = error ? error->message : TIMED_OUT;
        size_t length = strlen(node->link.name);
        if (strncmp(failure, node->link.name, length) == 0 &&
            strncmp(failure + length, ": ", 2) == 0)
            failure += length + 2;
        resp_doctor_report(&doctor->instance[i], "L01", PAWL_CHECK_WARNING, "instance", failure,
                           "the other instances must form a quorum without it",
                           "check the instance; finding L07 shows how many instances still vote");
        return;
    }

    char delay[NODE_DELAY_TEXT_SIZE];
    const char *state = "votes";
    const char *reason = NULL;
    const char *fix = NULL;
    if (node->needs_recovery) {
        state = node_describe_data_loss(node);
        reason = node->empty ? "the instance is new or has lost its data"
                             : "the instance may have lost recent writes";
        fix = recovery_advice(doctor);
    } else if (node->votes_at_ns) {
        state = node_describe_delay(node, delay);
        reason = "the instance lost its data, and a client may hold one of the lost locks until "
                 "its lease ends";
        fix = "wait. To avoid this delay after restarts, use appendonly yes, appendfsync always "
              "and durable=on";
    }

    char version[RESP_INFO_VALUE_SIZE];
    char observed[TEXT_SIZE];
    snprintf(observed, sizeof observed, "Redis %.40s, run id %.8s, %s",
             resp_doctor_text(&doctor->instance[i], "redis_version", version),
             node->link.handshake.run_id, state);
    resp_doctor_report(&doctor->instance[i], "L01", warn_if(reason != NULL), "instance", observed,
                       reason, fix);
}

/* L02: An instance has replicas. pawl treats its failover as data loss. */
static void check_replicas(const struct doctor *doctor, int i) {
    long long replicas = resp_doctor_number(&doctor->instance[i], "connected_slaves");
    char observed[TEXT_SIZE];

    snprintf(observed, sizeof observed, "%lld replicas", replicas);
    resp_doctor_report(
        &doctor->instance[i], "L02", warn_if(replicas != 0), "replicas", observed,
        "a promoted replica may lack recent locks, so pawl treats a failover as data loss",
        "run Redlock instances without replicas or failover");
}

/* L05: The URL has `durable=on`, but an instance can lose writes in a restart. */
static void check_persistence(const struct doctor *doctor, int i) {
    bool durable = doctor->conn->backend->durable;
    bool appendonly = resp_doctor_number(&doctor->instance[i], "aof_enabled") != 0;

    /* CONFIG GET needs a permission that the user may not have. */
    const char *appendfsync = resp_doctor_setting(doctor->appendfsync[i]);

    int level = PAWL_CHECK_OK;
    if (durable && appendonly && !appendfsync)
        level = PAWL_CHECK_SKIPPED;
    else if (durable && (!appendonly || strcmp(appendfsync, "always") != 0))
        level = PAWL_CHECK_UNSAFE;

    char observed[TEXT_SIZE];
    snprintf(observed, sizeof observed, "appendonly %s, appendfsync %.20s, durable=%s",
             appendonly ? "yes" : "no", appendfsync ? appendfsync : "unknown",
             durable ? "on" : "off");
    resp_doctor_report(
        &doctor->instance[i], "L05", level, "persistence", observed,
        "the URL has durable=on, but this instance can lose writes in a restart, so "
        "tokens may repeat",
        "set appendonly yes and appendfsync always, or remove durable=on from the URL");
}

static bool has_connected(const void *node) {
    return !node_is_connecting(node);
}

/* redlock_connect waits only for a quorum, which would leave a distant instance unchecked. */
static void await_reachable_nodes(const struct doctor *doctor, struct backend_conn *conn,
                                  struct deadline deadline) {
    for (int i = 0; i < conn->backend->node_count; i++)
        if (doctor->info[i]) redlock_drive(conn, has_connected, &conn->nodes[i], deadline);
}

/* Uses separate connections, because the channel check leaves them in subscriber mode. */
static void check_permissions(const struct doctor *doctor, struct deadline deadline) {
    struct backend *backend = doctor->conn->backend;
    struct backend_conn *conn;

    /* Other checks report connection failures. */
    if (redlock_connect(backend, deadline_share(deadline, 2), &conn, NULL) != OP_OK) return;
    await_reachable_nodes(doctor, conn, deadline_share(deadline, 2));

    for (int i = 0; i < backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        if (!node_is_ready(node) || !doctor->info[i]) continue;

        struct resp_acl_report missing = {.affects_locking = false};
        struct deadline node_deadline = deadline_share(deadline, backend->node_count - i + 1);
        if (resp_acl_check(&backend->config, RESP_ACL_REDLOCK, &node->link, node_deadline, &missing,
                           NULL) != OP_OK)
            continue;
        resp_acl_check_channel(&backend->config, &node->link, node_deadline, &missing);
        resp_doctor_report_permissions(&doctor->instance[i], &missing);
    }
    redlock_disconnect(conn, CLOSE_NORMAL);
}

/* L07: There is no quorum, or one more failure would end it. */
static void check_quorum(const struct doctor *doctor) {
    const struct backend *backend = doctor->conn->backend;
    int voters = 0;
    for (int i = 0; i < backend->node_count; i++) {
        const struct redlock_node *node = &doctor->conn->nodes[i];
        voters += doctor->status[i].replied && !node->needs_recovery && !node->votes_at_ns;
    }

    bool no_quorum = voters < backend->quorum;
    char observed[TEXT_SIZE];
    snprintf(observed, sizeof observed, "%d of %d instances vote, %d are needed", voters,
             backend->node_count, backend->quorum);
    resp_doctor_report(
        &doctor->all, "L07", no_quorum ? PAWL_CHECK_UNSAFE : warn_if(voters == backend->quorum),
        "quorum", observed,
        no_quorum ? "locks cannot be acquired or renewed"
                  : "one more failure would leave no quorum",
        "restore the other instances. If a majority lost its data, run pawl init URL --floor N");
}

/* Detects instances that share an address. A shared power supply or network is not detectable.
 *
 * L08: Several instances share a host, and would fail together. */
static void check_independence(const struct doctor *doctor) {
    const struct backend *backend = doctor->conn->backend;
    char addresses[NODES_MAX][ADDRESS_SIZE] = {""};
    for (int i = 0; i < backend->node_count; i++) {
        const struct redlock_node *node = &doctor->conn->nodes[i];
        if (node_is_ready(node)) resolve_peer(node->link.resp.fd, addresses[i]);
        if (!*addresses[i]) snprintf(addresses[i], ADDRESS_SIZE, "%.60s", node->host->host);
    }

    const char *shared_address = "";
    int sharing = 0;
    for (int i = 0; i < backend->node_count; i++) {
        int count = 0;
        for (int j = 0; j < backend->node_count; j++)
            count += strcmp(addresses[i], addresses[j]) == 0;
        if (count > sharing) {
            sharing = count;
            shared_address = addresses[i];
        }
    }

    char observed[TEXT_SIZE] = "each instance has its own address";
    if (sharing > 1)
        snprintf(observed, sizeof observed, "%d of %d instances are on %.64s", sharing,
                 backend->node_count, shared_address);

    /* This is only a warning, because a shared host is no less safe than a single Redis server. */
    resp_doctor_report(&doctor->all, "L08", warn_if(sharing > 1), "independence", observed,
                       redlock_blocks_quorum(backend, sharing)
                           ? "a failure of that host leaves no quorum, so "
                             "a single Redis server would be as reliable"
                           : "instances on the same host fail together",
                       "run each instance on its own host");
}

/* Each instance read its clock between the request and the reply, which bounds its offset from the
 * local clock. The reported skew is the smallest one that is consistent with those bounds.
 *
 * L09: The instances' clocks differ. A correction in one step would expire locks early or late. */
static void check_clocks(const struct doctor *doctor) {
    int64_t fastest_offset_us = INT64_MIN;
    int64_t slowest_offset_us = INT64_MAX;
    const char *fastest = "";
    const char *slowest = "";

    for (int i = 0; i < doctor->conn->backend->node_count; i++) {
        const struct instance_status *status = &doctor->status[i];
        if (!status->replied) continue;

        if (status->clock_us - status->received_us > fastest_offset_us) {
            fastest_offset_us = status->clock_us - status->received_us;
            fastest = doctor->conn->nodes[i].link.name;
        }
        if (status->clock_us - status->sent_us < slowest_offset_us) {
            slowest_offset_us = status->clock_us - status->sent_us;
            slowest = doctor->conn->nodes[i].link.name;
        }
    }
    if (slowest_offset_us == INT64_MAX) return;

    long long skew_ms = max_i64(fastest_offset_us - slowest_offset_us, 0) / 1000;
    char observed[TEXT_SIZE];
    if (skew_ms > CLOCK_SKEW_MAX_MS)
        snprintf(observed, sizeof observed, "%.60s is ahead of %.60s by %lld ms", fastest, slowest,
                 skew_ms);
    else
        snprintf(observed, sizeof observed, "%lld ms apart", skew_ms);
    resp_doctor_report(
        &doctor->all, "L09", warn_if(skew_ms > CLOCK_SKEW_MAX_MS), "instance clocks", observed,
        "if a clock is corrected in one step, the locks on that instance expire early or late",
        "use a time service that adjusts clocks gradually (chrony, systemd-timesyncd)");
}

/* L10: A long TTL is in use. An instance that loses its data cannot vote for that long. */
static void check_longest_ttl(const struct doctor *doctor) {
    uint64_t longest_ms = 0;
    for (int i = 0; i < doctor->conn->backend->node_count; i++) {
        const struct instance_status *status = &doctor->status[i];
        if (status->replied && status->delay_ms > longest_ms) longest_ms = status->delay_ms;
    }

    char observed[TEXT_SIZE];
    snprintf(observed, sizeof observed, "the longest lease that may be held is %llu s",
             (unsigned long long)(longest_ms + 999) / 1000);
    resp_doctor_report(&doctor->all, "L10", warn_if(longest_ms > LONG_TTL_MS), "TTL", observed,
                       "an instance that loses its data cannot vote for this long",
                       "use shorter TTLs; pawl renews locks while they are held");
}

enum op_result redlock_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                              struct deadline deadline, pawl_error *error) {
    static const char *const get_info[] = {"INFO", NULL};
    static const char *const get_appendfsync[] = {"CONFIG", "GET", "appendfsync", NULL};
    struct doctor doctor = {.conn = conn, .all = {.callback = callback, .data = data}};
    bool any_checked = false;

    /* Later requests skip the instances that do not reply to INFO, to avoid repeated timeouts. */
    redlock_set_action(conn, "check the instances", "");
    node_set reachable = run_command(conn, redlock_all_nodes(conn), get_info,
                                     deadline_share(deadline, 3), doctor.info);
    run_command(conn, reachable, get_appendfsync, deadline_share(deadline, 2), doctor.appendfsync);
    redlock_read_status(conn, reachable, deadline, doctor.status);

    for (int i = 0; i < conn->backend->node_count; i++) {
        redisReply *info = doctor.info[i];
        if (info && (info->type == REDIS_REPLY_ERROR || !info->str)) {
            fanout_record_bad_reply(&conn->fanout, i, info);
            freeReplyObject(info);
            doctor.info[i] = NULL;
        }
        doctor.instance[i] = (struct resp_doctor){doctor.info[i] ? info->str : "",
                                                  conn->nodes[i].link.name, callback, data};
        check_voting(&doctor, i);
        if (!doctor.info[i]) continue;

        any_checked = true;
        check_replicas(&doctor, i);
        check_persistence(&doctor, i);
        resp_doctor_check_storage(&doctor.instance[i]);
    }

    check_quorum(&doctor);
    check_independence(&doctor);
    check_clocks(&doctor);
    check_longest_ttl(&doctor);
    check_permissions(&doctor, deadline);

    fanout_free_replies(doctor.appendfsync);
    fanout_free_replies(doctor.info);
    return any_checked ? OP_OK : redlock_report_failure(conn, 0, error);
}
