/* The etcd checks of `pawl doctor`. They need no more permissions than locking does. */
#include "backends/etcd/doctor.h"
#include "backends/etcd/admin.h"
#include "backends/etcd/identity.h"
#include "backends/etcd/lease.h"
#include "backends/etcd/token.h"
#include "backends/etcd/txn.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { LONG_HISTORY_REVISIONS = 10000, MEMBERS_MAX = 32, TEXT_SIZE = 200 };

struct doctor {
    struct backend_conn *conn;
    doctor_report_fn *callback;
    void *data;
};

/* The combined status of all endpoints. */
struct health {
    uint64_t members[MEMBERS_MAX]; /* the distinct IDs of the members that replied */
    int n_members;
    int n_voters; /* 0 if the member list is unavailable */
    int n_with_leader;
    int n_usable; /* voting members that have a leader */
    int n_unreachable;
    bool has_learner;
    pawl_error last_error;
    struct backend_conn *conn; /* to the first voting member that has a leader, or NULL */
    bool status_denied;        /* The version and the alarms are unknown. */

    uint64_t cluster; /* The cluster ID and the version come from the first reply. */
    char version[32];
    bool mixed_versions;
    bool stale_leader_bug;

    /* Comma-separated lists for the report. */
    char leaderless[TEXT_SIZE];
    char in_other_cluster[TEXT_SIZE];
    char unreachable[TEXT_SIZE];
    char alarms[TEXT_SIZE];

    /* These are indexed by endpoint. An unreachable endpoint has the member ID 0. */
    char address[MEMBERS_MAX][64];
    uint64_t member_id[MEMBERS_MAX];
};

static void report(const struct doctor *doctor, const char *id, int level, const char *subject,
                   const char *observed, const char *reason, const char *fix) {
    bool quiet = level == PAWL_CHECK_OK || level == PAWL_CHECK_SKIPPED;
    struct doctor_finding finding = {
        id, level, subject, observed, quiet ? "" : reason, quiet ? "" : fix};
    doctor->callback(&finding, doctor->data);
}

static int level_if(bool condition, int level) {
    return condition ? level : PAWL_CHECK_OK;
}

static void append_unique(char *list, const char *text) {
    size_t n = strlen(list);
    if (!strstr(list, text)) snprintf(list + n, TEXT_SIZE - n, n ? ", %s" : "%s", text);
}

/* Returns whether the member reports that it has no leader. */
static bool record_alarms(struct health *health, const Pb__StatusResponse *status) {
    bool leaderless = false;
    for (size_t i = 0; i < status->n_errors; i++) {
        if (strstr(status->errors[i], "NOSPACE"))
            append_unique(health->alarms, "NOSPACE");
        else if (strstr(status->errors[i], "CORRUPT"))
            append_unique(health->alarms, "CORRUPT");
        else if (strstr(status->errors[i], "no leader"))
            leaderless = true;
        else
            append_unique(health->alarms, "an unknown alarm");
    }

    return leaderless;
}

/* A leader that resumes after a pause can revoke valid leases (etcd issue 15247). */
static bool has_stale_leader_bug(const char *version) {
    int major = 0;
    int minor = 0;
    int patch = 0;
    sscanf(version, "%d.%d.%d", &major, &minor, &patch);
    return major == 3 && ((minor == 4 && patch < 31) || (minor == 5 && patch < 13));
}

static void record_status(struct health *health, const Pb__StatusResponse *status,
                          const char *node) {
    int i = 0;
    if (!health->cluster)
        health->cluster = status->header->cluster_id;
    else if (health->cluster != status->header->cluster_id)
        append_unique(health->in_other_cluster, node);
    health->stale_leader_bug |= has_stale_leader_bug(status->version);
    while (i < health->n_members && health->members[i] != status->header->member_id)
        i++;
    if (i == health->n_members && i < MEMBERS_MAX)
        health->members[health->n_members++] = status->header->member_id;
    if (!*health->version) snprintf(health->version, sizeof health->version, "%s", status->version);
    health->mixed_versions |= *status->version && strncmp(health->version, status->version,
                                                          sizeof health->version - 1) != 0;
    health->has_learner |= status->is_learner;
    if (record_alarms(health, status) || status->leader == 0) {
        append_unique(health->leaderless, node);
    } else {
        health->n_with_leader++;
        health->n_usable += !status->is_learner;
    }
}

/* Since 3.5.28, only root may read the status. A linearizable read still identifies the member, and
 * shows that it has a leader. */
