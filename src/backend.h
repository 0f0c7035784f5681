/* backend.h: the one contract between the core and a service that keeps locks.
 *
 * A backend turns questions into one round trip each and answers yes, no, unknown (it may have
 * happened) or fault (it surely did not). It decides nothing, never sleeps, never retries, reads no
 * clock for a decision of its own, and contains no mutex round its sessions: a session is used by
 * one thread at a time, and so is the hub; the core sees to both.
 *
 * Every question ends at `until`, or when its cancel descriptor is readable. A session that
 * answered UNKNOWN, or FAULT with PAWL_EUNREACHABLE, is dropped by the core and never used again
 * (but see beat). docs/internals/backend.md tells what a new backend owes.
 */
#ifndef PAWL_BACKEND_H
#define PAWL_BACKEND_H
#include "base/error.h"
#include "base/url.h"
#include <stdbool.h>
#include <stdint.h>

enum op_result { OP_OK, OP_REJECTED, OP_INDETERMINATE, OP_FAILED };

/* When a question must end. CLOCK_BOOTTIME nanoseconds; cancel_fd -1: none. */
struct deadline {
    int64_t at_ns;
    int cancel_fd;
};

struct backend;      /* one URL, opened: parameters, hub */
struct backend_conn; /* one connection */

/* One attempt: constant from its first send to grant, refusal or finished undo; the queue wait is
 * included. */
struct lock_request {
    const char *name;
    size_t name_len;
    unsigned char owner[16]; /* random, fresh for each attempt, the same in each repeat within it */
    bool shared;
    bool will_wait; /* it will wait if it is busy: who holds it may be told later */
    /* 1 ..: small, and that of no other attempt on this name which hangs on this life; 0: none */
    int key_slot;
    int64_t ttl_ms;
    /* for who: "host=web1&pid=4711&user=ana&command=backup&label=nightly%20run" (holder_info.h) */
    const char *holder_info;
    /* the life that the grant will hang on; NULL where caps.lease_scope is LEASE_SCOPE_NONE */
    struct backend_lease *lease;
    /* set by the backend while the claim waits in that very session; NULL: any session */
    struct backend_conn *pinned_conn;
    /* the backend's while the claim waits; nothing to free after YES, or after forget said YES */
    void *priv;
};

/* What is renewed. One a lock, or one a ttl that many grants hang on. */
struct backend_lease {
    int64_t ttl_ms;
    const struct lock_grant *grant; /* LEASE_SCOPE_LOCK: the grant to renew */
    void *priv; /* LEASE_SCOPE_SHARED: the backend's lease; freed by free_lease */
};

struct lock_grant {
    const struct lock_request *request; /* as it was taken; set by the core */
    uint64_t token;                     /* 1 .. 2^53-1 */
    /* left when the reply was made; -1: as long as the session, or request->lease, lives */
    int64_t remaining_ms;
    struct backend_conn *pinned_conn; /* session-bound: release only there; NULL: any session */
    void *priv;                       /* the backend's; freed by end */
};

struct lock_busy_info {
    /* when the state may change by itself, or when to look at the latest; the core adds jitter */
    int64_t retry_after_ms;
    /* readable: ask again at once; belongs to the claim; -1: told through the hub, or not at all */
    int wake_fd;
    bool queued;          /* the service keeps our place: a wake-up will come */
    bool foreign;         /* held by a program that is not pawl */
    bool holder_deferred; /* a patient claim: who holds it is told by a later answer */
    char holder[256];     /* about of the holder, "" unknown */
};

struct lock_record {
    const char *name, *holder_info; /* about "" unknown */
    uint64_t token;                 /* 0 unknown */
    /* wall clock since 1970, 0 unknown; left -1 unknown or without end */
    int64_t since_ms, remaining_ms;
    bool shared;
    int position; /* 0 holds, 1 .. waits */
};
typedef bool lock_record_fn(const struct lock_record *, void *data); /* false stops */

/* What evict took away. */
struct break_result {
    char holder[256]; /* about of the holder, "" unknown */
    uint64_t token;   /* 0 unknown */
    /* for so long the lock stays taken, so that the old holder has stopped by itself before another
     * begins */
    int64_t free_in_ms;
};

