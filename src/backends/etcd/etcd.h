/* Types and functions shared by the files of the etcd backend. lock.c describes the algorithm.
 * Functions without a comment implement operations that backend.h documents. */
#ifndef PAWL_BACKENDS_ETCD_ETCD_H
#define PAWL_BACKENDS_ETCD_ETCD_H
#include "backends/etcd/config.h"
#include "backends/etcd/etcd.pb-c.h"
#include "net/grpc.h"
#include <stdatomic.h>

/* A JWT that is signed with a 4096-bit key has about 900 bytes. */
#define AUTH_TOKEN_SIZE 2048

/* A lease with a shorter TTL may expire during a leader election. */
#define RECOMMENDED_TTL_MS 5000

struct notifier;

struct backend {
    struct etcd_config config;
    int64_t ttl_ms;                 /* the client's TTL, or 0 if it is not configured */
    atomic_uint preferred_endpoint; /* New connections try this endpoint first. */
    atomic_ullong *cluster_ids;     /* the last ID that each endpoint reported, or 0 */
    atomic_llong revision;          /* the highest store revision received so far */

    /* Waiting threads send watch requests to the notifier through this pipe. */
    int watch_pipe_read;
    int watch_pipe_write;

    struct notifier *notifier;       /* NULL while closed */
    atomic_uint notifier_generation; /* Watches of earlier generations no longer exist. */
    atomic_llong last_watch_id;
};

/* The key of a waiter or holder. It is stored in request->priv, and moves to grant->priv. */
struct queue_entry {
    int64_t revision;             /* the create revision of the key */
    int64_t seen_revision;        /* the store revision at which the queue was last read */
    int64_t predecessor_revision; /* the create revision of the key that a waiter watches */
    uint64_t token;
    int64_t watch_id; /* 0 if there is no watch */
    unsigned notifier_generation;
};

struct backend_conn {
    struct backend *backend;
    struct http2 *http;
    size_t endpoint;                  /* an index into config.hosts */
    bool ready_to_grant;              /* token_prepare_conn has succeeded. */
    char auth_token[AUTH_TOKEN_SIZE]; /* empty until the connection logs in */
};

/* The key PREFIX%token stores the first four fields in decimal, separated by spaces. */
struct token_base {
    int64_t since; /* the counter's value when it was last started or advanced */
    int64_t base;
    uint64_t term;
    uint64_t cluster;
    int64_t mod_revision; /* 0 if the key does not exist */
};

/* conn.c */

/* Connects to the first reachable endpoint. Without log_in, the connection logs in only when the
 * server requires it. A login costs the server about 0.1 s of CPU, and etcd before 3.5.28 renews
 * leases without one. */
enum op_result etcd_connect_any(struct backend *backend, bool log_in, struct deadline deadline,
                                struct backend_conn *ret, pawl_error *error);

/* Like etcd_connect_any, but tries only endpoint `i`. */
enum op_result etcd_connect_member(struct backend *backend, size_t i, bool log_in,
                                   struct deadline deadline, struct backend_conn *ret,
                                   pawl_error *error);

/* Makes new connections try another endpoint before this one. */
void etcd_skip_endpoint(struct backend *backend, size_t endpoint);

/* Sends one request, and logs in if necessary. After OP_OK, the caller frees ret->body. If the
 * server replies and ret_status is not NULL, it receives the gRPC status. */
enum op_result etcd_call(struct backend_conn *conn, const char *path,
                         const ProtobufCMessage *message, struct deadline deadline,
                         struct grpc_reply *ret, int *ret_status, pawl_error *error);

/* Raises backend->revision to at least `revision`. Thread-safe. */
void etcd_record_revision(struct backend *backend, int64_t revision);

/* Reports an unexpected reply. Returns OP_INDETERMINATE, so the caller closes the connection. */
enum op_result etcd_protocol_error(const struct backend_conn *conn, pawl_error *error);