static enum op_result infer_status(struct backend_conn *conn, struct deadline deadline,
                                   struct health *health, uint64_t *ret_member_id,
                                   pawl_error *error) {
    health->status_denied = true;
    Pb__Header header;
    enum op_result result = etcd_read_header(conn, deadline, &header, error);
    if (result != OP_OK) return result;

    Pb__StatusResponse status = PB__STATUS_RESPONSE__INIT;
    status.header = &header;
    status.leader = UINT64_MAX; /* unknown, but not 0 */
    record_status(health, &status, http2_node(conn->http));
    *ret_member_id = header.member_id;
    return OP_OK;
}

static enum op_result query_status(struct backend_conn *conn, struct deadline deadline,
                                   struct health *health, uint64_t *ret_member_id,
                                   pawl_error *error) {
    Pb__StatusRequest request = PB__STATUS_REQUEST__INIT;
    ProtobufCMessage *reply;

    etcd_set_context(conn, "read the member's status", NULL);
    enum op_result result = etcd_call(conn, &etcd_status, &request.base, deadline, &reply, error);
    if (result == OP_FAILED && error->code == PAWL_EDENIED && conn->replied_ns)
        return infer_status(conn, deadline, health, ret_member_id, error);
    if (result != OP_OK) return result;

    Pb__StatusResponse *status = (Pb__StatusResponse *)reply;
    bool is_valid = status->header;
    if (is_valid) {
        record_status(health, status, http2_node(conn->http));
        *ret_member_id = status->header->member_id;
    }

    pb__status_response__free_unpacked(status, NULL);
    return is_valid ? OP_OK : etcd_protocol_error(conn->http, error);
}

static void record_address(struct health *health, size_t i, const char *host,
                           const struct http2 *http) {
    *health->address[i] = 0;
    if (http) resolve_peer(http2_fd(http), health->address[i]);
    if (!*health->address[i])
        snprintf(health->address[i], sizeof health->address[i], "%.60s", host);
}

static void query_endpoints(const struct doctor *doctor, struct deadline deadline,
                            struct health *health) {
    struct backend *backend = doctor->conn->backend;

    /* The other checks get at least one share of the time. */
    int64_t share_ns = (deadline.at_ns - clock_now_ns()) / (int64_t)(backend->config.n_hosts + 1);

    for (size_t i = 0; i < backend->config.n_hosts; i++) {
        struct backend_conn *conn = NULL;
        uint64_t ignored;
        pawl_error error = PAWL_ERROR_INIT;
        struct deadline endpoint_deadline = {clock_now_ns() + share_ns, deadline.cancel_fd};
        int n_usable = health->n_usable;

        enum op_result result =
            etcd_connect_member(backend, i, true, endpoint_deadline, &conn, &error);
        if (i < MEMBERS_MAX)
            record_address(health, i, backend->config.hosts[i].host,
                           result == OP_OK ? conn->http : NULL);
        if (result == OP_OK)
            result = query_status(conn, endpoint_deadline, health,
                                  i < MEMBERS_MAX ? &health->member_id[i] : &ignored, &error);
        if (result != OP_OK) {
            char node[160];
            snprintf(node, sizeof node, "%.120s:%d", backend->config.hosts[i].host,
                     backend->config.hosts[i].port);
            append_unique(health->unreachable, node);
            health->n_unreachable++;
            health->last_error = error;
        }

        if (!health->conn && health->n_usable > n_usable)
            health->conn = conn;
        else
            etcd_disconnect(conn, CLOSE_NORMAL);
        if (error.code == PAWL_EUNSUPPORTED) return;
    }
}

static void count_voters(const struct doctor *doctor, struct deadline deadline,
                         struct health *health, pawl_error *error) {
    static const struct etcd_method method = {"/etcdserverpb.Cluster/MemberList",
                                              &pb__member_list_response__descriptor, GRPC_OK};
    Pb__MemberListRequest request = PB__MEMBER_LIST_REQUEST__INIT;
    ProtobufCMessage *reply;

    if (etcd_call(doctor->conn, &method, &request.base, deadline, &reply, error) != OP_OK) return;

    Pb__MemberListResponse *list = (Pb__MemberListResponse *)reply;
    for (size_t i = 0; i < list->n_members; i++)
        health->n_voters += !list->members[i]->is_learner;
    pb__member_list_response__free_unpacked(list, NULL);
}

