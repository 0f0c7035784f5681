/* A "no quorum" error groups the instances that failed for the same reason. If the message is too
 * long, names and reasons are shortened first. Instances that still do not fit are only counted. */
#include "backends/redlock/errors.h"
#include "base/utf8.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <ctype.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>

#define LONG_DELAY_MS 60000 /* the error explains how to end a voting delay longer than this */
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

static void describe_failure(const struct backend_conn *conn, int i, struct failures *ret) {
    const struct redlock_node *node = &conn->nodes[i];
    const struct fanout *fanout = &conn->fanout;
    bool pending = node_set_has(fanout->targets & ~(fanout->replied | fanout->failed), i);

    ret->unreachable[i] =
        pending || (node->state != NODE_READY && node->error.code == PAWL_EUNREACHABLE);
    *ret->reason[i] = 0;
    if (!node->error.code) {
        long long elapsed_ms = (clock_now_ns() - fanout->started_ns) / NS_PER_MS;
        if (pending) snprintf(ret->reason[i], REASON_SIZE, TIMED_OUT_AFTER " %lld ms", elapsed_ms);
        return;
    }

    /* Remove the host from a resolver error, so that instances with the same cause are grouped. */
    const char *host = skip_prefix(node->error.message, "cannot resolve", " ");
    if (host != node->error.message) {
        snprintf(ret->reason[i], REASON_SIZE, "cannot resolve the host name: %.200s",
                 skip_prefix(host, node->host->host, ": "));
        return;
    }

    /* Remove the instance name and the action, which the combined message already contains. */
    char action[REASON_SIZE];
    snprintf(action, sizeof action, *conn->lock_name ? "cannot %s '%.200s'" : "cannot %s",
             conn->action, conn->lock_name);
    const char *reason = skip_prefix(node->error.message, node->name, ": ");
    reason = skip_prefix(reason, node->name, " ");
    snprintf(ret->reason[i], REASON_SIZE, "%s", skip_prefix(reason, action, ": "));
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

        char name[NODE_NAME_SIZE];
        elide_middle(conn->nodes[i].name, width, name);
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
    char group[NODES_MAX * (NODE_NAME_SIZE + 2) + REASON_SIZE];
    int remaining = 0;
    bool complete = true;
    size_t used = 0;

    *ret = 0;
    for (int i = 0; i < conn->backend->node_count; i++)
        remaining += *failures->reason[i] != 0;

    for (int i = 0; i < conn->backend->node_count && remaining; i++) {
        if (!starts_group(failures, i)) continue;

        int members = format_group(conn, failures, i, NODES_MAX, width, group, sizeof group);
        size_t available =
            size - used - (remaining > members ? OMITTED_COUNT_SIZE : 0) - sizeof "; ";
        int max_names = members;
        while (strlen(group) > available && max_names > 0) {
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

static struct failure_counts count_failures(const struct backend_conn *conn,
                                            const struct failures *failures) {
    struct failure_counts counts = {0};
    int64_t long_delay_ns = clock_after_ms(clock_now_ns(), LONG_DELAY_MS);

    for (int i = 0; i < conn->backend->node_count; i++) {
        const struct redlock_node *node = &conn->nodes[i];
        bool connected = node->state == NODE_READY;
        int code = node->error.code;

        counts.connected += connected;
        counts.empty += connected && node->needs_recovery && node->empty;
        counts.slow += strncmp(failures->reason[i], TIMED_OUT_AFTER, strlen(TIMED_OUT_AFTER)) == 0;
        counts.reachable_but_failed += *failures->reason[i] && !failures->unreachable[i];
        if (code == PAWL_OK) continue;

        counts.without_lock += node_set_has(conn->fanout.replied, i) && code == PAWL_ELOST;
        counts.need_recovery += connected && node->needs_recovery;
        counts.long_delay +=
            connected && !node->needs_recovery && node->votes_at_ns > long_delay_ns;
        counts.denied += code == PAWL_EDENIED;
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
    return redlock_blocks_quorum(backend, counts->denied) ? PAWL_EDENIED : PAWL_EUNREACHABLE;
}

static void format_advice(const struct backend_conn *conn, const struct failure_counts *counts,
                          char ret[ADVICE_SIZE]) {
    const struct backend *backend = conn->backend;

    if (may_be_first_start(counts))
        strcpy(ret, ". The reachable instances are empty, but a first start needs all instances. "
                    "After data loss, run pawl init --floor");
    else if (redlock_blocks_quorum(backend, counts->need_recovery))
        strcpy(ret, ". Restore the token counter with pawl init --floor");
    else if (redlock_blocks_quorum(backend, counts->long_delay))
        strcpy(ret, ". If no lock is held, you can end the delay with pawl init --floor");
    else if (redlock_blocks_quorum(backend, counts->slow) && conn->fanout.ttl_ms > 0)
        snprintf(ret, ADVICE_SIZE,
                 ". If the instances are only slow, use a TTL longer than %lld ms",
                 (long long)conn->fanout.ttl_ms);
    else
        *ret = 0;
}

static const char *describe_votes(const struct failure_counts *counts) {
    if (counts->without_lock) return "have the lock";
    return counts->reachable_but_failed ? "vote" : "replied";
}

void redlock_report_no_quorum(const struct backend_conn *conn, int votes, pawl_error *error) {
    static const size_t name_widths[] = {NODE_NAME_SIZE - 1, 60, 32, 24};
    const struct backend *backend = conn->backend;

    struct failures failures;
    for (int i = 0; i < backend->node_count; i++)
        describe_failure(conn, i, &failures);
    const struct failure_counts counts = count_failures(conn, &failures);

    char advice[ADVICE_SIZE];
    format_advice(conn, &counts, advice);

    char name[LOCK_NAME_WIDTH + 4];
    char summary[sizeof error->message];
    elide_middle(conn->lock_name, LOCK_NAME_WIDTH, name);
    snprintf(summary, sizeof summary, *name ? "cannot %s '%s'" : "cannot %s%s", conn->action, name);
    size_t used = strlen(summary);
    used += (size_t)snprintf(
        summary + used, sizeof summary - used, ": no quorum: %d of %d instances %s, %d are needed",
        votes - counts.without_lock, backend->node_count, describe_votes(&counts), backend->quorum);

    char details[sizeof error->message];
    size_t available = sizeof error->message - used - strlen(": ") - strlen(advice);
    for (size_t i = 0; i < sizeof name_widths / sizeof *name_widths; i++)
        if (format_failures(conn, &failures, name_widths[i], details, available)) break;

    error_set(error, choose_error_code(backend, &counts), NULL, "%s%s%s%s", summary,
              *details ? ": " : "", details, advice);
}

bool redlock_check_cancelled(const struct backend_conn *conn, pawl_error *error) {
    struct pollfd cancel = {.fd = conn->fanout.deadline.cancel_fd, .events = POLLIN};
    if (cancel.fd < 0 || poll(&cancel, 1, 0) <= 0) return false;

    error_set(error, PAWL_ECANCELLED, NULL,
              *conn->lock_name ? "cannot %s '%s': cancelled" : "cannot %s%s: cancelled",
              conn->action, conn->lock_name);
    return true;
}

enum op_result redlock_report_failure(const struct backend_conn *conn, int votes,
                                      pawl_error *error) {
    if (!redlock_check_cancelled(conn, error)) redlock_report_no_quorum(conn, votes, error);
    return OP_INDETERMINATE;
}

void redlock_record_bad_reply(struct backend_conn *conn, int i, const redisReply *reply) {
    struct redlock_node *node = &conn->nodes[i];

    node->resp.action = conn->action;
    node->resp.name = conn->lock_name;
    resp_map_error(&node->resp, reply->str ? reply->str : "unexpected reply format", &node->error);
}
