/* Sends a command to the node that serves it, and delivers its result. Requests are pipelined.
 *
 * A request is sent again only if it certainly has not run: at once after NOSCRIPT, MOVED or ASK,
 * and with a delay while its slot is migrating or its cluster node is down. A script can also
 * ask to be repeated with another key. */
#ifndef PAWL_BACKENDS_REDIS_REQUEST_H
#define PAWL_BACKENDS_REDIS_REQUEST_H
#include "backends/redis/redis.h"

#define NO_RETRY (-1)

/* The arguments are copied on submission. `name` and `error` must outlive the request. */
struct redis_command {
    const struct resp_script *script; /* NULL for an ordinary command */
    /* A script's arguments start with its keys. Otherwise the keys follow the command's name. The
     * first key selects the node. */
    struct resp_args *args;
    int n_keys;
    struct redis_node *node; /* overrides the selection */
    struct deadline deadline;
    bool may_batch; /* see batch.h; a flush must follow before the next reply is processed */

    /* These optional limits apply only in a cluster. */
    int64_t retry_ms;          /* how long to retry with delays, or NO_RETRY */
    const int64_t *give_up_ns; /* when to report OP_INDETERMINATE and ignore the reply */

    /* An error message starts with "NODE: cannot ACTION 'NAME'". `name` may be "". */
    const char *action;
    const char *name;
    pawl_error *error;
};

struct redis_result {
    struct backend_conn *conn;
    struct redis_node *node;
    /* OP_OK if there is a reply other than an error. Otherwise the command's error is set. */
    enum op_result status;
    redisReply *reply; /* NULL if the connection failed */
};

/* Called once per request, possibly during its submission. A handler takes ownership of the reply
 * by clearing the field. */
typedef void redis_handler_fn(struct redis_result *result, void *data);

struct redis_request {
    LIST_LINK(redis_request) link; /* in backend_conn.requests */
    LIST_LINK(redis_request) ready_link;
    struct backend_conn *conn;
    struct redis_node *node;
    struct redis_command command; /* without `args` */
    redis_handler_fn *handler;    /* NULL after giving up */
    void *data;
    int64_t submitted_ns;
    bool send_source;
    bool asking; /* the request follows an ASK redirection */
    int n_redirects;
    int64_t retry_at_ns; /* 0 unless the request is postponed */
    int64_t backoff_ms;
    redisReply *refusal; /* why it is postponed, or NULL if the link failed */
    char counter_run_id[RESP_SERVER_ID_LEN + 1]; /* see UNDECLARED_COUNTER; or "" */
    int slot; /* of the first key, if that selects the node in a cluster */
    struct resp_command wire;
    char bytes[]; /* the storage of `wire` */
};

void redis_submit(struct backend_conn *conn, const struct redis_command *command,
                  redis_handler_fn *handler, void *data);

/* For batch.c: prepares and returns the link of a request, sends it, and handles its reply. */
struct resp_link *redis_use_link(struct redis_request *request);
void redis_send_request(struct redis_request *request);
resp_handler_fn redis_on_reply;

/* A handler that copies the result to `data`, a struct redis_result. The caller frees the reply. */
redis_handler_fn redis_store_result;

/* Returns the node that probably serves the key. */
struct redis_node *redis_route(const struct backend_conn *conn, const char *key, size_t length);

/* Retries requests and deals with silent cluster nodes. Call it at conn->timer_ns. */
void redis_run_timers(struct backend_conn *conn);

/* Returns the value of wait_set.connecting for a cluster. */
bool redis_awaits_connect(const struct backend_conn *conn);

/* Fails the requests that remain after the links have closed. */
void redis_fail_postponed(struct backend_conn *conn);

/* Lowers the status of the connection. The first cause of each status is kept. */
void redis_conn_degrade(struct backend_conn *conn, enum conn_status status,
                        const pawl_error *cause);

/* Reports that the latest reply has the wrong shape, and returns OP_INDETERMINATE. */
enum op_result redis_protocol_error(struct backend_conn *conn, pawl_error *error);

/* Implements conn_ops.explain_timeout. */
void redis_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error);
#endif