/* Where the numbers of a service stand (docs/internals/architecture.md, tokens). */
struct token_info {
    uint64_t since, last;
    int64_t clock_us; /* the service's */
    /* identity kept beside the number, identity that answers now */
    char stored_id[96], server_id[96];
};

/* One thing that doctor looked at. */
struct doctor_finding {
    const char *id; /* "R04": a letter of the service and a number that never changes its meaning */
    int level;      /* PAWL_CHECK_... */
    const char *subject;                 /* "eviction" */
    const char *observed, *reason, *fix; /* why and fix: "" where all is well */
};
typedef void doctor_report_fn(const struct doctor_finding *, void *data);

enum lease_scope { LEASE_SCOPE_NONE, LEASE_SCOPE_LOCK, LEASE_SCOPE_SHARED };

struct backend_caps {
    const char *scheme;
    enum lease_scope lease_scope;
    bool session_scoped; /* a grant lives no longer than its session, which pins it */
    bool shared;         /* has shared mode */
    bool fifo;           /* serves waiters in order */
    bool notifications;  /* wakes waiters through notify_fd */
    /* one holder even if it is paused or cut off: good for correctness without a guard */
    bool safe_without_guard;
    int renew_batch;         /* lives in one renew */
    int max_grants_per_conn; /* session_scoped: grants on one session at the most */
    int64_t ttl_min_ms, ttl_max_ms;
};

/* Ask again: the waiter with that owner value whether it has it, the holder whether it still has;
 * NULL: every waiter (messages may have been missed). false: nobody of that owner value waits or
 * holds any more. */
typedef bool notify_wake_fn(const unsigned char owner[16], void *data);

struct backend_ops {
    struct backend_caps caps;
    /* Parses parameters; no I/O. YES or FAULT. The url lives until close. */
    enum op_result (*open)(const struct url *, struct backend **ret, pawl_error *);
    void (*close)(struct backend *, bool forked);
    /* NULL, or called once after open: the client's ttl, by which a session-bound service bounds
     * how long a lock outlives a host that vanished, and its about. */
    void (*configure)(struct backend *, int64_t ttl_ms, const char *holder_info);
    enum op_result (*connect)(struct backend *, struct deadline, struct backend_conn **ret,
                              pawl_error *);
    /* forked: close descriptors only, say nothing */
    void (*disconnect)(struct backend_conn *, bool forked);
    /* NULL, or where grants are session-bound: shows that the session still answers. Never blocks:
     * asks what changes nothing, or looks whether an answer is there. YES: it is; NO: not yet;
     * UNKNOWN: the session ended. A session that holds grants is kept after UNKNOWN, or FAULT, if
     * its beat then says YES: what the unanswered question may have taken is given back by then,
     * and a repeated release says what the first one did. */
    enum op_result (*ping)(struct backend_conn *, pawl_error *);
    /* Descriptors that show a hang-up (grant NULL), or that keep the grant while duplicates of them
     * are open. */
    int (*fds)(struct backend_conn *, const struct lock_grant *, int *ret, int max);

