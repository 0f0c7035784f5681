/* Functions that libpawl exports only for the pawl command.
 *
 * This header is not installed. Its functions can change in any release, so they have the symbol
 * version LIBPAWL_PRIVATE (see libpawl.map). The conventions of pawl.h and pawl_fence.h apply. */
#ifndef PAWL_PRIVATE_H
#define PAWL_PRIVATE_H
#include "pawl_binding.h"
#include "pawl_fence.h"
#include <stdbool.h>

/* --- the supervisor of pawl run --- */

/* A flag of pawl_options that allows pawl_release_after for locks that are renewed automatically,
 * if the backend has leases. The client must not acquire the same name again. */
#define PAWL_DELAYS_RELEASES 0x10000u

/* A flag of pawl_options that keeps the other names of a lost set until its release. A job can take
 * longer than a ttl to end, and the script behind a detached hold learns of a loss only then. */
#define PAWL_KEEPS_LOST_SETS 0x20000u

/* The message of pawl_explain has this prefix before the cause of a loss. */
#define PAWL_LOST_PREFIX "the lock was lost: "

/* Milliseconds for which the lock would stay held if the network failed now. Equals
 * pawl_remaining_ms, except on PostgreSQL, where it counts down from the last confirmed ping.
 * There, 0 or less does not mean that the lock is lost (after a wait or a pause, for example), and
 * a successful pawl_verify restarts the count. No I/O; thread-safe. */
int64_t pawl_assured_ms(const pawl_lock *lock);

/* Stores up to `max` descriptors that keep `lock` held in `ret_fds`, and returns their number.
 * Another process with duplicates of them keeps the lock held after this process dies. Returns 0 if
 * only a lease holds the lock. Do not close the descriptors. Thread-safe. */
int pawl_holding_fds(pawl_lock *lock, int *ret_fds, int max);

/* Receives the `user` of a lock and its new deadline, in nanoseconds of the system layer's clock.
 * INT64_MAX means no deadline, and INT64_MIN that the lock is no longer held. `reason` and `cause`
 * describe the loss at that deadline. `cause` is valid during the call, and NULL after a release.
 * Returning 0 refuses a renewal. The lock is then lost, and pawl releases it. */
typedef int pawl_deadline_fn(void *user, int64_t deadline_ns, int reason, const char *cause);

/* Lets a host check its locks without calling pawl. If the host has seen a deadline pass, it must
 * refuse the next one, so that the loss is final. Set `mirror` before the client's first request.
 * Any thread can then call it, with the client's mutex held, so it must not block or call pawl. */
void pawl_mirror_deadlines(pawl_client *client, pawl_deadline_fn *mirror);

/* --- URLs --- */

/* Returns the backend of a URL or scheme, such as "redis" for rediss://HOST, or "" if it is
 * unknown. The result is static. */
const char *pawl_url_backend(const char *url);

/* --- pawl who --- */

/* Sets ret_held[SLOT] to 1 for each of the slots 0 to `n_slots` of the semaphore `name` that is
 * held, and to 0 for the others. Slot 0 is the queue. Returns PAWL_OK, an error of pawl_acquire for
 * an unsuitable name, or one of the common errors. Thread-safe. */
int pawl_scan_slots(pawl_client *client, const char *name, int n_slots, int64_t wait_ms,
                    char *ret_held, pawl_error *error);

/* --- pawl token, pawl doctor and pawl init --- */

/* The state of a service's token counter. See pawl-token(1). */
typedef struct {
    size_t size;
    int64_t last;       /* the most recent token, or 0 */
    int64_t since;      /* the value at which the counter last restarted, or 0 */
    int64_t clock_us;   /* the service's clock, microseconds since 1970, or 0 on etcd */
    char stored_id[96]; /* the server identity stored with the counter, or "" */
    char server_id[96]; /* the identity of the server that replied, or "" */
} pawl_tokens;
#define PAWL_TOKENS_INIT {sizeof(pawl_tokens), 0, 0, 0, "", ""}

