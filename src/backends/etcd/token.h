/* Fencing tokens on etcd.
 *
 * A token is a stored base plus the create revision of the holder's key. The transaction that
 * grants a lock only reads the base, so acquisitions never conflict on it. The "counter" is the
 * base plus the store's current revision. It is at least as high as every token so far.
 *
 * Restoring a snapshot lowers both parts, and may leave the cluster ID and the term unchanged. But
 * a restore starts new members, and that breaks every direct connection (for proxies, see
 * etcd_check_header). Two invariants therefore keep tokens rising:
 *
 *   1. The counter, read as microseconds since 1970, is never ahead of the time.
 *   2. A connection grants no lock until the counter has reached the start time of its member.
 *
 * Every lost token was granted before the new members started. By 1 it is below their start times,
 * and by 2 the next token is not. That holds for whichever member a client reaches, and however
 * fast the restore was. For example, with small numbers:
 *
 *   time  event                            base  revision  token
 *   1000  first use: counter = the time     990        10
 *   1500  a grant, then a snapshot          990        11   1001
 *   1900  a grant                           990        50   1040
 *   2000  a member starts from the snapshot 990        11
 *   2600  a client connects and raises     1989        12
 *   2601  a grant                          1989        13   2002
 *   3000  another client connects: the counter has passed 2000, so it writes nothing
 *
 * etcd has no call for the start time, but a lease ID that it chooses contains it. Bits 48 to 62
 * come from the member ID. Bits 8 to 47 start as the time in milliseconds, and bits 0 to 7 as zero.
 * Each request adds one. Rounding to milliseconds is harmless, because no process starts that fast.
 * The carry moves the time forward by 1 ms per 256 requests. Invariant 1 survives that below
 * 200,000 requests per second, which etcd does not reach. If the carry overtakes the counter, it
 * costs one write of the base. `pawl doctor` checks this layout.
 *
 * The client's clock sets the counter in two cases only. At first use the counter must pass the
 * tokens of any service that was used before, and the member may have started long ago. `pawl token
 * advance` is the other case. Otherwise that clock only checks that the start time is not in the
 * future. Nothing can check it at first use, so a first client that is ahead breaks invariant 1
 * until that time has come. */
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
 * connection checks the cluster and the base, and concurrent tasks share the result. */
void etcd_token_prepare(struct etcd_task *task, etcd_reply_fn *on_ready);

/* Has the member choose the ID of a lease, which has no keys and expires by itself. The reply is a
 * Pb__LeaseGrantResponse. */
void etcd_token_request_lease_id(struct etcd_task *task, etcd_reply_fn *on_reply);

/* Returns the start time in such an ID. The ID repeats every 35 years, so `near_us` must be within
 * 17 years of the result. Both times are microseconds since 1970. */
int64_t etcd_token_start_us(int64_t lease_id, int64_t near_us);

/* Implements admin_ops.tokens. */
enum op_result etcd_token_get_or_advance(struct backend_conn *conn, bool advance, uint64_t to,
                                         struct deadline deadline, struct token_info *ret,
                                         pawl_error *error);
#endif
