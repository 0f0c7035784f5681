/* A non-blocking connection to one Redis instance.
 *
 * A request often completes before every instance has replied. The outstanding replies are then
 * marked as stale, and are discarded when they arrive. */
#ifndef PAWL_BACKENDS_REDLOCK_NODE_H
#define PAWL_BACKENDS_REDLOCK_NODE_H
#include "backends/redlock/layout.h"
#include "net/resolve.h"
#include "net/resp/handshake.h"
#include "net/resp/script.h"

#define NODE_NAME_SIZE 128
#define NODE_DELAY_TEXT_SIZE 48
#define SCRIPT_HEADER_ARGS 3 /* EVAL or EVALSHA, the script, and the number of keys */

enum node_state { NODE_CLOSED, NODE_CONNECTING, NODE_TLS_HANDSHAKE, NODE_HANDSHAKE, NODE_READY };

struct redlock_node {
    const struct resp_config *config;
    const struct url_host *host;
    char name[NODE_NAME_SIZE]; /* host:port */
    enum node_state state;
    pawl_error error; /* the most recent failure */

    /* Used while connecting. From NODE_HANDSHAKE on, `resp` owns the socket and the TLS state. */
    struct address_list addresses;
    int address_index;
    int fd;
    struct tls *tls;
    int tls_events;
    int64_t tls_deadline_ns;
    bool misconfigured; /* for example, the instance is a replica or the password is wrong */
    int64_t reconnect_at_ns;
    int64_t backoff_ms;

    struct resp_conn resp;
    struct resp_handshake handshake;
    unsigned loaded_scripts; /* a mask of resp_script.bit */
    int pending_replies;
    int stale_replies; /* the pending replies that belong to finished requests */

    /* The state that the instance last reported. */
    char epoch[EPOCH_LEN + 1]; /* empty if unknown */
    uint64_t floor;            /* 0 if unknown */
    bool needs_recovery;       /* the metadata is missing or was written by another process */
    bool empty;                /* the metadata is missing */
    bool clock_differs;        /* the clock is off by more than a day, which prevents recovery */
    int64_t votes_at_ns;       /* the end of the voting delay after a recovery, or 0 */
};

void node_init(struct redlock_node *node, const struct resp_config *config,
               const struct url_host *host);
void node_close(struct redlock_node *node, bool quiet);

/* Starts to connect if the node is closed and its backoff has passed. Name resolution may block
 * until the deadline. */
void node_connect(struct redlock_node *node, struct deadline deadline);

/* Advances the connection setup as far as possible without waiting for the instance. */
void node_continue_connect(struct redlock_node *node, struct deadline deadline);

static inline bool node_is_connecting(const struct redlock_node *node) {
    return node->state != NODE_CLOSED && node->state != NODE_READY;
}

/* Returns the descriptor and the events to poll for. The descriptor is -1 if the node is closed. */
int node_fd(const struct redlock_node *node, short *ret_events);

/* Sends a script call, or an ordinary command if `script` is NULL. Returns false if the node is not
 * connected or has too many pending replies. */
bool node_send(struct redlock_node *node, const struct resp_script *script, struct resp_args *args,
               int key_count);

/* Returns OP_OK with the next reply that is not stale, OP_REJECTED if none has arrived, or
 * OP_FAILED after closing a broken connection. */
enum op_result node_receive(struct redlock_node *node, redisReply **ret);

/* Updates `empty`, `floor` and `epoch`. `meta` has META_LEN bytes, or is NULL if there is none. */
void node_update_metadata(struct redlock_node *node, const char *meta);

/* Describes why an instance that needs recovery does not vote. */
const char *node_describe_data_loss(const struct redlock_node *node);

/* Formats the remaining voting delay, as in "votes again in 9 s". */
const char *node_describe_delay(const struct redlock_node *node, char ret[NODE_DELAY_TEXT_SIZE]);

/* Sets node->error to the reason why the instance does not vote. */
void node_record_abstention(struct redlock_node *node);

extern const struct resp_script script_acquire, script_commit, script_list, script_recover,
    script_release, script_verify;
#endif
