/* Sends a command to the node that serves it, and delivers its result. Requests are pipelined. A
 * request that the server did not run, as after NOSCRIPT, is sent again without involving the
 * caller. Blocking operations use the same requests and wait for them. */
#ifndef PAWL_BACKENDS_REDIS_REQUEST_H
#define PAWL_BACKENDS_REDIS_REQUEST_H
#include "backends/redis/conn.h"

/* The arguments are copied on submission. `name` and `error` must outlive the request. */
struct redis_command {
    const struct resp_script *script; /* NULL for an ordinary command */
    /* A script's keys follow SCRIPT_HEADER_ARGS unused entries. Otherwise they follow the command's
     * name. The first key selects the node. */
    struct resp_args *args;
    int n_keys;
    struct redis_node *node; /* overrides the selection */
    struct deadline deadline;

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
    struct backend_conn *conn;
    struct redis_node *node;
    struct redis_command command; /* without `args` */
    redis_handler_fn *handler;
    void *data;
    int64_t submitted_ns;
    bool send_source;
    int n_args;
    size_t lengths[]; /* followed by the bytes of the arguments */
};

void redis_submit(struct backend_conn *conn, const struct redis_command *command,
                  redis_handler_fn *handler, void *data);

/* A handler that copies the result to `data`, a struct redis_result. The caller frees the reply. */
redis_handler_fn redis_store_result;

/* Blocks until all requests are complete. At the deadline, it aborts the connection. */
void redis_wait(struct backend_conn *conn, struct deadline deadline);

/* Submits a command and waits for it. The caller frees *ret, which may be an error reply. */
enum op_result redis_run(struct backend_conn *conn, const struct redis_command *command,
                         redisReply **ret);

/* Like redis_run, with the arguments in `argv`, which ends with NULL. */
enum op_result redis_run_argv(struct backend_conn *conn, struct redis_command command,
                              const char *const argv[], redisReply **ret);

/* Reports that the latest reply has the wrong shape, and returns OP_INDETERMINATE. */
enum op_result redis_protocol_error(struct backend_conn *conn, pawl_error *error);

/* Implements conn_ops.explain_timeout. */
void redis_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error);
#endif