/* Sets the error and returns OP_FAILED. */
enum op_result etcd_out_of_memory(pawl_error *error);

/* lock.c */

enum op_result etcd_acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                            struct deadline deadline, struct lock_grant *ret,
                            struct lock_busy_info *ret_busy, pawl_error *error);
enum op_result etcd_cancel(struct backend_conn *conn, struct lock_request *request,
                           struct deadline deadline, pawl_error *error);
enum op_result etcd_release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                            struct deadline deadline, enum op_result ret[], pawl_error *error);
enum op_result etcd_verify(struct backend_conn *conn, const struct lock_grant *grant,
                           struct deadline deadline, pawl_error *error);
void etcd_free_grant(struct lock_grant *grant, bool forked);

/* lease.c */

enum op_result lease_ensure_created(struct backend_conn *conn, struct backend_lease *lease,
                                    struct deadline deadline, int64_t *ret_remaining_ms,
                                    pawl_error *error);
enum op_result lease_renew(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                           struct deadline deadline, enum op_result ret[],
                           int64_t ret_remaining_ms[], pawl_error *error);
enum op_result lease_revoke(struct backend_conn *conn, struct backend_lease *lease,
                            struct deadline deadline, pawl_error *error);
void lease_free(struct backend_lease *lease);

/* Reads the remaining time of any lease, or -1 if it has expired. The resolution is one second. */
enum op_result lease_read_ttl(struct backend_conn *conn, int64_t id, struct deadline deadline,
                              int64_t *ret_remaining_ms, pawl_error *error);

/* Reads the member's start time, by its own clock. near_us must be within 17 years of that time. */
enum op_result lease_read_member_start(struct backend_conn *conn, int64_t near_us,
                                       struct deadline deadline, int64_t *ret_us,
                                       pawl_error *error);

/* server_clock.c */

/* Reads the member's wall clock, rounded down to a second. Returns OP_REJECTED if the endpoint
 * serves only gRPC. */
enum op_result server_clock_read(struct backend_conn *conn, struct deadline deadline,
                                 int64_t *ret_us, pawl_error *error);

/* token.c */

enum op_result token_get_or_advance(struct backend_conn *conn, bool advance, uint64_t to,
                                    struct deadline deadline, struct token_info *ret,
                                    pawl_error *error);

/* Writes the name of the key that stores the token base. */
void token_base_key(const struct etcd_config *config, char ret[INTERNAL_KEY_SIZE]);

/* Returns false if the key is missing or its value is malformed. */
bool token_base_parse(const Pb__RangeResponse *range, struct token_base *ret);

/* Checks that this endpoint belongs to the same cluster as those that were used before. */
enum op_result token_check_cluster(struct backend_conn *conn, struct deadline deadline,
                                   pawl_error *error);

/* Checks the cluster and raises the token base to the current time. Every connection must call
 * this before it acquires a lock. */
enum op_result token_prepare_conn(struct backend_conn *conn, struct deadline deadline,
                                  pawl_error *error);

/* admin.c and doctor.c */

enum op_result admin_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                          void *data, struct deadline deadline, pawl_error *error);
enum op_result admin_break(struct backend_conn *conn, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error);
enum op_result doctor_run(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                          struct deadline deadline, pawl_error *error);

/* notify.c */

enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error);
int notify_fd(struct backend *backend);
enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error);
void notify_watch(struct backend *backend, const struct lock_grant *grant);
void notify_close(struct backend *backend, bool forked);

/* Wakes `owner` when `key`, which existed at seen_revision, is deleted. Returns the watch ID, or 0
 * if the key cannot be watched and the caller must poll. Thread-safe. */
int64_t notify_add_watch(struct backend *backend, const unsigned char owner[16],
                         const unsigned char *key, size_t length, int64_t seen_revision);

/* Cancels a watch from notify_add_watch. Thread-safe. */
void notify_cancel_watch(struct backend *backend, int64_t watch_id);
#endif
