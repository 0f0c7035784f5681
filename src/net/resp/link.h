/* A non-blocking, pipelined connection to one Redis server.
 *
 * Each command has a handler, and the handlers run in the order of their commands. Commands can be
 * added as soon as the link is open. They are held back until the handshake has succeeded.
 *
 * A link that fails closes itself and leaves the cause in `error`. */
#ifndef PAWL_NET_RESP_LINK_H
#define PAWL_NET_RESP_LINK_H
#include "net/resp/handshake.h"

enum resp_link_state {
    LINK_CLOSED,
    LINK_CONNECTING,
    LINK_TLS_HANDSHAKE,
    LINK_HANDSHAKE,
    LINK_READY
};

struct resp_outcome {
    struct resp_link *link;
    /* NULL if the link has closed. A handler takes ownership of the reply by clearing the field. */
    redisReply *reply;
    bool sent; /* false if the server certainly did not receive the command */
};

/* A handler may add commands to any link, and may close or reopen its own. It must not free it. */
typedef void resp_handler_fn(struct resp_outcome *outcome, void *data);

/* A handler that moves the reply to `data`, which points to a redisReply pointer. */
resp_handler_fn resp_store_reply;

/* A zeroed link is closed. */
struct resp_link {
    enum resp_link_state state;
    char name[RESP_NODE_SIZE]; /* host:port, or the path of a socket */
    pawl_error error;
    struct resp_conn resp;
    struct resp_handshake handshake;
    size_t n_pending; /* commands without a reply */

    /* Optional. Receives pub/sub messages. */
    resp_handler_fn *on_message;
    void *message_data;

    /* The remaining fields are private. */
    const struct resp_config *config;
    char host[RESP_HOST_SIZE];
    struct tcp_race *race; /* kept during the handshake while the host has further addresses */
    char *handshake_copy;  /* the output up to handshake_end, for those addresses */
    struct resp_pending *pending; /* a ring buffer */
    size_t first_pending;
    size_t capacity;
    uint64_t handshake_end;  /* output up to this offset may be sent during the handshake */
    unsigned loaded_scripts; /* a mask of resp_script.bit */
};

/* Starts to connect a closed link to `host`, or to config->socket_path if `host` is NULL. Returns
 * false if that fails at once. */
bool resp_link_open(struct resp_link *link, const struct resp_config *config,
                    const struct url_host *host, enum resp_role role);

/* Closes the link. Unless the mode is CLOSE_FORKED, then calls the pending handlers. */
void resp_link_close(struct resp_link *link, enum close_mode mode);

/* Buffers a command. `handler` may be NULL. Returns false, and will not call the handler, if the
 * link is closed or out of memory. `argv` ends with NULL. */
bool resp_link_send(struct resp_link *link, const struct resp_args *args, resp_handler_fn *handler,
                    void *data);
bool resp_link_send_argv(struct resp_link *link, const char *const argv[], resp_handler_fn *handler,
                         void *data);

/* Likewise for an encoded command. A script carries its source if `force_source` is set, or if it
 * has not been sent since the link was opened or last received NOSCRIPT. */
bool resp_link_send_command(struct resp_link *link, const struct resp_command *command,
                            bool force_source, resp_handler_fn *handler, void *data);

/* Lets the commands buffered so far share the handshake's round trip. They must not write, because
 * the server runs them even if the handshake fails. */
void resp_link_join_handshake(struct resp_link *link);

/* Adds what the link is waiting for. A link that is connecting can add several descriptors and a
 * wakeup. A closed link adds -1, so that the core can still tell that there are several servers. */
void resp_link_wait_set(const struct resp_link *link, struct wait_set *set);

/* Returns whether the link is connecting or has pending commands. */
bool resp_link_is_busy(const struct resp_link *link);

/* resp_link_flush sends what the socket accepts. resp_link_process also continues to connect and
 * handles replies. Both return false if the link is closed afterwards. */
bool resp_link_flush(struct resp_link *link);
bool resp_link_process(struct resp_link *link);

/* Calls resp_link_process unless `ready` shows that it has nothing to do. `ready` is as in
 * conn_ops.process. A link that did not fit in the set is processed only while it is busy. */
bool resp_link_process_ready(struct resp_link *link, const struct wait_set *ready);

/* Blocks until the link is ready and has no pending commands. Closes the link on failure. */
bool resp_link_wait(struct resp_link *link, struct deadline deadline);

/* Describes the step that an open link has not finished after `waited_ns`. */
void resp_link_explain_timeout(const struct resp_link *link, int64_t waited_ns, pawl_error *error);
#endif
