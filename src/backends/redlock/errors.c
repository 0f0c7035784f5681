/* A "no quorum" error groups the instances that failed for the same reason. If the message is too
 * long, names and reasons are shortened first. Instances that still do not fit are only counted. */
#include "backends/redlock/errors.h"
#include "backends/redlock/fanout.h"
#include "base/utf8.h"
#include "os/clock.h"
#include <ctype.h>
#include <stdio.h>
#include <string.h>

#define LONG_DELAY_MS 60000  /* the error explains how to end a voting delay longer than this */
#define UNRESPONSIVE_MS 1000 /* after this time, errors no longer suggest a longer TTL */
#define LONG_LEASE_MS (60 * 60 * 1000)
#define REASON_SIZE 240
#define ADVICE_SIZE 120
#define LOCK_NAME_WIDTH 120
#define OMITTED_COUNT_SIZE 16 /* reserved for "; and 14 more" */
#define ELLIPSIS_LEN 3

struct failures {
    char reason[NODES_MAX][REASON_SIZE]; /* empty if the instance did not fail */
    bool unreachable[NODES_MAX];
};

/* The number of instances in each condition. */
struct failure_counts {
    int connected;
    int empty;
    int need_recovery;
    int long_delay;
    int denied;
    int unsafe;
    int unsupported;
    int slow;
    int without_lock;
    int reachable_but_failed;
};

/* Skips `prefix` and `separator` if the text starts with both. */
static const char *skip_prefix(const char *text, const char *prefix, const char *separator) {
    size_t length = strlen(prefix);
    if (length == 0 || strncmp(text, prefix, length) != 0) return text;
    if (strncmp(text + length, separator, strlen(separator)) != 0) return text;
    return text + length + strlen(separator);
}

static void describe_failure(const struct fanout *fanout, int i, struct failures *ret) {
    const struct redlock_node *node = &fanout->conn->nodes[i];
    const pawl_error *error = fanout->errors[i];
    bool pending = node_set_has(fanout_pending(fanout), i);

    ret->unreachable[i] =
        pending || (error && error->code == PAWL_EUNREACHABLE && !node_is_ready(node));
    *ret->reason[i] = 0;
    if (pending && !error) {
        long long elapsed_ms = (clock_now_ns() - fanout->started_ns) / NS_PER_MS;
        if (elapsed_ms < UNRESPONSIVE_MS)
            snprintf(ret->reason[i], REASON_SIZE, TIMED_OUT_AFTER " %lld ms", elapsed_ms);
        else
            strcpy(ret->reason[i], TIMED_OUT);
    }
    if (!error) return;

    /* Remove the host from a resolver error, so that instances with the same cause are grouped. */
    const char *host = skip_prefix(error->message, "cannot resolve", " ");
    if (host != error->message) {
        snprintf(ret->reason[i], REASON_SIZE, "cannot resolve the host name: %.200s",
                 skip_prefix(host, node->host->host, ": "));
        return;
    }

    /* Remove the instance name and the action, which the combined message already contains. */
    char action[REASON_SIZE];
    snprintf(action, sizeof action, *fanout->lock_name ? "cannot %s '%.200s'" : "cannot %s",
             fanout->action, fanout->lock_name);
    const char *reason = skip_prefix(error->message, "cannot connect to", " ");
    reason = skip_prefix(reason, node->link.name, ": ");
    reason = skip_prefix(reason, node->link.name, " ");
    snprintf(ret->reason[i], REASON_SIZE, "%.*s", REASON_SIZE - 1,
             skip_prefix(reason, action, ": "));
}

static void elide_middle(const char *text, size_t width, char *ret) {
    size_t length = strlen(text);
    if (length <= width) {
        strcpy(ret, text);
        return;
    }

    size_t head = (width - ELLIPSIS_LEN) / 2;
    size_t tail = length - (width - ELLIPSIS_LEN - head);
    while (head > 0 && utf8_is_continuation(text[head]))
        head--;
    while (utf8_is_continuation(text[tail]))
        tail++;
    sprintf(ret, "%.*s...%s", (int)head, text, text + tail);
}

/* Truncates at a word boundary, but never between a number and its unit. */
static void elide_end(char *text, size_t width) {
    if (strlen(text) <= width) return;

    size_t end = width - ELLIPSIS_LEN;
    while (end > 0 && (text[end] != ' ' || isdigit((unsigned char)text[end - 1])))
        end--;
    strcpy(text + (end ? end : width - ELLIPSIS_LEN), "...");
}

/* Formats the instances that share the reason of instance `first`, as in "a:1, b:1: timed out".
 * Returns the size of that group. */
