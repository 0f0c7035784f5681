/* A token is a stored base plus the create revision of the holder's key.
 *
 * Restoring a snapshot lowers the revision, and may leave the cluster ID and the term unchanged.
 * It breaks direct connections, though. So each new connection raises the base until base +
 * revision equals the current time, which is above all earlier tokens (base/token.h). The time is
 * the member's, checked against the client's. For proxies, see etcd_check_header.
 *
 * Grants only read the base, so concurrent acquisitions never conflict on it. */
#ifndef PAWL_BACKENDS_ETCD_TOKEN_H
#define PAWL_BACKENDS_ETCD_TOKEN_H
#include "backends/etcd/conn.h"
#include "backends/etcd/etcd.pb-c.h"

/* The key PREFIX%token stores the first four fields in decimal, separated by spaces. */
struct token_base {
    int64_t since; /* the counter's value when it was last started or advanced */
    int64_t base;
    uint64_t term;
    uint64_t cluster;
    int64_t mod_revision; /* 0 if the key does not exist */
};

/* Returns false if the key is missing or its value is malformed. */
bool etcd_token_parse_base(const Pb__RangeResponse *range, struct token_base *ret);

/* Calls `on_ready`, with a NULL reply, once the connection may grant locks. The first task on a
 * connection checks the cluster and raises the base, and concurrent tasks share the result. */
void etcd_token_prepare(struct etcd_task *task, etcd_reply_fn *on_ready);

/* Implements admin_ops.tokens. */
enum op_result etcd_token_get_or_advance(struct backend_conn *conn, bool advance, uint64_t to,
                                         struct deadline deadline, struct token_info *ret,
                                         pawl_error *error);
#endif