    /* YES: held. NO: busy; with queue also waiting, if the service keeps a queue. Repeating with
     * the same owner is safe: a repeat of what was granted says YES with what is left now. ret_busy
     * is filled on NO. FAULT with PAWL_ELOST: the service does not know request->lease any more.
     * With YES or NO it may leave a remark in *error (code 0), as may release. */
    enum op_result (*acquire)(struct backend_conn *, struct lock_request *, bool queue,
                              struct deadline, struct lock_grant *ret,
                              struct lock_busy_info *ret_busy, pawl_error *);
    /* Undo and leave; what was handed to the claim is handed on. YES: it was there and is gone; NO:
     * nothing was there.
     */
    enum op_result (*cancel)(struct backend_conn *, struct lock_request *, struct deadline,
                             pawl_error *);
    /* For each grant YES: it was ours and is free; NO: it was not ours any more. A grant is still
     * to be ended. */
    enum op_result (*release)(struct backend_conn *, struct lock_grant *const[], int n,
                              struct deadline, enum op_result ret[], pawl_error *);
    /* Never creates. For each life YES with what is left, NO: gone. A result other than YES holds
     * for all. */
    enum op_result (*renew)(struct backend_conn *, struct backend_lease *const[], int n,
                            struct deadline, enum op_result ret[], int64_t ret_remaining_ms[],
                            pawl_error *);
    /* The same grant, now? Changes nothing. */
    enum op_result (*verify)(struct backend_conn *, const struct lock_grant *, struct deadline,
                             pawl_error *);
    /* Optional, for local backends: false if the lock file is gone. The core polls this for each
     * held lock under the client's mutex, so it must not block. */
    bool (*is_intact)(const struct lock_grant *);
    /* frees grant->priv; once for every YES of take; no I/O but close */
    void (*free_grant)(struct lock_grant *, bool forked);
    /* NULL unless LEASE_SCOPE_SHARED. begin_life: grants the lease before the first claim hangs on
     * it; repeating is safe. With YES it may leave a remark in *error (code 0): what the user
     * should know about this ttl. revoke_lease: gives it back, with all that hangs on it.
     * free_lease: frees lease->priv, no I/O. */
    enum op_result (*create_lease)(struct backend_conn *, struct backend_lease *, struct deadline,
                                   int64_t *ret_remaining_ms, pawl_error *);
    enum op_result (*revoke_lease)(struct backend_conn *, struct backend_lease *, struct deadline,
                                   pawl_error *);
    void (*free_lease)(struct backend_lease *);
    /* name NULL: all. */
    enum op_result (*list)(struct backend_conn *, const char *name, lock_record_fn *, void *data,
                           struct deadline, pawl_error *);
    /* Takes the lock away from whoever holds it: no renewal of that grant succeeds from here on,
     * and the next token is higher. request->holder_info is shown as the holder for as long as the
     * lock stays taken; immediate: not at all. YES: done. NO: it was free. NULL where nobody can be
     * made to let go. */
    enum op_result (*break_lock)(struct backend_conn *, const struct lock_request *, bool immediate,
                                 struct deadline, struct break_result *ret, pawl_error *);
    /* NULL, or looks at the set-up with no more rights than a lock needs; what it may not see is
     * PAWL_CHECK_SKIPPED. */
    enum op_result (*doctor)(struct backend_conn *, doctor_report_fn *, void *data, struct deadline,
                             pawl_error *);
    /* advance: ADVANCE to at least `to` first (0: as if just restored); where the service lost its
     * numbers, they begin above `to`. */
    enum op_result (*tokens)(struct backend_conn *, bool advance, uint64_t to, struct deadline,
                             struct token_info *ret, pawl_error *);
    /* NULL where a service needs no preparing. init: prepares it, idempotent, on a connection of
     * its own; with YES it may leave a remark in *error (code 0), as may init_above. init_script:
     * the same as a text for the service's own tools. */
    enum op_result (*init)(struct backend *, struct deadline, pawl_error *);
    const char *(*init_script)(void);
    /* NULL, or the same where the service may have lost its numbers: they go on above the floor,
     * and no lock of before is held. */
    enum op_result (*init_above)(struct backend *, uint64_t floor, struct deadline, pawl_error *);

    /* The hub (NULL without caps.notifications): one channel a client through which the service
     * says "ask again". */
    /* YES: whoever queues from now on is told */
    enum op_result (*notify_open)(struct backend *, struct deadline, pawl_error *);
    int (*notify_fd)(struct backend *); /* -1: not open */
    enum op_result (*notify_read)(struct backend *, notify_wake_fn *, void *data,
                                  pawl_error *); /* never blocks; FAULT: it is closed now */
    void (*notify_close)(struct backend *, bool forked);
    /* NULL where a holder is told nothing. The holder of that grant is to be woken if the grant is
     * gone, also if it went before this call. The keeper calls it at each renewal, and when the hub
     * was opened anew: a repeat is cheap. No I/O. */
    void (*notify_watch)(struct backend *, const struct lock_grant *);
};
#endif