static int format_group(const struct backend_conn *conn, const struct failures *failures, int first,
                        int max_names, size_t width, char *ret, size_t size) {
    int named = 0;
    int total = 0;
    size_t used = 0;

    for (int i = first; i < conn->backend->node_count; i++) {
        if (strcmp(failures->reason[i], failures->reason[first]) != 0) continue;
        total++;
        if (named == max_names) continue;

        char name[RESP_NODE_SIZE];
        elide_middle(conn->nodes[i].link.name, width, name);
        used += (size_t)snprintf(ret + used, size - used, "%s%s", named ? ", " : "", name);
        named++;
    }
    if (total > named)
        used += (size_t)snprintf(ret + used, size - used, " and %d more", total - named);

    char reason[REASON_SIZE];
    snprintf(reason, sizeof reason, "%s", failures->reason[first]);
    elide_end(reason, 2 * width);
    snprintf(ret + used, size - used, ": %s", reason);
    return total;
}

static bool starts_group(const struct failures *failures, int i) {
    for (int j = 0; j < i; j++)
        if (strcmp(failures->reason[i], failures->reason[j]) == 0) return false;
    return *failures->reason[i];
}

/* Returns true if the names of all failed instances fit. */
static bool format_failures(const struct backend_conn *conn, const struct failures *failures,
                            size_t width, char *ret, size_t size) {
    char group[NODES_MAX * (RESP_NODE_SIZE + 2) + REASON_SIZE];
    int remaining = 0;
    bool complete = true;
    size_t used = 0;

    *ret = 0;
    for (int i = 0; i < conn->backend->node_count; i++)
        remaining += *failures->reason[i] != 0;

    for (int i = 0; i < conn->backend->node_count && remaining; i++) {
        if (!starts_group(failures, i)) continue;

        int members = format_group(conn, failures, i, NODES_MAX, width, group, sizeof group);
        size_t reserved = sizeof "; " + (remaining > members ? OMITTED_COUNT_SIZE : 0);
        int max_names = members;
        while (used + strlen(group) + reserved > size && max_names > 0) {
            complete = false;
            max_names--;
            if (max_names) format_group(conn, failures, i, max_names, width, group, sizeof group);
        }
        if (!max_names) break;

        used += (size_t)snprintf(ret + used, size - used, "%s%s", used ? "; " : "", group);
        remaining -= members;
    }

    if (remaining)
        snprintf(ret + used, size - used, used ? "; and %d more" : "%d more failed", remaining);
    return complete && !remaining;
}

static struct failure_counts count_failures(const struct fanout *fanout,
                                            const struct failures *failures) {
    const struct backend_conn *conn = fanout->conn;
    struct failure_counts counts = {0};
    int64_t long_delay_ns = clock_after_ms(clock_now_ns(), LONG_DELAY_MS);

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        bool connected = node_is_ready(node);
        int code = fanout->errors[i] ? fanout->errors[i]->code : PAWL_OK;

        counts.connected += connected;
        counts.empty += connected && node->needs_recovery && node->empty;
        counts.slow += strncmp(failures->reason[i], TIMED_OUT_AFTER, strlen(TIMED_OUT_AFTER)) == 0;
        counts.reachable_but_failed += *failures->reason[i] && !failures->unreachable[i];
        if (code == PAWL_OK) continue;

        counts.without_lock += node_set_has(fanout->replied, i) && code == PAWL_ELOST;
        counts.need_recovery += connected && node->needs_recovery && code != PAWL_EUNSUPPORTED;
        counts.long_delay +=
            connected && !node->needs_recovery && node->votes_at_ns > long_delay_ns;
        counts.denied += code == PAWL_EDENIED;
        counts.unsupported += code == PAWL_EUNSUPPORTED;
        counts.unsafe += code == PAWL_EUNSAFE && !node->needs_recovery;
    }
    return counts;
}

static bool may_be_first_start(const struct failure_counts *counts) {
    return counts->connected && counts->empty == counts->connected;
}

static int choose_error_code(const struct backend *backend, const struct failure_counts *counts) {
    if (redlock_blocks_quorum(backend, counts->need_recovery + counts->unsafe) &&
        !may_be_first_start(counts))
        return PAWL_EUNSAFE;
    if (redlock_blocks_quorum(backend, counts->unsupported)) return PAWL_EUNSUPPORTED;
    return redlock_blocks_quorum(backend, counts->denied) ? PAWL_EDENIED : PAWL_EUNREACHABLE;
}

static void format_advice(const struct fanout *fanout, const struct failure_counts *counts,
                          char ret[ADVICE_SIZE]) {
    const struct backend *backend = fanout->conn->backend;

    if (may_be_first_start(counts) && !counts->unsupported)
        strcpy(ret, ". The reachable instances are empty, but a first start needs all instances. "
                    "After data loss, run pawl init --floor");
    else if (redlock_blocks_quorum(backend, counts->need_recovery))
        strcpy(ret, ". Restore the token counter with pawl init --floor");
    else if (redlock_blocks_quorum(backend, counts->long_delay))
        strcpy(ret, ". If no lock is held, you can end the delay with pawl init --floor");
    else if (redlock_blocks_quorum(backend, counts->slow) && fanout->ttl_ms > 0)
        snprintf(ret, ADVICE_SIZE,
                 ". If the instances are only slow, use a TTL longer than %lld ms",
                 (long long)fanout->ttl_ms);
    else
        *ret = 0;
}