static void report_status_denied(const struct doctor *doctor, const char *id, const char *subject) {
    report(doctor, id, PAWL_CHECK_SKIPPED, subject,
           "only a user with the root role may read the status of a member", "", "");
}

/* E01: The members have different versions, or one with a known bug that revokes valid leases. */
static void check_version(const struct doctor *doctor, const struct health *health) {
    if (!*health->version) {
        report_status_denied(doctor, "E01", "version");
        return;
    }

    char observed[TEXT_SIZE];
    const char *reason = "an upgrade is incomplete";
    if (health->stale_leader_bug)
        reason = "a leader that resumes after a pause or a disk stall may revoke valid leases, so "
                 "holders lose their locks (pawl notifies them)";

    snprintf(observed, sizeof observed, "etcd %s%s", health->version,
             health->mixed_versions ? ", but some endpoints run another version" : "");
    report(doctor, "E01",
           level_if(health->stale_leader_bug || health->mixed_versions, PAWL_CHECK_WARNING),
           "version", observed, reason,
           health->stale_leader_bug ? "upgrade to etcd 3.4.31, 3.5.13 or newer"
                                    : "finish the upgrade");
}

/* E13: The URL lists members of different clusters, and each cluster can grant the same lock. */
static void check_single_cluster(const struct doctor *doctor, const struct health *health) {
    char observed[2 * TEXT_SIZE];
    if (doctor->conn->backend->config.n_hosts < 2) return;

    snprintf(observed, sizeof observed,
             *health->in_other_cluster ? "found a different cluster at %s"
                                       : "all reachable endpoints belong to one cluster",
             health->in_other_cluster);
    report(doctor, "E13", level_if(*health->in_other_cluster, PAWL_CHECK_UNSAFE), "cluster",
           observed, "each cluster can grant the same lock to a different client",
           "list the members of only one cluster; 'etcdctl endpoint status -w json' shows cluster "
           "IDs");
}

/* E02: The cluster has one member, or an even number. Run three or five. */
static void check_members(const struct doctor *doctor, struct deadline deadline,
                          struct health *health) {
    pawl_error error = PAWL_ERROR_INIT;
    char observed[TEXT_SIZE];

    count_voters(doctor, deadline, health, &error);
    snprintf(observed, sizeof observed, "%d voting member%s", health->n_voters,
             health->n_voters == 1 ? "" : "s");
    if (!health->n_voters)
        report(doctor, "E02", PAWL_CHECK_SKIPPED, "members", error.message, "", "");
    else if (health->n_voters == 1)
        report(doctor, "E02", PAWL_CHECK_WARNING, "members", observed,
               "locks cannot be acquired or renewed while this member is down, and its data is not "
               "replicated",
               "run three or five members on different machines");
    else
        report(doctor, "E02", level_if(health->n_voters % 2 == 0, PAWL_CHECK_WARNING), "members",
               observed,
               "a cluster with one member fewer would tolerate the same number of failures",
               "run three or five members");
}

static bool no_majority(const struct health *health) {
    return health->n_with_leader == 0 ||
           (health->n_voters && health->n_members <= health->n_voters / 2 &&
            health->n_members + health->n_unreachable > health->n_voters / 2);
}

/* E03: Members are unreachable or have no leader, or the quorum is lost. */
static void check_quorum(const struct doctor *doctor, const struct health *health) {
    char observed[3 * TEXT_SIZE];
    bool lost = no_majority(health);
    size_t n = doctor->conn->backend->config.n_hosts;

    snprintf(observed, sizeof observed, "%zu of %zu endpoints replied%s%s%s%s",
             n - (size_t)health->n_unreachable, n, health->n_unreachable ? "; unreachable: " : "",
             health->unreachable, *health->leaderless ? "; no leader at " : "", health->leaderless);
    report(doctor, "E03",
           lost ? PAWL_CHECK_UNSAFE
                : level_if(health->n_unreachable > 0 || *health->leaderless, PAWL_CHECK_WARNING),
           "quorum", observed,
           lost ? "without a majority no lock can be acquired or renewed"
                : "the cluster may lose its quorum if another member fails",
           "restart or replace the failed members; see 'etcdctl endpoint status'");
}