/* Reads the token counter into *ret within `wait_ms`, without changing it. Returns PAWL_OK or one
 * of the common errors. Thread-safe. */
int pawl_tokens_get(pawl_client *client, int64_t wait_ms, pawl_tokens *ret, pawl_error *error);

/* Advances the token counter and stores its new state in *ret. Later tokens are higher than `to`
 * (which may be 0), the service's clock and all earlier tokens. On etcd, the clock is the member's
 * start time if `to` is set, and otherwise the caller's. Thread-safe.
 *
 * Errors:
 *   PAWL_EINVALID  `to` is negative, or more than ten years ahead of the local clock.
 *   PAWL_EUNSAFE   A clock is wrong or cannot be confirmed.
 *   PAWL_EBUSY     An open PostgreSQL transaction has obtained a token. */
int pawl_tokens_advance(pawl_client *client, int64_t to, int64_t wait_ms, pawl_tokens *ret,
                        pawl_error *error);

/* Levels of a finding. SKIPPED means that the check could not run, for example without
 * permission. A NOTE is a fact or a limit that is neither a pass nor a problem. */
enum pawl_check_level {
    PAWL_CHECK_OK,
    PAWL_CHECK_WARNING,
    PAWL_CHECK_UNSAFE,
    PAWL_CHECK_SKIPPED,
    PAWL_CHECK_NOTE
};
typedef struct {
    size_t size;
    int level;            /* PAWL_CHECK_* */
    const char *id;       /* a stable identifier, such as "R03" */
    const char *subject;  /* such as "eviction" */
    const char *observed; /* what the check found */
    const char *reason;   /* why that is a problem, or "" */
    const char *fix;      /* how to correct it, or "" */
} pawl_finding;

/* Returns nonzero to suppress further findings, although the checks still run. `finding` and its
 * strings are valid only during the call. */
typedef int pawl_finding_fn(const pawl_finding *finding, void *data);

/* Checks whether the service is configured safely (see pawl-doctor(1)). Calls `fn` with `data` for
 * each finding, including passed checks. Acquires and releases a test lock, and needs no extra
 * permissions. Each of its several requests may take `wait_ms` (default 10 s). Thread-safe.
 *
 * Returns PAWL_OK if the checks ran, even if they found problems. */
int pawl_doctor(pawl_client *client, int64_t wait_ms, pawl_finding_fn *fn, void *data,
                pawl_error *error);

/* Initializes a PostgreSQL or Redlock service within `wait_ms` (see pawl-init(1)). Repeating it is
 * safe. On success, error->message may contain a warning, such as a list of nodes that cannot vote
 * yet. The default of `wait_ms` is 30 s. Thread-safe.
 *
 * Errors: PAWL_EUNSUPPORTED if the backend needs no initialization, and PAWL_EUNSAFE if its
 * server is unsupported. */
int pawl_init(pawl_client *client, int64_t wait_ms, pawl_error *error);

/* Like pawl_init, but recovers Redlock after a majority of its nodes lost their data. New tokens
 * are higher than `floor`, so pass the highest token that any resource has seen. Make sure that no
 * older lock is still held, because all reachable nodes start voting immediately. Thread-safe.
 *
 * Errors:
 *   PAWL_EUNSUPPORTED  The backend is not Redlock.
 *   PAWL_EINVALID      `floor` is below 1, or more than ten years ahead of the local clock. */
int pawl_init_above(pawl_client *client, int64_t floor, int64_t wait_ms, pawl_error *error);

/* Returns the equivalent of pawl_init as a script for the service's own tools, or NULL if the
 * backend has none. The string is static. Thread-safe. */
const char *pawl_init_script(pawl_client *client);

/* --- pawl run --once-per --- */

/* Like pawl_once_check, but returns PAWL_ESKIPPED if another start of the schedule has committed
 * the period. The schedule then does not fit the period, and loses runs. Starts count as the same
 * if they are less than 30 s apart, or on different hosts less than half a length. */
