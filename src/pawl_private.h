/* Functions that libpawl exports only for the pawl command.
 *
 * This header is not installed. Its functions can change in any release, so they have the symbol
 * version LIBPAWL_PRIVATE (see libpawl.map). The conventions of pawl.h and pawl_guard.h apply. */
#ifndef PAWL_PRIVATE_H
#define PAWL_PRIVATE_H
#include "pawl.h"
#include "pawl_guard.h"
#include <stdbool.h>

/* --- the supervisor of pawl run --- */

/* A flag of pawl_options that allows pawl_release_after for locks that are renewed automatically,
 * if the backend has leases. The client must not acquire the same name again. */
#define PAWL_DELAYS_RELEASES 0x10000u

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
#define PAWL_TOKENS_INIT                                                                           \
    { sizeof(pawl_tokens), 0, 0, 0, "", "" }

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
 * permissions. Each of its several requests may take `wait_ms`. Thread-safe.
 *
 * Returns PAWL_OK if the checks ran, even if they found problems. */
int pawl_doctor(pawl_client *client, int64_t wait_ms, pawl_finding_fn *fn, void *data,
                pawl_error *error);

/* Initializes a PostgreSQL or Redlock service within `wait_ms` (see pawl-init(1)). Repeating it is
 * safe. On success, error->message may contain a warning, such as a list of nodes that cannot vote
 * yet. Thread-safe.
 *
 * Errors: PAWL_EUNSUPPORTED if the backend needs no initialization. */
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

/* --- pawl guard --- */

/* Installs the schema on PostgreSQL, as pawl_init does. Repeating the call is safe. Other stores
 * need no preparation, and the call does nothing. After a success, error->message may be a warning.
 */
int pawl_guard_install(pawl_guard *guard, pawl_error *error);

/* Returns the SQL that pawl_guard_install runs on PostgreSQL, or NULL for other stores. The string
 * belongs to the library and is valid until the handle is closed. */
const char *pawl_guard_install_script(pawl_guard *guard);

/* The arguments of pawl.protect. Exactly one of `lock` and `expression` must be set. */
typedef struct pawl_protection {
    const char *table;      /* quoted as in SQL */
    const char *lock;       /* the name of the lock for all rows */
    const char *expression; /* SQL that computes that name from a row's columns */
    bool log_only;          /* allows unfenced writes, with a warning */
} pawl_protection;

/* Makes a PostgreSQL table refuse the writes of transactions that have not called pawl.fence. The
 * store must be installed.
 *
 * Errors: PAWL_EUNSUPPORTED for other stores, PAWL_EINVALID for a bad table or expression. */
int pawl_guard_protect(pawl_guard *guard, const pawl_protection *protection, pawl_error *error);

/* Grants (allow != 0) or revokes a PostgreSQL role's access to all guarded resources of the
 * database. `role` is the unquoted name. Installs the schema first, as pawl_init does.
 *
 * Errors: PAWL_EUNSAFE if the caller does not own the schema, PAWL_EINVALID for an unknown role,
 * PAWL_EUNSUPPORTED for other stores. */
int pawl_guard_set_access(pawl_guard *guard, const char *role, int allow, pawl_error *error);

/* Returns the descriptor that locks the entered resource. A process with a duplicate of it keeps
 * other writers blocked, even after the caller has died. The handle owns the descriptor, and
 * pawl_guard_leave closes it. Returns -1 if no resource is entered. */
int pawl_guard_fd(pawl_guard *guard);

/* Sets the stored token of `resource` to `to` (1 to 2^53-1), even if that is lower. Use it after a
 * lock service has permanently lost its token counter. The data, lock and rule do not change.
 *
 * `writer` (1 to 255 bytes, or NULL for the default) is recorded as the author of the change.
 *
 * Errors: PAWL_GNORECORD if the resource does not exist. */
int pawl_guard_reset(pawl_guard *guard, const char *resource, int64_t to, const char *writer,
                     pawl_error *error);

/* Returns the static string "ge" or "gt", or NULL for any other `rule`. Thread-safe. */
const char *pawl_guard_rule_name(int rule);
#endif