/* E04: The URL omits voting members, or lists a learner. pawl uses only the listed members. */
static void check_endpoints(const struct doctor *doctor, const struct health *health) {
    char observed[TEXT_SIZE];
    /* A member that is listed twice counts once. */
    int listed = health->n_members + health->n_unreachable;
    if (!health->n_voters) return;

    snprintf(observed, sizeof observed, "the URL lists %d member(s), and the cluster has %d%s",
             listed, health->n_voters, health->has_learner ? "; the URL includes a learner" : "");
    report(doctor, "E04",
           level_if(listed < health->n_voters || health->has_learner, PAWL_CHECK_WARNING),
           "endpoints", observed,
           health->has_learner
               ? "a learner cannot serve lock requests"
               : "pawl does not discover other members, so locks are lost if the listed ones fail",
           "list every voting member: etcd://e1,e2,e3");
}

static bool same_member(const struct health *health, int i, int j) {
    return health->member_id[i] && health->member_id[i] == health->member_id[j];
}

static bool same_host(const struct health *health, int i, int j) {
    return same_member(health, i, j) || strcmp(health->address[i], health->address[j]) == 0;
}

/* Groups the endpoints with `in_same_group`, for example by host. Returns the size of the largest
 * group, and stores the index of one of its endpoints. */
static int largest_group(const struct health *health, int n,
                         bool (*in_same_group)(const struct health *, int, int),
                         int *ret_endpoint) {
    int largest = 0;
    for (int i = 0; i < n; i++) {
        int same = 0;
        for (int j = 0; j < n; j++)
            same += i == j || in_same_group(health, i, j);
        if (same > largest) {
            largest = same;
            *ret_endpoint = i;
        }
    }

    return largest;
}

/* Detects endpoints that share a member or a host. pawl cannot detect other shared hardware.
 *
 * E12: Several members share a host, and would fail together. */
static void check_independence(const struct doctor *doctor, const struct health *health) {
    char observed[TEXT_SIZE];
    int endpoint = 0;
    int n = (int)doctor->conn->backend->config.n_hosts;

    if (n > MEMBERS_MAX) n = MEMBERS_MAX;
    if (n < 2) return;

    int most_per_member = largest_group(health, n, same_member, &endpoint);
    int largest = largest_group(health, n, same_host, &endpoint);
    if (most_per_member == largest && largest > 1)
        snprintf(observed, sizeof observed, "%d of %d endpoints are the same member", largest, n);
    else if (largest > 1)
        snprintf(observed, sizeof observed, "%d of %d endpoints are %s %s", largest, n,
                 strcmp(health->address[endpoint], THIS_MACHINE) == 0 ? "on" : "at",
                 health->address[endpoint]);
    else
        snprintf(observed, sizeof observed, "all %d endpoints have different addresses", n);
    report(doctor, "E12", level_if(largest > 1, PAWL_CHECK_WARNING), "independence", observed,
           largest > (n - 1) / 2 ? "the cluster loses its quorum if this host fails"
                                 : "these endpoints fail together",
           "run each member on its own host, and list it only once");
}

/* E05: etcd has raised an alarm, as it does when it is full. */
static void check_alarms(const struct doctor *doctor, const struct health *health) {
    if (!*health->version) {
        report_status_denied(doctor, "E05", "alarms");
        return;
    }

    report(doctor, "E05", level_if(*health->alarms, PAWL_CHECK_UNSAFE), "alarms",
           *health->alarms ? health->alarms : "none",
           strstr(health->alarms, "CORRUPT") ? "a member's data differs from the others'"
                                             : "no new lock can be acquired",
           strstr(health->alarms, "CORRUPT")
               ? "replace that member"
               : "compact, defragment, then run 'etcdctl alarm disarm'");
}

static void report_skipped(const struct doctor *doctor, const char *id, const char *subject,
                           const pawl_error *error) {
    report(doctor, id, PAWL_CHECK_SKIPPED, subject, error->message, "", "");
}

/* E06: The TTL is below etcd's minimum, or too short to outlast an election. */
static void check_ttl(const struct doctor *doctor, struct deadline deadline) {
    char observed[TEXT_SIZE];
    int64_t requested_ms = doctor->conn->backend->ttl_ms;
    struct backend_lease lease = {.ttl_ms = 1000};
    struct call creation = {.lease = &lease};
    struct call revocation = {.lease = &lease};
    enum op_result result = etcd_run(doctor->conn, etcd_lease_ops.create, &creation, deadline);
    int64_t remaining_ms = creation.remaining_ms;

    if (result == OP_OK) etcd_run(doctor->conn, etcd_lease_ops.revoke, &revocation, deadline);
    etcd_lease_ops.free(&lease);
    if (result != OP_OK) {
        report_skipped(doctor, "E06", "TTL", &creation.error);
        return;
    }

    bool raised = requested_ms && requested_ms < remaining_ms;
    bool too_short = requested_ms && requested_ms < RECOMMENDED_TTL_MS;
    snprintf(observed, sizeof observed, "%" PRId64 " ms; the cluster's minimum is %" PRId64 " s",
             requested_ms, remaining_ms / 1000);
    report(doctor, "E06", level_if(raised || too_short, PAWL_CHECK_WARNING), "TTL", observed,
           raised ? "etcd raises the TTL to its minimum, so a crashed holder blocks the lock for "
                    "longer than configured"
                  : "a leader election blocks renewals for 2 to 3 s, so locks may expire",
           raised ? "lower etcd's --election-timeout, or raise the TTL to the minimum"
                  : "use a TTL of 5 s or more");
}

