/* etcd.h: what the files of the etcd backend share. Reading order: config.h, backend.c, token.c,
 * notify.c; below them conn.c, grpc.h, http2.h.
 *
 * A lock is an order of keys under one prefix: each who wants it puts a key of its own there, bound
 * to the client's lease, and the key with the lowest create revision holds. Its create revision,
 * raised by a base, is the token. */
#ifndef PAWL_BACKENDS_ETCD_ETCD_H
#define PAWL_BACKENDS_ETCD_ETCD_H
#include "backends/etcd/config.h"
#include "backends/etcd/etcd.pb-c.h"
#include "net/grpc.h"
#include <stdatomic.h>

struct notifier;
struct backend {
    struct etcd_config place;
    int64_t ttl_ms;   /* of the client; 0: not said */
    atomic_uint next; /* the endpoint to try first: moves on when one fails */
    /* of each endpoint: the cluster that answered there last; 0: not known */
    atomic_ullong *clusters;
    int wish_read, wish_write;   /* a pipe: waiters tell the hub what to watch */
    struct notifier *notifier;   /* NULL: not open */
    atomic_uint notifier_number; /* which hub it is: a watch of an earlier one is gone */
    atomic_llong watch_id;       /* the last one given to a watch */
    atomic_llong revision;       /* of the store, the highest that was heard */
};

struct place_in_line { /* request->priv, grant->priv */
    int64_t revision;  /* create revision of our key */
    /* at this revision of the store it stood so: `before` was before us, or the lock was ours */
    int64_t seen;
    uint64_t token;    /* as granted */
    int64_t before;    /* waiting: create revision of the key that is watched; 0: none */
    int64_t watch_id;  /* of that watch, or, held, of the watch on our own key; 0: none */
    unsigned notifier; /* of which hub */
};

#define LOGIN_MAX 2048 /* of a login's token; one signed with a 4096 bit key has some 900 bytes */
struct backend_conn {
    struct backend *backend;
    struct http2 *h;
    size_t at;             /* the endpoint */
    bool admitted;         /* base_admit was asked on this connection: no grant before that */
    char token[LOGIN_MAX]; /* of authentication; "" none */
};

/* conn.c: connects to the first endpoint that answers. Without log_in, the session logs in only
 * when the server demands it. A login costs the server about 0.1 s of CPU, and etcd before 3.5.28
 * renews leases without one. */
enum op_result etcd_connect_any(struct backend *backend, bool log_in, struct deadline deadline,
                                struct backend_conn *ret, pawl_error *error);
/* The same to the i-th endpoint and to no other. */
enum op_result connect_member(struct backend *backend, size_t i, bool log_in,
                              struct deadline deadline, struct backend_conn *ret,
                              pawl_error *error);
/* The at-th endpoint did not do its part: the next connection goes to another one. */
void pass_over(struct backend *backend, size_t at);
/* One call with a packed message. YES: OK, and *ret is filled; FAULT, UNKNOWN: with the error in
 * words. A login that ran out is renewed. status: the gRPC status, for those who know what to do
 * with it; NULL: nobody. */
enum op_result call(struct backend_conn *s, const char *path, const ProtobufCMessage *message,
                    struct deadline deadline, struct grpc_reply *ret, int *ret_status,
                    pawl_error *error);
void heard_revision(struct backend *backend, int64_t revision); /* any thread */
/* A transaction. Free with txn_free. */
enum op_result txn(struct backend_conn *s, const Pb__TxnRequest *request, struct deadline deadline,
                   Pb__TxnResponse **ret, pawl_error *error);
static inline void txn_free(Pb__TxnResponse **t) {
    pb__txn_response__free_unpacked(*t, NULL);
}
#define AUTO_TXN __attribute__((cleanup(txn_free))) Pb__TxnResponse *
/* The i-th answer of a transaction as a range, NULL: it is none. */
const Pb__RangeResponse *range_at(const Pb__TxnResponse *t, size_t i);

/* The answer does not fit the question: UNKNOWN, and the connection goes. */
enum op_result protocol_error(const struct backend_conn *s, pawl_error *error);

/* server_clock.c: the member's wall clock, rounded down to a second. NO: the endpoint serves only
 * gRPC. */
enum op_result date_read(struct backend_conn *s, struct deadline deadline, int64_t *ret_us,
                         pawl_error *error);

/* lease.c */
/* When the member's process started, by its own clock. near_us: any time within 17 years of it. */
enum op_result lease_member_start(struct backend_conn *s, int64_t near_us, struct deadline deadline,
                                  int64_t *ret_us, pawl_error *error);
enum op_result lease_ensure_created(struct backend_conn *s, struct backend_lease *lease,
                                    struct deadline deadline, int64_t *ret_remaining_ms,
                                    pawl_error *error);
enum op_result lease_end(struct backend_conn *s, struct backend_lease *lease,
                         struct deadline deadline, pawl_error *error);
void lease_free(struct backend_lease *lease);
/* What is left of anybody's lease, in whole seconds as the service tells it; -1: it is over. FAULT:
 * that is not told.
 */
enum op_result lease_left(struct backend_conn *s, int64_t id, struct deadline deadline,
                          int64_t *ret_remaining_ms, pawl_error *error);
enum op_result lease_renew(struct backend_conn *s, struct backend_lease *const leases[], int n,
                           struct deadline deadline, enum op_result ret[],
                           int64_t ret_remaining_ms[], pawl_error *error);

/* admin.c */
enum op_result look_records(struct backend_conn *s, const char *name, lock_record_fn *each,
                            void *data, struct deadline deadline, pawl_error *error);

enum op_result admin_break(struct backend_conn *s, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error);

/* token.c: what is added to a create revision, so that tokens rise over a restore, which lets
 * revisions fall. value of the key prefix "%token": "since base term cluster", decimal. */
struct base {
    int64_t since, base, mod_revision; /* mod_revision 0: there is none */
    uint64_t term, cluster;
};
void base_key(const struct etcd_config *place, char ret[PREFIX_MAX + 16]);
/* false: absent or not of the form */
bool base_parse(const Pb__RangeResponse *range, struct base *ret);
/* On each connection, before it grants: is it of the cluster that the other endpoints are of? ADMIT
 * if the service lost revisions, or was never used; lifts a base that lags the clock. */
enum op_result base_admit(struct backend_conn *s, struct deadline deadline, pawl_error *error);
/* Only the first of it. */
enum op_result base_one_cluster(struct backend_conn *s, struct deadline deadline,
                                pawl_error *error);
enum op_result base_tokens(struct backend_conn *s, bool advance, uint64_t to,
                           struct deadline deadline, struct token_info *ret, pawl_error *error);

/* doctor.c */
enum op_result look_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                           struct deadline deadline, pawl_error *error);

/* notify.c: one watch stream a client. */
enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error);
int notify_fd(struct backend *backend);
enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error);
void notify_close(struct backend *backend, bool forked);
/* Any thread: tell `owner` when `key`, which was there at the revision `seen`, is deleted. The id
 * of the watch; 0: nobody will tell, so it is to be looked at often. */
int64_t notify_add_watch(struct backend *backend, const unsigned char owner[16],
                         const unsigned char *key, size_t length, int64_t seen);
void notify_cancel_watch(struct backend *backend, int64_t watch_id); /* any thread */
void notify_watch(struct backend *backend, const struct lock_grant *grant);
#endif
