/* A blocking client for the Leases of one namespace. */
#ifndef PAWL_BACKENDS_KUBERNETES_API_H
#define PAWL_BACKENDS_KUBERNETES_API_H
#include "backends/kubernetes/lease.h"
#include "net/tls.h"
#include <stdatomic.h>

struct blocking_config {
    const struct url *url;
    char host[256];
    int port;
    char namespace_name[64];
    struct tls_options tls;
    struct password_source token_source;
    atomic_bool version_checked;
    atomic_bool namespace_checked;
};

struct blocking_session {
    struct blocking_config *config;
    struct http2 *http;
};

/* The state that the requests of one operation share. */
struct kube_op {
    struct blocking_session *session;
    struct deadline deadline;
    pawl_error *error;
    int64_t patience_ms; /* how much longer it may pause for an overloaded or starting server */
    bool roles_loaded;   /* the server has just authorized a request, so a denial is final */
    char name[KUBE_NAME_SIZE]; /* of the Lease */

    /* The last request and its reply. */
    int64_t sent_ns;
    int status;
    int retry_after_s;
    int64_t date_s; /* the server's clock, as Unix time */
    json_t *object; /* owned */
};

static inline void kube_op_finish(struct kube_op *op) {
    json_decref(op->object);
}

/* Declares an operation that is finished when it goes out of scope. */
#define AUTO_KUBE_OP __attribute__((cleanup(kube_op_finish))) struct kube_op

/* These four are members of struct blocking_ops. */
enum op_result kube_open(const struct url *, struct blocking_config **ret, pawl_error *);
void kube_close(struct blocking_config *);
enum op_result kube_connect(struct blocking_config *, struct deadline,
                            struct blocking_session **ret, pawl_error *);
void kube_disconnect(struct blocking_session *, enum close_mode);

/* Reads the Lease into op->object. Returns OP_REJECTED if it does not exist. */
enum op_result kube_get(struct kube_op *);

/* Reads the list of a group's Leases into op->object, or of all Leases if `group` is "". */
enum op_result kube_list(struct kube_op *, const char *group);

/* Fails if the server says that the namespace does not exist, which a read of Leases does not show.
 * Sends no request once this check or a write has succeeded. */
enum op_result kube_check_namespace(struct kube_op *);

/* The server records one time for each writer, so a waiter's write does not renew the Lease. */
enum kube_writer { KUBE_HOLDER, KUBE_WAITER };

/* Replaces the Lease with op->object if its uid and resourceVersion still match, or creates it if
 * the object has neither. Otherwise returns OP_REJECTED. */
enum op_result kube_put(struct kube_op *, enum kube_writer);
#endif