/* E10: The server requires credentials, but the URL has none. */
static void check_login(const struct doctor *doctor, struct deadline deadline) {
    const struct etcd_config *config = &doctor->conn->backend->config;
    if (config->user || config->tls_options.cert) return;

    Pb__Header header;
    pawl_error error = PAWL_ERROR_INIT;
    if (etcd_read_header(doctor->conn, deadline, &header, &error) != OP_OK &&
        error.code == PAWL_EDENIED)
        report(doctor, "E10", PAWL_CHECK_UNSAFE, "login",
               "the server requires credentials, but the URL has none",
               "the server denies all lock requests",
               "use etcd://user:password@host or a client certificate");
}

/* E08: The URL has `token=revision`, so tokens decrease after a restore. */
static void check_tokens(const struct doctor *doctor) {
    bool revision_tokens = doctor->conn->backend->config.revision_tokens;
    report(doctor, "E08", level_if(revision_tokens, PAWL_CHECK_WARNING), "tokens",
           revision_tokens ? "token=revision" : "create revision plus a stored base",
           "after a restored snapshot, or in a new cluster, tokens fall below those that fences "
           "have seen",
           "remove token=revision, or reset the fences after a restore");
}

static void on_lease_id(struct etcd_task *task, const void *reply) {
    const Pb__LeaseGrantResponse *lease = reply;
    const uint64_t member_bits = 0x7fff;
    char *problem = task->item;
    int64_t now_us = clock_wall_us();
    int64_t ahead_s = (etcd_token_start_us(lease->id, now_us) - now_us) / 1000000;

    if (!lease->header || (uint64_t)lease->id >> 48 != (lease->header->member_id & member_bits))
        snprintf(problem, TEXT_SIZE, "the lease ID %" PRIx64 " does not have etcd's layout",
                 (uint64_t)lease->id);
    else if (ahead_s > 0)
        snprintf(problem, TEXT_SIZE, "the member started %" PRId64 " s ahead of the local clock",
                 ahead_s);
    etcd_task_finish(task, OP_OK);
}

/* E16: pawl cannot read a plausible start time from the member. It needs that to keep tokens
 * rising after a restore. */
static void check_start_time(const struct doctor *doctor, struct deadline deadline) {
    if (doctor->conn->backend->config.revision_tokens) return;

    char problem[TEXT_SIZE] = "";
    pawl_error error = PAWL_ERROR_INIT;
    struct etcd_task task = etcd_blocking_task(doctor->conn, &error);
    task.item = problem;
    etcd_token_request_lease_id(&task, on_lease_id);
    if (etcd_wait(&task, deadline) != OP_OK) {
        report_skipped(doctor, "E16", "start time", &error);
        return;
    }

    report(doctor, "E16", level_if(*problem, PAWL_CHECK_WARNING), "start time",
           *problem ? problem : "lease IDs contain the member's start time",
           "pawl reads the start time from a lease ID to keep tokens rising after a restore",
           "correct the wrong clock, and restart the member if it was the server's; with another "
           "layout, use token=revision");
}

struct overdue_holders {
    int count;
    int64_t worst_ms;
    char worst_name[NAME_BYTES + 1];
};

static bool record_overdue(const struct lock_record *record, void *data) {
    struct overdue_holders *overdue = data;
    overdue->count += record->overdue_ms > 0;
    if (record->overdue_ms > overdue->worst_ms) {
        overdue->worst_ms = record->overdue_ms;
        snprintf(overdue->worst_name, sizeof overdue->worst_name, "%s", record->name);
    }
    return true;
}

