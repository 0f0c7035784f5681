/* Runs the doctor checks on every primary that serves locks, and reports the worst result of each.
 */
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "backends/redis/doctor.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MAX_FINDINGS = 32, TEXT_SIZE = 600 };

struct stored_finding {
    struct doctor_finding finding; /* `id` and `subject` are string constants */
    char observed[TEXT_SIZE];
    char reason[TEXT_SIZE];
    char fix[TEXT_SIZE];
};

struct survey {
    struct backend_conn *conn;
    struct redis_node *node; /* the one being checked */
    struct stored_finding worst[MAX_FINDINGS];
    int n_findings;
};

static int severity(int level) {
    if (level == PAWL_CHECK_UNSAFE) return 3;
    if (level == PAWL_CHECK_WARNING) return 2;
    return level == PAWL_CHECK_SKIPPED;
}

static void keep_worst(const struct doctor_finding *finding, void *data) {
    struct survey *survey = data;
    int i = 0;
    while (i < survey->n_findings && strcmp(survey->worst[i].finding.id, finding->id) != 0)
        i++;
    if (i == MAX_FINDINGS) return;

    struct stored_finding *stored = &survey->worst[i];
    if (i == survey->n_findings)
        survey->n_findings++;
    else if (severity(finding->level) <= severity(stored->finding.level))
        return;

    if (finding->level == PAWL_CHECK_OK)
        snprintf(stored->observed, TEXT_SIZE, "%s", finding->observed);
    else
        snprintf(stored->observed, TEXT_SIZE, "%s (on %s)", finding->observed,
                 survey->node->link.name);
    snprintf(stored->reason, TEXT_SIZE, "%s", finding->reason);
    snprintf(stored->fix, TEXT_SIZE, "%s", finding->fix);

    stored->finding = *finding;
    stored->finding.observed = stored->observed;
    stored->finding.reason = stored->reason;
    stored->finding.fix = stored->fix;
}

/* Returns a slot with locks that is being migrated, or -1. CLUSTER NODES shows such a slot as
 * "[SLOT->-NODE]" or "[SLOT-<-NODE]". */
static int find_open_slot(const char *nodes, int lock_slot) {
    for (const char *entry = nodes; (entry = strstr(entry, " [")); entry++) {
        int slot = atoi(entry + strlen(" ["));
        if (lock_slot == ALL_SLOTS || slot == lock_slot) return slot;
    }
    return -1;
}

/* R17: A node of the cluster has failed, or a slot is being migrated. That slot's free locks are
 * unavailable meanwhile. */
static void check_topology(struct survey *survey, struct deadline deadline) {
    const struct redis_command command = {.node = survey->node, .deadline = deadline};
    const char *const argv[] = {"CLUSTER", "NODES", NULL};
    AUTO_REPLY nodes = NULL;
    bool known = redis_run_argv(survey->conn, command, argv, &nodes) == OP_OK && nodes->str;

    int lock_slot = survey->conn->cluster->lock_slot;
    int open_slot = known ? find_open_slot(nodes->str, lock_slot) : -1;
    char observed[TEXT_SIZE];
    struct doctor_finding finding = {"R17", PAWL_CHECK_OK, "cluster", observed, "", ""};

    if (!known) {
        finding.level = PAWL_CHECK_SKIPPED;
        finding.observed = "CLUSTER NODES is not allowed for this user";
    } else if (open_slot >= 0) {
        finding.level = PAWL_CHECK_WARNING;
        snprintf(observed, sizeof observed, "slot %d is being migrated", open_slot);
        finding.reason = "free locks in the slot cannot be acquired until the migration ends";
        finding.fix = "if the migration is stuck, run redis-cli --cluster fix";
    } else if (strstr(nodes->str, ",fail")) {
        finding.level = PAWL_CHECK_WARNING;
        finding.observed = "a node is marked as failed";
        finding.reason = "another failure may stop the cluster";
        finding.fix = "find the node with redis-cli --cluster check, and restore or remove it";
    } else if (lock_slot == ALL_SLOTS) {
        finding.observed = "locks are spread over all primaries";
    } else {
        snprintf(observed, sizeof observed, "all locks are in slot %d on %s", lock_slot,
                 survey->node->link.name);
    }
    keep_worst(&finding, survey);
}

static enum op_result check_primaries(struct survey *survey, struct deadline deadline,
                                      pawl_error *error) {
    const struct redis_cluster *cluster = survey->conn->cluster;

    for (int i = 0; i < cluster->n_nodes; i++) {
        survey->node = cluster->nodes[i];
        if (!survey->node->serves_locks) continue;

        enum op_result result =
            redis_check_node(survey->conn, survey->node, keep_worst, survey, deadline, error);
        if (result != OP_OK) return result;
        check_topology(survey, deadline);
    }
    return OP_OK;
}

enum op_result redis_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                            struct deadline deadline, pawl_error *error) {
    redis_check_token_rule(conn, callback, data, deadline);
    if (!conn->cluster) return redis_check_node(conn, conn->node, callback, data, deadline, error);

    struct survey *survey = calloc(1, sizeof *survey);
    if (!survey) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    /* A new connection has a current view of the cluster. */
    enum op_result result = redis_connect(conn->backend, deadline, &survey->conn, error);
    if (result == OP_OK) {
        result = check_primaries(survey, deadline, error);
        redis_disconnect(survey->conn, CLOSE_NORMAL);
    }

    for (int i = 0; i < survey->n_findings; i++)
        callback(&survey->worst[i].finding, data);
    free(survey);
    return result;
}
