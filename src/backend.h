/* The interface between the core and a lock service. See docs/internals/backend.md.
 *
 * A backend performs each request in one round trip and reports the result. The core decides when
 * to wait and retry. The core also serializes access to each connection and to the notification
 * channel, so a backend needs no mutex for them.
 *
 * After OP_INDETERMINATE, or OP_FAILED with PAWL_EUNREACHABLE, the core closes the connection.
 * `ping` describes the one exception. */
#ifndef PAWL_BACKEND_H
#define PAWL_BACKEND_H
#include "base/error.h"
#include "base/url.h"
#include <stdbool.h>
#include <stdint.h>

enum op_result {
    OP_OK,
    OP_REJECTED,      /* the service declined, for example because the lock is busy */
    OP_INDETERMINATE, /* an error; the request may have taken effect */
    OP_FAILED         /* an error; the request certainly had no effect */
};

/* A request must return at `at_ns` (CLOCK_BOOTTIME), or when `cancel_fd` (-1 for none) is
 * readable. */
struct deadline {
    int64_t at_ns;
    int cancel_fd;
};

struct backend;      /* per-client state, defined by each backend */
struct backend_conn; /* one connection, defined by each backend */

/* One attempt to acquire a lock, including its retries, its wait and its cancellation. */
struct lock_request {
    const char *name;
    size_t name_len;
    unsigned char owner[16]; /* random ID of the attempt, reused by its retries */
    bool shared;
    bool will_wait; /* the caller will wait, so holder info may be deferred */
    /* A small positive number that is unique among attempts with this name and lease, or 0. */
    int key_slot;
    int64_t ttl_ms;
    /* Describes the caller for `pawl who`. See base/holder_info.h. */
    const char *holder_info;
    /* The lease to attach the grant to. NULL with LEASE_SCOPE_NONE. */
    struct backend_lease *lease;
    /* The backend sets this while the request waits on a specific connection. */
    struct backend_conn *pinned_conn;
    /* Backend state of a waiting request. A successful acquire or cancel frees it. */
    void *priv;
};

/* The unit of renewal. It covers one grant, or all grants with the same ttl. */
struct backend_lease {
    int64_t ttl_ms;
    const struct lock_grant *grant; /* LEASE_SCOPE_LOCK: the grant to renew */
    void *priv; /* LEASE_SCOPE_SHARED: the backend's lease; freed by free_lease */
};

struct lock_grant {
    const struct lock_request *request; /* set by the core */
    uint64_t token;                     /* 1 .. 2^53-1 */
    /* Lease time remaining at the reply, or -1 if the grant lasts as long as its session or shared
     * lease. */
    int64_t remaining_ms;
    struct backend_conn *pinned_conn; /* the connection of a session-scoped grant, or NULL */
    void *priv;                       /* backend state, freed by free_grant */
};

struct lock_busy_info {
    /* When to retry if no notification arrives. The core adds jitter. */
    int64_t retry_after_ms;
    /* A descriptor that becomes readable when it is time to retry, or -1. The request owns it. */
    int wake_fd;
    bool queued;          /* the request is queued and will be notified */
    bool foreign;         /* held by a program that is not pawl */
    bool holder_deferred; /* a later reply will identify the holder (see will_wait) */
    char holder[256];     /* holder info, or "" if unknown */
};

struct lock_record {
    const char *name;
    const char *holder_info; /* "" if unknown */
    uint64_t token;          /* 0 if unknown */
    int64_t since_ms;        /* Unix time, or 0 if unknown */
    int64_t remaining_ms;    /* -1 if unknown or unlimited */
    bool shared;
    int position; /* queue position starting at 1, or 0 for a holder */
};

/* Returns false to stop the listing. */
typedef bool lock_record_fn(const struct lock_record *, void *data);

/* Describes the grant that break_lock revoked. */
struct break_result {
    char holder[256]; /* holder info, or "" if unknown */
    uint64_t token;   /* 0 if unknown */
    /* The lock stays unavailable for this time, so that the old holder can stop. */
    int64_t free_in_ms;
};