int pawl_once_check_schedule(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                             int *ret_done, pawl_error *error);

/* Clears the record of a period's lock and length, so that pawl_once_check finds no period done.
 * Returns the errors of pawl_once_commit. */
int pawl_once_clear(pawl_lock *lock, const pawl_period *period, int64_t wait_ms, pawl_error *error);

/* --- pawl fence exec --- */

typedef struct pawl_passage pawl_passage;

/* Like a repeatable pawl_seal_directory, but later holders and other calls of this function then
 * wait until pawl_fence_leave. Child processes inherit the locks, so these outlast the caller's
 * death. */
int pawl_fence_enter(const char *directory, const pawl_grant *grant,
                     const pawl_fence_options *options, pawl_passage **ret, pawl_error *error);

/* Frees `passage`. Returns PAWL_EUNSAFE if the fence has been removed meanwhile. */
int pawl_fence_leave(pawl_passage *passage, pawl_error *error);

/* --- pawl fence show, reset and prune, --seal and --grant ---
 *
 * Only one thread at a time may use a store. Each call connects, and disconnects again. */

/* A directory, or a Redis, PostgreSQL or MySQL server. */
typedef struct pawl_store pawl_store;

/* Returns whether pawl_store_open takes `text` for a URL, and not for the path of a directory. */
bool pawl_store_is_url(const char *text);

/* Does no I/O. `wait_ms` limits each request, including its connection. With 0, a connection has
 * the time that pawl_connect allows the first one, and a request has 10 s, or 60 s in a prune. */
int pawl_store_open(const char *text, int64_t wait_ms, pawl_store **ret, pawl_error *error);

/* `store` may be NULL. */
void pawl_store_close(pawl_store *store);

/* Like pawl_seal_directory. The seal is strict unless `seal_id` is 0. A server waits for the open
 * transactions of earlier holders. */
int pawl_store_seal(pawl_store *store, const pawl_grant *grant, int64_t seal_id, const char *writer,
                    pawl_error *error);

/* Sets or creates a fence, even with a lower token, and forgets its backend. */
int pawl_store_reset(pawl_store *store, const char *lock, int64_t token, const char *writer,
                     pawl_error *error);

/* Unknown values are "" or 0. The strings are valid only during the callback. */
typedef struct {
    const char *lock;
    int64_t token; /* 0 if the fence is damaged */
    int64_t at_ms; /* Unix time of the last seal or replaced file */
    const char *writer;
    const char *backend;
} pawl_fence_entry;

/* Returns nonzero to stop the listing. */
typedef int pawl_fence_fn(const pawl_fence_entry *fence, void *data);

/* Calls `fn` for the fence of `lock`, or for each fence if `lock` is NULL. */
int pawl_store_list(pawl_store *store, const char *lock, pawl_fence_fn *fn, void *data,
                    pawl_error *error);

typedef struct pawl_prune {
    int64_t older_than_ms;
    bool dry_run;
    pawl_client *locks; /* the fences of its held locks are kept; may be NULL */

    /* Returns whether `locks` is the service that a fence has recorded, which may be "". */
    bool (*is_on_backend)(const char *backend, void *data);
    void (*progress)(const struct pawl_prune *prune); /* called after each batch */
    void *data;

    /* These count fences, also after a failure. The last three were kept. */
    int64_t examined;
    int64_t removed;
    int64_t held;
    int64_t elsewhere; /* old, but not on the service */
    int64_t undated;
} pawl_prune;

/* Removes the fences that have not been used for prune->older_than_ms, by the store's clock. */
int pawl_store_prune(pawl_store *store, pawl_prune *prune, pawl_error *error);

/* Grants or revokes the use of all fences of a PostgreSQL database. `role` is not quoted. */
int pawl_store_set_access(pawl_store *store, const char *role, bool allow, pawl_error *error);
#endif