static const char *describe_votes(const struct failure_counts *counts) {
    if (counts->without_lock) return "have the lock";
    return counts->reachable_but_failed ? "vote" : "replied";
}

/* Returns the error code. */
static int report_no_quorum(const struct fanout *fanout, int votes, pawl_error *error) {
    static const size_t name_widths[] = {RESP_NODE_SIZE - 1, 60, 32, 24};
    const struct backend *backend = fanout->conn->backend;

    struct failures failures;
    for (int i = 0; i < backend->node_count; i++)
        describe_failure(fanout, i, &failures);
    const struct failure_counts counts = count_failures(fanout, &failures);

    char advice[ADVICE_SIZE];
    format_advice(fanout, &counts, advice);

    char name[LOCK_NAME_WIDTH + 4];
    char summary[sizeof error->message];
    elide_middle(fanout->lock_name, LOCK_NAME_WIDTH, name);
    snprintf(summary, sizeof summary, *name ? "cannot %s '%s'" : "cannot %s%s", fanout->action,
             name);
    size_t used = strlen(summary);

    /* A quorum of replies is not enough if they disagree, or if the request needs every voter. */
    if (votes >= backend->quorum)
        used += (size_t)snprintf(summary + used, sizeof summary - used,
                                 ": %d of %d instances %s, but the result depends on the rest",
                                 votes, backend->node_count, describe_votes(&counts));
    else
        used += (size_t)snprintf(summary + used, sizeof summary - used,
                                 ": no quorum: %d of %d instances %s, %d are needed", votes,
                                 backend->node_count, describe_votes(&counts), backend->quorum);

    char details[sizeof error->message];
    size_t available = sizeof error->message - used - strlen(": ") - strlen(advice);
    for (size_t i = 0; i < sizeof name_widths / sizeof *name_widths; i++)
        if (format_failures(fanout->conn, &failures, name_widths[i], details, available)) break;

    return error_set(error, choose_error_code(backend, &counts), NULL, "%s%s%s%s", summary,
                     *details ? ": " : "", details, advice);
}

void redlock_explain_stall(const struct redlock_node *node, pawl_error *error) {
    const struct resp_link *link = &node->link;

    if (link->state == LINK_CONNECTING)
        resp_link_explain_timeout(link, 0, error);
    else
        error_set(error, PAWL_EUNREACHABLE, link->name, "%s: " TIMED_OUT "%s", link->name,
                  link->state == LINK_TLS_HANDSHAKE ? " (check that the port uses TLS)" : "");
}

void redlock_explain_failure(const struct fanout *fanout, pawl_error *error) {
    if (fanout->conn->closing) return;

    /* Each instance counts as a vote unless it has failed or is pending. That includes those that
     * are not a target of the current request, because they have voted in an earlier one. */
    int votes = 0;
    for (int i = 0; i < fanout->conn->backend->node_count; i++)
        votes += !fanout->errors[i] && !node_set_has(fanout_pending(fanout), i);
    report_no_quorum(fanout, votes, error);
}

void redlock_explain_timeout(struct backend_conn *conn, const struct call *call,
                             pawl_error *error) {
    const struct redlock_call *state = call->state;
    (void)conn;

    if (!state->fanout)
        error_set(error, PAWL_EUNREACHABLE, NULL, "the instances replied too late");
    else if (state->fanout->awaits_recovery)
        error_set(error, PAWL_EUNREACHABLE, NULL,
                  "cannot %s '%s': timed out while recovering instances that have no data",
                  state->fanout->action, state->fanout->lock_name);
    else if (call->error.code)
        error_copy(error, &call->error); /* The attempt has failed and is being rolled back. */
    else
        redlock_explain_failure(state->fanout, error);
}

void redlock_warn_of_long_lease(struct backend *backend, int64_t ttl_ms, struct call *call) {
    if (ttl_ms <= LONG_LEASE_MS || backend->durable || *call->warning) return;
    if (atomic_exchange(&backend->warned_of_long_lease, true)) return;

    snprintf(call->warning, sizeof call->warning,
             "an instance that restarts while the lock is held cannot vote until this lease of "
             "%lld s ends; use a shorter TTL, or durable=on",
             (long long)ttl_ms / 1000);
}

enum op_result redlock_report_failure(const struct backend_conn *conn, int votes,
                                      pawl_error *error) {
    const struct fanout *fanout = &conn->fanout;

    if (conn->cancelled) {
        error_set(error, PAWL_ECANCELLED, NULL,
                  *fanout->lock_name ? "cannot %s '%s': cancelled" : "cannot %s%s: cancelled",
                  fanout->action, fanout->lock_name);
        return OP_INDETERMINATE;
    }
    return report_no_quorum(fanout, votes, error) == PAWL_EUNREACHABLE ? OP_INDETERMINATE
                                                                       : OP_FAILED;
}