/* E15: etcd has not revoked an expired lease, so its locks stay held. */
static void check_expiry(const struct doctor *doctor, struct deadline deadline) {
    struct overdue_holders overdue = {0};
    pawl_error error = PAWL_ERROR_INIT;
    if (etcd_list(doctor->conn, NULL, record_overdue, &overdue, deadline, &error) != OP_OK) {
        report_skipped(doctor, "E15", "expiry", &error);
        return;
    }

    char observed[NAME_BYTES + TEXT_SIZE] = "no lease of a holder is overdue";
    if (overdue.count)
        snprintf(observed, sizeof observed,
                 "the lease of '%s' is overdue by %" PRId64 " s (overdue holders: %d)",
                 overdue.worst_name, overdue.worst_ms / 1000, overdue.count);
    report(doctor, "E15", level_if(overdue.count > 0, PAWL_CHECK_WARNING), "expiry", observed,
           "etcd has not revoked an expired lease, so its locks stay held",
           "search the leader's log for 'failed to revoke'; 'pawl break NAME' frees one lock");
}

/* etcd does not report its settings, but only a compaction makes the first revision unreadable.
 *
 * E17: The history has not been compacted, so etcd will fill up and refuse locks. */
static void check_compaction(const struct doctor *doctor, struct deadline deadline) {
    char key[INTERNAL_KEY_SIZE];
    struct txn txn;
    etcd_token_key(&doctor->conn->backend->config, key);
    txn_init(&txn);
    txn_get(&txn, TXN_THEN, key)->revision = 1;

    AUTO_TXN response = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    if (txn_execute(doctor->conn, &txn, deadline, &response, &error) != OP_OK) {
        if (strstr(error.message, "revision has been compacted"))
            report(doctor, "E17", PAWL_CHECK_OK, "history", "has been compacted", "", "");
        else
            report_skipped(doctor, "E17", "history", &error);
        return;
    }

    char observed[TEXT_SIZE];
    int64_t revision = response->header->revision;
    snprintf(observed, sizeof observed, "never compacted in %" PRId64 " revisions", revision);
    if (revision <= LONG_HISTORY_REVISIONS) {
        report(doctor, "E17", PAWL_CHECK_NOTE, "history", observed, "", "");
        return;
    }

    report(doctor, "E17", PAWL_CHECK_WARNING, "history", observed,
           "without auto-compaction, every lock adds history until etcd is full and refuses locks",
           "start the members with --auto-compaction-retention=1h");
}

enum op_result etcd_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                           struct deadline deadline, pawl_error *error) {
    struct doctor doctor = {conn, callback, data};
    struct health health = {.last_error = PAWL_ERROR_INIT};

    etcd_set_context(conn, "check the cluster", NULL);
    query_endpoints(&doctor, deadline, &health);
    if (health.last_error.code == PAWL_EUNSUPPORTED) {
        etcd_disconnect(health.conn, CLOSE_NORMAL);
        error_copy(error, &health.last_error);
        return OP_FAILED;
    }
    if (health.n_members == 0 && health.status_denied && health.last_error.code == PAWL_EDENIED) {
        report_skipped(&doctor, "E03", "quorum", &health.last_error);
        check_login(&doctor, deadline);
        return OP_OK;
    }
    if (health.n_members == 0) { /* The other checks need a reply from at least one member. */
        check_quorum(&doctor, &health);
        error_copy(error, &health.last_error);
        return OP_FAILED;
    }

    if (health.conn) doctor.conn = health.conn;

    /* Without a quorum, requests wait until their deadline. If the quorum is in doubt, the checks
     * therefore get only half of the remaining time. */
    if (!health.conn || 2 * health.n_with_leader <= (int)conn->backend->config.n_hosts)
        deadline.at_ns -= (deadline.at_ns - clock_now_ns()) / 2;

    check_version(&doctor, &health);
    check_members(&doctor, deadline, &health);
    check_single_cluster(&doctor, &health);
    check_quorum(&doctor, &health);
    check_endpoints(&doctor, &health);
    check_independence(&doctor, &health);
    check_alarms(&doctor, &health);
    if (no_majority(&health))
        report(&doctor, "E06", PAWL_CHECK_SKIPPED, "TTL", "the cluster has no quorum", "", "");
    else
        check_ttl(&doctor, deadline);
    check_tokens(&doctor);
    if (!no_majority(&health)) check_start_time(&doctor, deadline);
    check_login(&doctor, deadline);
    if (!no_majority(&health)) check_expiry(&doctor, deadline);
    if (!no_majority(&health)) check_compaction(&doctor, deadline);
    etcd_disconnect(health.conn, CLOSE_NORMAL);
    return OP_OK;
}