/* The state of the token counter. The fields are those of pawl_tokens. */
struct token_info {
    uint64_t since;
    uint64_t last;
    int64_t clock_us;
    char stored_id[96];
    char server_id[96];
};

/* The result of one doctor check. The fields are those of pawl_finding. */
struct doctor_finding {
    const char *id;
    int level;
    const char *subject;
    const char *observed;
    const char *reason;
    const char *fix;
};
typedef void doctor_report_fn(const struct doctor_finding *, void *data);

enum lease_scope {
    LEASE_SCOPE_NONE,  /* the kernel or a session holds the lock */
    LEASE_SCOPE_LOCK,  /* each lock has its own lease */
    LEASE_SCOPE_SHARED /* a client's locks with the same ttl share a lease */
};

struct backend_caps {
    const char *scheme;
    enum lease_scope lease_scope;
    bool session_scoped; /* a grant ends when its connection closes */
    bool shared;         /* supports shared locks */
    bool fifo;           /* serves waiters in order */
    bool notifications;  /* wakes waiters through notify_fd */
    /* A paused or partitioned holder never loses its lock to another client. */
    bool safe_without_guard;
    int renew_batch;         /* maximum number of leases per renew call */
    int max_grants_per_conn; /* used only if session_scoped */
    int64_t ttl_min_ms;
    int64_t ttl_max_ms;
};

/* Makes the waiter `owner` retry, or the holder `owner` verify its lock. Pass NULL to wake all
 * waiters if notifications may have been missed. Returns false if `owner` is no longer waiting or
 * holding. */
typedef bool notify_wake_fn(const unsigned char owner[16], void *data);

/* Conventions:
 * - `forked` is true in a forked child. Close descriptors, but send nothing.
 * - acquire, release, create_lease, init and init_above can return a warning without failing. They
 * store it in the pawl_error with the code PAWL_OK. */
struct backend_ops {
    struct backend_caps caps;
    /* Parses the URL, which stays valid until close. Does no I/O. Returns OP_OK or OP_FAILED. */
    enum op_result (*open)(const struct url *, struct backend **ret, pawl_error *);
    void (*close)(struct backend *, bool forked);
    /* Optional. Called once after open. A session-scoped backend uses the ttl to limit how long a
     * lock outlives an unreachable client. */
    void (*configure)(struct backend *, int64_t ttl_ms, const char *holder_info);
    enum op_result (*connect)(struct backend *, struct deadline, struct backend_conn **ret,
                              pawl_error *);
    void (*disconnect)(struct backend_conn *, bool forked);
    /* Optional, for session-scoped backends. Sends a ping or checks for its reply, without
     * blocking. Returns OP_OK if the reply has arrived, OP_REJECTED if it is pending, and
     * OP_INDETERMINATE if the session has ended.
     *
     * A connection that holds grants survives a failed request if a later ping succeeds. By then,
     * the backend must have released any lock that the failed request acquired. A repeated release
     * must return the result of the first one. */
    enum op_result (*ping)(struct backend_conn *, pawl_error *);
    /* Stores the descriptors that keep the grant alive, and returns their number. With a NULL
     * grant, stores the descriptors to watch for a hang-up. */
    int (*fds)(struct backend_conn *, const struct lock_grant *, int *ret, int max);

