/* The connection to one Redis instance, and what the client knows about that instance. */
#ifndef PAWL_BACKENDS_REDLOCK_NODE_H
#define PAWL_BACKENDS_REDLOCK_NODE_H
#include "backends/redlock/layout.h"
#include "net/resp/link.h"
#include "net/resp/reply.h"

#define NODE_DELAY_TEXT_SIZE 48

struct redlock_node {
    struct backend_conn *conn;
    const struct url_host *host;
    struct resp_link link;
    bool ready;     /* the link is open, and the instance has reported its state */
    bool duplicate; /* another node has reached the same Redis process */
    char run_id[RESP_SERVER_ID_SIZE];

    int64_t reconnect_at_ns;
    int64_t backoff_ms;
    int64_t waiting_since_ns; /* the last reply, or the first command after an idle period */
    int64_t rtt_ns;           /* smoothed, or 0 if unknown */
    int64_t keep_until_ns;    /* postpones the replacement of a stalled link */
    int stalls;               /* links that were replaced since the last reply */
    size_t pending_bytes;
    bool backlogged; /* pending_bytes has exceeded BACKLOG_BYTES since it was last 0 */

    /* The state that the instance last reported. */
    char epoch[EPOCH_LEN + 1]; /* empty if unknown */
    uint64_t floor;            /* 0 if unknown */
    bool needs_recovery;       /* the metadata is missing or from an earlier server process */
    bool empty;                /* the metadata is missing */
    bool clock_differs;        /* the clock is off by more than a day, which prevents recovery */
    int64_t votes_at_ns;       /* the end of the voting delay after a recovery, or 0 */
};

static inline bool node_is_ready(const struct redlock_node *node) {
    return node->ready && node->link.state == LINK_READY;
}

static inline bool node_is_connecting(const struct redlock_node *node) {
    return !node->ready && node->link.state != LINK_CLOSED;
}

/* Starts to connect a closed node. A failure sets link.error and reconnect_at_ns. */
void node_connect(struct redlock_node *node);

/* Records the arrival of the reply to a command that was submitted at `sent_ns`. */
void node_record_progress(struct redlock_node *node, int64_t sent_ns);

/* Returns the time at which a link without progress counts as dead, or INT64_MAX if it is idle. */
int64_t node_stalled_at_ns(const struct redlock_node *node);

/* Updates the voting state from the reply of a script that includes check_voter.lua. `epoch` is the
 * script's argument. */
void node_update_voting_state(struct redlock_node *node, const redisReply *reply,
                              const char *epoch);

/* Updates `empty`, `floor` and `epoch`. `meta` has META_LEN bytes, or is NULL if there is none. */
void node_update_metadata(struct redlock_node *node, const char *meta);

/* Describes why an instance that needs recovery does not vote. */
const char *node_describe_data_loss(const struct redlock_node *node);

/* Formats the remaining voting delay, as in "votes again in 9 s". */
const char *node_describe_delay(const struct redlock_node *node, char ret[NODE_DELAY_TEXT_SIZE]);

/* Sets the error to the reason why the instance does not vote. */
void node_explain_abstention(const struct redlock_node *node, pawl_error *error);

/* Returns the REPLY_ code of a script's reply, or 0. */
static inline char redlock_reply_code(const redisReply *reply) {
    return reply->type == REDIS_REPLY_STRING && reply->len ? reply->str[0] : 0;
}

/* Returns true if `reply` is the result of commit.lua or verify.lua for `lock_count` locks. */
static inline bool redlock_is_status_reply(const redisReply *reply, int lock_count) {
    return redlock_reply_code(reply) == REPLY_STATUS && resp_is_flags(reply, 1, lock_count);
}

extern const struct resp_script redlock_script_acquire, redlock_script_commit, redlock_script_list,
    redlock_script_recover, redlock_script_release, redlock_script_repair,
    redlock_script_reschedule, redlock_script_scan, redlock_script_verify;
#endif
