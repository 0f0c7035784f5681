/* pawl.h: locks with fencing tokens.
 *
 * A lock is *held* until it is *released* or *lost*. Every grant carries a fencing token, a number
 * that only goes up for the name of the lock. Pass the token on to the resource that the lock
 * protects, and let the resource refuse a lower one (pawl_guard.h). A lock alone never protects a
 * resource that does not check the token.
 *
 * Platform     Linux; C11 and C++.
 * Times        int64_t, in milliseconds.
 * Results      PAWL_OK (0) or a positive PAWL_E... code. Arguments that begin with ret_ are
 * untouched on failure. Structs      Start with the INIT macro. NULL for options means the
 * defaults; NULL for an error means that you want no text. wait_ms      How long to wait for an
 * answer; 0 or less means 5 s. pawl_acquire and pawl_release have rules of their own. Threads Any
 * thread may call any function at any time, but nobody may use a lock once its pawl_release has
 * begun, nor a client or its locks once pawl_close or pawl_close_after_fork has begun. NULL
 * pawl_close, pawl_close_after_fork and pawl_release accept it and do nothing. A NULL url or name
 * is PAWL_EINVALID. Side effects None: no output, no signal handler, no environment variables (but
 * libpq, OpenSSL and the resolver read theirs). */
#ifndef PAWL_H
#define PAWL_H
#include <stddef.h>
#include <stdint.h>
#ifdef __cplusplus
extern "C" {
#endif

#define PAWL_VERSION 0x000100 /* 0.1.0, when compiled; pawl_version() says which one runs */
#define PAWL_FOREVER INT64_MAX

/* a service, with one thread; one for each process and URL is enough */
typedef struct pawl_client pawl_client;
typedef struct pawl_lock pawl_lock; /* a pending or held lock */

/* the numbers never change */
enum {
    PAWL_OK,
    PAWL_EBUSY,    /* somebody else holds it, and wait_ms was 0 */
    PAWL_ETIMEOUT, /* somebody else held it for all of wait_ms */
    /* the cancel descriptor became readable, or the lock was released while pending */
    PAWL_ECANCELLED,
    PAWL_ELOST, /* it is no longer ours, or that cannot be confirmed */
    /* the service does not answer, cannot serve now, or is too slow for the ttl */
    PAWL_EUNREACHABLE,
    PAWL_EDENIED,      /* the service or the file system denies access */
    PAWL_EUNSAFE,      /* this set-up cannot give what was asked for */
    PAWL_EINVALID,     /* a wrong argument or URL, or a handle that cannot be used, as after fork */
    PAWL_EUNSUPPORTED, /* this service or this build does not have it */
    PAWL_EINTERNAL     /* out of memory or descriptors, or a bug in pawl */
};

typedef struct {
    size_t size;
    int code, sys_errno;
    char node[128];    /* the file, host or instance; "" if none in particular */
    char message[512]; /* what was tried, what came back, what to do; never a secret */
} pawl_error;
#define PAWL_ERROR_INIT                                                                            \
    { sizeof(pawl_error), 0, 0, "", "" }

/* pawl_next_event returns GRANTED, FAILED and LOST only. An observer sees all. */
enum {
    PAWL_EVENT_GRANTED = 1,
    PAWL_EVENT_FAILED,
    PAWL_EVENT_LOST,
    PAWL_EVENT_DEGRADED,
    PAWL_EVENT_RECOVERED,
    PAWL_EVENT_RELEASED,
    PAWL_EVENT_WAITING,
    PAWL_EVENT_RENEWED,
    PAWL_EVENT_RENEWAL_LATE,
    PAWL_EVENT_WARNING /* the ttl is below what the service advises, or was raised to its minimum;
                   or a right is missing, so that a waiter has to poll */
};
/* why a lock was lost */
enum {
    PAWL_LOST_EXPIRED, /* no renewal was confirmed in time */
    PAWL_LOST_REVOKED, /* the service says that it is no longer ours */
    PAWL_LOST_SESSION, /* the connection that held it ended */
    PAWL_LOST_MAX_HOLD /* max_hold_ms has passed */
};
typedef struct {
    size_t size;
    int type, code; /* PAWL_EVENT_GRANTED and so on, and its PAWL_E... code */
    pawl_lock *lock;
    void *user; /* as given to pawl_acquire_async */
    int64_t token;
    char message[512];
    int reason; /* for PAWL_EVENT_LOST: PAWL_LOST_... */
} pawl_event;
#define PAWL_EVENT_INIT                                                                            \
    { sizeof(pawl_event), 0, 0, NULL, NULL, 0, "", 0 }

/* Sees every event as it happens, for logs and metrics. It is called in any thread, and must not
 * block or call pawl. The event and the name are valid only during the call. */
typedef void pawl_observer(const pawl_event *event, const char *name, void *data);

typedef struct {
    size_t size;
    int for_correctness; /* not zero: refuse (PAWL_EUNSAFE) a service that may grant a lock twice */
    /* how long a lock stays taken after its holder died: 100 ms to 24 h; not used by file: */
    int64_t ttl_ms;
    /* safety margin before a lease ends; at most ttl/2; 0: max(ttl/100 + 2, 20) */
    int64_t margin_ms;
    const char *label; /* `pawl who` shows it to others; NULL: none */
    unsigned flags;    /* 0 */
    pawl_observer *observe;
    void *observe_data;
    int64_t pid; /* `pawl who` shows it to others, as the process to signal; 0: this process */
} pawl_options;
#define PAWL_OPTIONS_INIT                                                                          \
    { sizeof(pawl_options), 0, 15000, 0, NULL, 0, NULL, NULL, 0 }

typedef struct {
    size_t size;
    int64_t wait_ms;     /* 0: try once; PAWL_FOREVER: no limit */
    int64_t ttl_ms;      /* 0: the client's */
    int64_t max_hold_ms; /* the lock counts as lost after this long; 0: no limit */
    /* not zero: share it with other shared holders; PAWL_EUNSUPPORTED if the service cannot */
    int shared;
    /* the wait ends when this is readable; a free lock may still be granted; pawl never reads it;
     * -1: none */
    int cancel_fd;
    const char *label; /* NULL: the client's */
} pawl_acquire_options;
#define PAWL_ACQUIRE_INIT                                                                          \
    { sizeof(pawl_acquire_options), PAWL_FOREVER, 0, 0, 0, -1, NULL }

/* --- client --- */

/* Starts no thread and opens no socket; the first use does. url: "file:", "redis://host", ...; see
 * pawl-url(7). */
int pawl_open(const char *url, const pawl_options *options, pawl_client **ret_client,
              pawl_error *error);
/* Optional: connects now, and checks address, rights and role. */
int pawl_connect(pawl_client *client, int64_t wait_ms, pawl_error *error);
/* Releases all locks of the client, and frees it and them. This takes up to 1 s, or up to 5 s if a
 * request is under way. */
void pawl_close(pawl_client *client);
/* Frees memory and descriptors, and sends nothing. After fork, this is the only call that the child
 * may make. */
void pawl_close_after_fork(pawl_client *client);

/* --- blocking --- */

/* Takes the lock `name` (1 to 512 bytes of UTF-8). It is not re-entrant: a process that takes the
 * same lock twice waits for itself. If the reply of the service is lost, the attempt is undone in
 * the background, or expires. With the URL "file:", a name that starts with "/", "./" or "../"
 * locks that file, as in flock(1). Use "file:DIR" for untrusted names. */
int pawl_acquire(pawl_client *client, const char *name, const pawl_acquire_options *options,
                 pawl_lock **ret_lock, pawl_error *error);
/* Releases a held lock or cancels a pending one, and always frees the handle. With wait_ms 0 it
 * returns at once, and the client's thread does the rest. PAWL_ELOST: it was no longer ours.
 * PAWL_EUNREACHABLE: no answer; it is free within the ttl. */
int pawl_release(pawl_lock *lock, int64_t wait_ms, pawl_error *error);

/* --- event loop: one descriptor per client, whatever the number of locks --- */

/* Never blocks. One PAWL_EVENT_GRANTED or PAWL_EVENT_FAILED event follows, unless you release the
 * lock before. Release a failed lock, too. To cancel, call pawl_release; options->cancel_fd is not
 * used. */
int pawl_acquire_async(pawl_client *client, const char *name, const pawl_acquire_options *options,
                       void *user, pawl_lock **ret_lock, pawl_error *error);
/* Readable while an event waits (level-triggered). Only poll it; do not read or close it. Negative:
 * out of descriptors, or after fork. */
int pawl_event_fd(pawl_client *client);
/* Returns 1 for an event, 0 for none. Only locks of pawl_acquire_async have events, and none comes
 * after their release. A lock that was lost before its PAWL_EVENT_GRANTED was read still gets that
 * event, then PAWL_EVENT_LOST. Call pawl_check before starting work. */
int pawl_next_event(pawl_client *client, pawl_event *ret_event);

/* --- a held lock --- */

/* 1 .. 2^53-1; rises with every grant of the name; 0 while pending */
int64_t pawl_token(const pawl_lock *lock);
/* PAWL_OK or PAWL_ELOST, by the local deadline; no I/O, async-signal-safe */
int pawl_check(const pawl_lock *lock);
int64_t pawl_remaining_ms(
    const pawl_lock *lock); /* until that deadline; 0 or less: lost; PAWL_FOREVER: a session or the
                               kernel holds the lock */
/* Milliseconds for which the lock would stay held if the network failed now. Equals
 * pawl_remaining_ms, except on PostgreSQL, where it counts down from the last confirmed ping.
 * There, 0 or less does not mean that the lock is lost (after a wait or a pause, for example), and
 * a successful pawl_verify restarts the count. No I/O; thread-safe. */
int64_t pawl_assured_ms(const pawl_lock *lock);
int pawl_lost_fd(pawl_lock *lock); /* becomes readable when the lock is lost, and stays so, even if
                                      all threads of pawl hang; belongs to the lock; negative: out
                                      of descriptors, or after fork */
/* Asks the service whether the lock is still ours. This is no guard: the reply is already old when
 * it arrives. A loss is final: after any call has returned PAWL_ELOST for a granted lock, every
 * call and descriptor reports it. */
int pawl_verify(pawl_lock *lock, int64_t wait_ms, pawl_error *error);
const char *pawl_name(const pawl_lock *lock); /* belongs to the lock */
/* Stores at most `max` descriptors, and returns how many. A process that has duplicates of them
 * keeps the lock held even after this one died. 0 where only a ttl holds the lock. */
int pawl_holding_fds(pawl_lock *lock, int *ret_fds, int max);

/* --- look --- */

typedef struct {
    size_t size;
    /* NULL: unknown; valid only during the call */
    const char *name, *label, *host, *user, *command;
    /* 0: unknown; since_ms: wall clock, milliseconds since 1970 */
    int64_t pid, token, since_ms, remaining_ms;
    int held, shared, position; /* place in the queue, from 1; 0 for a holder */
} pawl_entry;
typedef int pawl_entry_fn(const pawl_entry *entry, void *data); /* returns not zero to stop */

/* Calls fn for each holder and waiter of one name, or of all names (NULL). It never blocks a lock.
 */
int pawl_inspect(pawl_client *client, const char *name, int64_t wait_ms, pawl_entry_fn *fn,
                 void *data, pawl_error *error);
/* Takes a stuck lock away from its holder; see pawl-break(1). The old holder can no longer renew
 * it, and the next token is higher. Where a ttl holds the lock, it stays taken until the ttl of the
 * old holder is over, who has stopped by then. With PAWL_BREAK_IMMEDIATE it is free at once, and
 * only a guard keeps the old holder from doing harm. PAWL_EUNSUPPORTED: file: and redlock:, where
 * only the end of the holder frees the lock. PostgreSQL ends the session of the holder.
 * PAWL_ETIMEOUT: the session has not ended yet. PAWL_EBUSY: a prepared transaction holds the lock;
 * it has no session to end. */
#define PAWL_BREAK_IMMEDIATE 1u
typedef struct {
    size_t size;
    int was_held;       /* 0: the lock was free, and nothing was done */
    char holder[256];   /* "backup.sh (pid 4711, root@db1)" */
    int64_t token;      /* of the old holder; 0: unknown */
    int64_t free_in_ms; /* until somebody else can get the lock */
} pawl_break_result;
#define PAWL_BREAK_RESULT_INIT                                                                     \
    { sizeof(pawl_break_result), 0, "", 0, 0 }
int pawl_break(pawl_client *client, const char *name, unsigned flags, int64_t wait_ms,
               pawl_break_result *ret, pawl_error *error);

/* The token counter of a service; see pawl-token(1). Raise it when locks move to a service that was
 * used before, or that was restored while clocks were wrong. */
typedef struct {
    size_t size;
    int64_t last, since; /* the last token, and the first one of this count; 0: none yet */
    int64_t clock_us;    /* the service's clock, microseconds since 1970 */
    /* the identity stored with the counter, and that of the server that answers; "": none */
    char stored_id[96], server_id[96];
} pawl_tokens;
#define PAWL_TOKENS_INIT                                                                           \
    { sizeof(pawl_tokens), 0, 0, 0, "", "" }
int pawl_tokens_get(pawl_client *client, int64_t wait_ms, pawl_tokens *ret, pawl_error *error);
/* Every later token is higher than `to`, than the service's clock, and than all tokens before. `to`
 * may be 0. PAWL_EINVALID: `to` is more than ten years ahead of this clock. PAWL_EBUSY
 * (PostgreSQL): an open transaction took a token. */
int pawl_tokens_advance(pawl_client *client, int64_t to, int64_t wait_ms, pawl_tokens *ret,
                        pawl_error *error);

/* Checks whether this set-up is good for locks; see pawl-doctor(1). It takes and releases a lock of
 * its own, and needs the same rights as a lock. fn gets each finding once, the good ones too; what
 * this user may not see is PAWL_CHECK_SKIPPED. There are several requests, each of which may take
 * wait_ms. */
enum { PAWL_CHECK_OK, PAWL_CHECK_WARNING, PAWL_CHECK_UNSAFE, PAWL_CHECK_SKIPPED };
typedef struct {
    size_t size;
    int level;
    const char *id, *subject; /* such as "R04", "eviction"; an id never changes its meaning */
    /* why and fix: "" if all is well; valid only during the call */
    const char *observed, *reason, *fix;
} pawl_finding;
/* returns not zero to get no more; the checks go on */
typedef int pawl_finding_fn(const pawl_finding *finding, void *data);
int pawl_doctor(pawl_client *client, int64_t wait_ms, pawl_finding_fn *fn, void *data,
                pawl_error *error);

/* Prepares a service that needs it, PostgreSQL or Redlock; see pawl-init(1). It is safe to repeat.
 * PAWL_EUNSUPPORTED: there is nothing to prepare. With PAWL_OK, error->message may have a remark,
 * such as which instances do not vote yet. */
int pawl_init(pawl_client *client, int64_t wait_ms, pawl_error *error);
/* Redlock only, after a majority of the instances lost their data, so that nobody knows the last
 * token. New tokens are above `floor`: give the highest one that any resource has seen. Make sure
 * that no older lock is held, since all instances that answer vote at once. PAWL_EUNSUPPORTED:
 * another service. PAWL_EINVALID: `floor` is more than ten years ahead of this clock. */
int pawl_init_above(pawl_client *client, int64_t floor, int64_t wait_ms, pawl_error *error);
/* What pawl_init would do, as a text for the service's own tools. It is static; NULL: there is
 * none. */
const char *pawl_init_script(pawl_client *client);

/* Writes the metrics of all clients of this process in the text format of Prometheus. As with
 * snprintf, the text is cut at `size` and ends with a NUL, and the result is the full length
 * without it; 0: out of memory. Metrics are by class of lock, not by name: order:1 and order:2 are
 * in class order. After 100 classes the rest is in class "other". */
size_t pawl_metrics(char *text, size_t size);

/* Writes what is guaranteed with this service, as JSON. PAWL_EINVALID: `size` is too small. */
int pawl_guarantees(pawl_client *client, char *json, size_t size, pawl_error *error);

const char *pawl_strerror(int code);
/* "0.1.0 file mem redis; layout 1"; a static buffer that each call writes again */
const char *pawl_version(void);

/* The INIT macros, for languages without a preprocessor. */
void pawl_options_init(pawl_options *options, size_t size);
void pawl_acquire_init(pawl_acquire_options *options, size_t size);

#ifdef __cplusplus
}
#endif
#endif