    /* Returns OP_OK and fills *ret if the lock was granted. Returns OP_REJECTED and fills *ret_busy
     * if it is busy. With `queue`, a rejected request also joins the service's queue, if there is
     * one.
     *
     * Repeating a granted request returns OP_OK with the current remaining time. OP_FAILED with
     * PAWL_ELOST means that request->lease no longer exists. */
    enum op_result (*acquire)(struct backend_conn *, struct lock_request *, bool queue,
                              struct deadline, struct lock_grant *ret,
                              struct lock_busy_info *ret_busy, pawl_error *);
    /* Removes the request from the queue and releases any grant that it has received. Returns
     * OP_REJECTED if there was nothing to remove. */
    enum op_result (*cancel)(struct backend_conn *, struct lock_request *, struct deadline,
                             pawl_error *);
    /* Releases n grants. ret[i] is OP_OK, or OP_REJECTED if the grant was already lost. The core
     * calls free_grant later. */
    enum op_result (*release)(struct backend_conn *, struct lock_grant *const[], int n,
                              struct deadline, enum op_result ret[], pawl_error *);
    /* Renews n leases, but never recreates one. ret[i] is OP_OK, or OP_REJECTED if the lease is
     * gone. The arrays are valid only if the call returns OP_OK. */
    enum op_result (*renew)(struct backend_conn *, struct backend_lease *const[], int n,
                            struct deadline, enum op_result ret[], int64_t ret_remaining_ms[],
                            pawl_error *);
    /* Returns OP_OK if the grant still exists, and OP_REJECTED if it is gone. Changes nothing. */
    enum op_result (*verify)(struct backend_conn *, const struct lock_grant *, struct deadline,
                             pawl_error *);
    /* Optional, for local backends: false if the lock file is gone. The core polls this for each
     * held lock under the client's mutex, so it must not block. */
    bool (*is_intact)(const struct lock_grant *);
    /* Frees grant->priv, once per successful acquire. May close descriptors, but does no other
     * I/O. */
    void (*free_grant)(struct lock_grant *, bool forked);
    /* The next three are for LEASE_SCOPE_SHARED only. create_lease runs before the first acquire on
     * the lease and must be idempotent. */
    enum op_result (*create_lease)(struct backend_conn *, struct backend_lease *, struct deadline,
                                   int64_t *ret_remaining_ms, pawl_error *);
    /* Deletes the lease and all keys attached to it. */
    enum op_result (*revoke_lease)(struct backend_conn *, struct backend_lease *, struct deadline,
                                   pawl_error *);
    /* Frees lease->priv without I/O. */
    void (*free_lease)(struct backend_lease *);
    /* Lists the holders and waiters of `name`, or of all locks if it is NULL. */
    enum op_result (*list)(struct backend_conn *, const char *name, lock_record_fn *, void *data,
                           struct deadline, pawl_error *);
    /* Optional. Revokes the current grant, so that its renewals fail and the next token is higher.
     * Unless `immediate` is set, request->holder_info is listed as the holder until the old lease
     * would have expired. Returns OP_REJECTED if the lock was free. */
    enum op_result (*break_lock)(struct backend_conn *, const struct lock_request *, bool immediate,
                                 struct deadline, struct break_result *ret, pawl_error *);
    /* Optional. Checks the configuration. A check that lacks permission reports
     * PAWL_CHECK_SKIPPED. */
    enum op_result (*doctor)(struct backend_conn *, doctor_report_fn *, void *data, struct deadline,
                             pawl_error *);
    /* Reads the token counter. With `advance`, first raises it to at least `to`, even if the
     * service has lost it. See base/token.h. */
    enum op_result (*tokens)(struct backend_conn *, bool advance, uint64_t to, struct deadline,
                             struct token_info *ret, pawl_error *);
    /* Optional. Initializes the service over a separate connection. Must be idempotent. */
    enum op_result (*init)(struct backend *, struct deadline, pawl_error *);
    /* Optional. Returns the equivalent of init as a script for the service's own tools. */
    const char *(*init_script)(void);
    /* Optional. Like init, but restarts tokens above `floor` after a data loss. May assume that no
     * older lock is held. */
    enum op_result (*init_above)(struct backend *, uint64_t floor, struct deadline, pawl_error *);

    /* The notify operations are used only with caps.notifications. Each client has one channel.
     * Requests that join a queue after notify_open has succeeded receive notifications. */
    enum op_result (*notify_open)(struct backend *, struct deadline, pawl_error *);
    int (*notify_fd)(struct backend *); /* -1 if the channel is closed */
    /* Delivers pending notifications without blocking. OP_FAILED means that the channel has
     * closed. */
    enum op_result (*notify_read)(struct backend *, notify_wake_fn *, void *data, pawl_error *);
    void (*notify_close)(struct backend *, bool forked);
    /* Optional. Requests a notification when the grant is deleted, or if it already has been. The
     * worker calls this after each renewal and reconnect, so it must be cheap and do no I/O. */
    void (*notify_watch)(struct backend *, const struct lock_grant *);
};
#endif
