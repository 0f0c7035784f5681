/* Locks on one Redis primary. A lock is a key with a TTL, and each change to it is one Lua script.
 * Start reading at lua/acquire.lua and lua/release.lua, then lock.c and notify.c. */
#ifndef PAWL_BACKENDS_REDIS_REDIS_H
#define PAWL_BACKENDS_REDIS_REDIS_H
#include "backends/redis/layout.h"
#include "net/resp/config.h"
#include "net/resp/conn.h"
#include "net/resp/script.h"
#include <stdatomic.h>

/* The first waiter retries at least this often, in case a notification is lost. */
#define MAX_RETRY_MS 5000

/* A waiter retries this long after the lock expires, so that the key is really gone. */
#define EXPIRY_MARGIN_MS 2

/* The number of locks per renewal. Larger batches would delay other clients. */
#define MAX_BATCH 100

/* The size of lock_request.owner. */
#define REQUEST_ID_BYTES 16

struct backend {
    struct resp_config config;
    char client_id[RESP_CLIENT_ID_LEN + 1];
    struct notifier *notifier;      /* NULL when closed. */
    _Atomic uint64_t latest_server; /* A hash of the run ID seen by the newest connection. */
    atomic_int server_changed_fd; /* An eventfd that wakes the notifier, or -1 before first use. */
    atomic_bool server_changed;   /* Set while server_changed_fd is readable. */
    atomic_bool permission_warning_sent;
};

/* The state of an acquire call. See "The identity check" in lock.c. */
struct acquire_state {
    int64_t sent_ns;
    int64_t trusted_until_ns; /* 0 if the request includes the check */
    bool granted;             /* an earlier request of this call was granted */
};

extern const struct resp_script script_verify;

/* The functions below implement struct backend_ops. See backend.h for their contracts. */

/* backend.c */
extern const struct conn_ops redis_conn_ops;

/* lock.c */
call_submit_fn redis_acquire;
call_submit_fn redis_cancel;
call_submit_fn redis_release;
call_submit_fn redis_renew;
call_submit_fn redis_verify;
enum op_result redis_break(struct backend_conn *conn, const struct lock_request *request,
                           bool immediate, struct deadline deadline, struct break_result *ret,
                           pawl_error *error);

/* admin.c */
enum op_result redis_list(struct backend_conn *conn, const char *name, lock_record_fn *callback,
                          void *data, struct deadline deadline, pawl_error *error);
enum op_result redis_tokens(struct backend_conn *conn, bool advance, uint64_t target,
                            struct deadline deadline, struct token_info *ret, pawl_error *error);

/* doctor.c */
enum op_result redis_doctor(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                            struct deadline deadline, pawl_error *error);

/* notify.c */
enum op_result redis_notify_open(struct backend *backend, struct deadline deadline,
                                 pawl_error *error);
int redis_notify_fd(struct backend *backend);
enum op_result redis_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                 pawl_error *error);
void redis_notify_close(struct backend *backend, bool forked);

/* Records the server of a new connection. A notifier that is subscribed elsewhere closes itself. */
void redis_notify_set_server(struct backend *backend, const char *run_id);
#endif
