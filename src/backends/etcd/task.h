/* Runs many operations concurrently on one connection.
 *
 * An operation can need several round trips, and must not block the others in between. So it is a
 * task: a sequence of requests, of which at most one is in flight. Each request uses its own HTTP/2
 * stream and names the function that handles its reply. That function either sends the next request
 * or finishes the task. An error finishes the task without calling it.
 *
 * Logins are transparent to tasks. A request that etcd refuses for its authentication token has had
 * no effect. It waits for a login, which all such requests share, and is then sent again.
 *
 * The core needs to know whether a failed operation may have changed a lock, and the last request
 * alone does not show that. For example, a release deletes the key and then fails to revoke its
 * lease. Handlers therefore set `had_effect` or `lock_unchanged`, and etcd_task_finish corrects the
 * result. */
#ifndef PAWL_BACKENDS_ETCD_TASK_H
#define PAWL_BACKENDS_ETCD_TASK_H
#include "backends/etcd/errors.h"
#include "net/resolve.h"
#include <protobuf-c/protobuf-c.h>

/* A JWT that is signed with a 4096-bit key has about 900 bytes. */
#define AUTH_TOKEN_SIZE 2048

struct etcd_method {
    const char *path;
    const ProtobufCMessageDescriptor *reply_type;
    int expected_status; /* This gRPC error reaches the handler, as a NULL reply. */
    /* Optional. No handler sees a reply for which this returns false. */
    bool (*is_valid_reply)(const void *reply, const void *packed_request, size_t size);
};

/* The newest state of the store that a connection has seen. See etcd_check_header. */
struct etcd_progress {
    uint64_t cluster; /* 0 until the first reply */
    uint64_t term;
    int64_t revision;
};

struct etcd_task;
typedef void etcd_reply_fn(struct etcd_task *task, const void *reply);

struct etcd_task {
    struct http2_call stream; /* Must be first. */

    /* The creator sets these fields and zeroes the others. */
    struct backend_conn *conn;
    struct http2_context context;
    pawl_error *error;
    struct call *call;                         /* the call to complete, or NULL */
    void (*on_finish)(struct etcd_task *task); /* optional */
    void *item;                                /* see etcd_for_each */
    bool requires_login;                       /* Log in even if the server does not demand it. */
    bool no_login;                             /* Fail instead if the server demands a login. */
    bool no_failover; /* Wait for a slow reply even if there are other endpoints. */

    bool had_effect;     /* An earlier request changed a lock, so the result cannot be OP_FAILED. */
    bool lock_unchanged; /* No request can have changed a lock, so an error is OP_FAILED. */
    const struct batch_kind *batch_kind; /* see batch.h */
    bool finished;
    enum op_result result;

    /* The current request. */
    const struct etcd_method *method;
    etcd_reply_fn *on_reply;
    unsigned char *packed; /* kept so that it can be sent again after a login */
    size_t packed_size;
    int64_t sent_ns;
    struct etcd_progress progress_at_send;
    int http_status; /* of the last reply, or 0 */
    int grpc_status; /* of the reply that failed the task, or 0 */
    bool sent_token;
    unsigned login_generation;
    int login_retries;
    ProtobufCMessage **ret_reply; /* If set, it receives the ownership of the reply. */
    LIST_LINK(etcd_task) link;
};

struct etcd_task_list {
    LIST_OF(etcd_task) tasks;
};

struct etcd_login {
    char token[AUTH_TOKEN_SIZE]; /* empty until the connection logs in */
    unsigned generation;         /* the number of completed logins */
    bool running;
    struct etcd_task task;
    pawl_error error;
    LIST_OF(etcd_task) waiting;
};

struct backend_conn {
    struct backend *backend;
    struct http2 *http;
    size_t endpoint; /* an index into config.hosts */
    struct address_cursor address;
    bool pinned;                  /* Its user needs this endpoint, so no request fails over. */
    bool draining;                /* The core should replace this connection. */
    struct http2_context context; /* describes the current blocking operation */
    struct etcd_login login;
    struct etcd_notifier *notifier; /* NULL unless this is the subscription */

    LIST_OF(etcd_task) in_flight; /* oldest request first */
    int64_t failover_timeout_ns;
    int64_t connected_ns;
    int64_t replied_ns; /* 0 until the first reply */

    /* See batch.h. */
    struct etcd_task_list ready; /* has tasks only between their submission and the flush */
    int reduced_batch_size;      /* 0 until the server refuses a batch as too large */

    /* See token.h. */
    struct etcd_progress progress;
    bool store_replaced;
    bool ready_to_grant;
    bool clusters_confirmed; /* The conflicting cluster IDs are up to date. */
    struct token_update *token_update;
};

/* Initializes the task in call->state. `action` and `name` describe it in error messages. */
struct etcd_task *etcd_task_for_call(struct backend_conn *conn, struct call *call,
                                     const char *action, const char *name);

/* The following functions can finish the task, so the caller must not use it afterwards. */

void etcd_task_send(struct etcd_task *task, const struct etcd_method *method,
                    const ProtobufCMessage *request, etcd_reply_fn *on_reply);

void etcd_task_finish(struct etcd_task *task, enum op_result result);

/* Finishes the task with the error "NODE: cannot ACTION 'NAME': REASON". */
void etcd_task_fail(struct etcd_task *task, enum op_result result, int code, const char *format,
                    ...) __attribute__((format(printf, 4, 5)));

/* Finishes the task with the error of `cause`, which did some work for it. The message names the
 * task's own lock. An empty error stays empty. */
void etcd_task_fail_like(struct etcd_task *task, enum op_result result,
                         const struct etcd_task *cause);
void etcd_task_protocol_error(struct etcd_task *task);

/* Starts conn->login.task. */
void etcd_start_login(struct backend_conn *conn);

/* Fails all tasks with `cause`. If that is NULL, their errors stay empty. */
void etcd_abandon_tasks(struct backend_conn *conn, const pawl_error *cause);

/* These implement conn_ops. */
enum conn_status etcd_flush(struct backend_conn *conn, pawl_error *error);
void etcd_wait_set(struct backend_conn *conn, struct wait_set *set);
enum conn_status etcd_process(struct backend_conn *conn, const struct wait_set *ready,
                              pawl_error *error);
void etcd_explain_timeout(struct backend_conn *conn, const struct call *call, pawl_error *error);

/* Describes a task that has not received its reply. */
void etcd_task_explain_timeout(const struct etcd_task *task, pawl_error *error);
#endif
