/* Guards check fencing tokens at the resource.
 *
 * A guard stores the highest token that it has accepted together with a resource's data, and
 * refuses writes with a lower token. A holder that has lost its lock without noticing therefore
 * cannot overwrite newer data. See docs/concepts.md.
 *
 * These rules apply to every function, unless its comment states otherwise.
 *
 * Atomicity: Each change is atomic and durable. After a crash, a record is either old or new.
 * Redis is only as durable as its configuration, and a failover can lose recent changes.
 *
 * Results: A function with an `error` parameter returns PAWL_OK, a refusal (PAWL_G...) or an error
 * (PAWL_E..., see pawl.h). On failure it fills *error, unless `error` is NULL. A failed call
 * changes nothing, except that the outcome of a write is unknown after PAWL_EUNREACHABLE.
 *
 * Errors: Every function that accesses the store may return:
 *
 *   PAWL_EINVALID      an argument is invalid, or the handle is misused
 *   PAWL_ETIMEOUT      other writers kept the resource busy for wait_ms
 *   PAWL_EUNREACHABLE  a network or I/O error occurred
 *   PAWL_EDENIED       permission was denied
 *   PAWL_EUNSAFE       the store is damaged or cannot be trusted
 *   PAWL_EINTERNAL     the process ran out of memory or file descriptors
 *
 * Setup: PostgreSQL and MySQL need `pawl init`. Other stores are prepared by their first write. Use
 * pawl-guard(1) to grant access, protect tables and reset tokens.
 *
 * Ownership: Strings, structs and data that you pass in need only be valid during the call.
 *
 * Thread safety: Only one thread at a time may use a handle. Different handles are independent.
 * A forked child must open its own handle. */
#ifndef PAWL_GUARD_H
#define PAWL_GUARD_H
#include "pawl.h"
#ifdef __cplusplus
extern "C" {
#endif

/* A handle to a store of guarded resources. */
typedef struct pawl_guard pawl_guard;

/* Refusals. The values are stable. If a later holder has written, the error message names both
 * writers and both tokens. */
enum {
    PAWL_GSTALE = 101, /* a later holder has written or sealed, or the rule forbids a repeat */
    PAWL_GWRONGLOCK,   /* the resource is bound to a different lock, or to a server's lock */
    PAWL_GBADTOKEN,    /* the token is out of range or too far ahead; see PAWL_GUARD_ACCEPT_JUMP */
    PAWL_GNORECORD,    /* the resource has never been written or sealed */
    PAWL_GNOTOKEN      /* the token is 0 */
};

/* Rules for accepting a write. The first write or seal of a resource sets its rule permanently. */
enum {
    PAWL_RULE_DEFAULT, /* the existing rule, or PAWL_RULE_GE for a new resource */
    PAWL_RULE_GE,      /* token >= stored token: a holder may write many times */
    PAWL_RULE_GT       /* like PAWL_RULE_GE, but each token may write only once */
};

/* Accepts a token that is more than a day ahead of both the stored token and the guard's clock.
 * Without this flag, such a token is refused with PAWL_GBADTOKEN. */
#define PAWL_GUARD_ACCEPT_JUMP 1u

/* Options for pawl_guard_open. Initialize with PAWL_GUARD_OPTIONS_INIT. */
typedef struct {
    size_t size;
    int64_t wait_ms; /* how long a call waits for other writers or for the server */

    /* The default writer name, 1 to 255 bytes. NULL describes this process, as in
     * "command (pid 4711, ana@web1)". */
    const char *writer;

    /* Optional, as in pawl_options. */
    pawl_password_fn *password;
    void *password_data;
    const char *first_password;
} pawl_guard_options;
#define PAWL_GUARD_OPTIONS_INIT                                                                    \
    { sizeof(pawl_guard_options), 10000, NULL, NULL, NULL, NULL }

/* Describes a write or seal. Initialize with PAWL_GUARD_WRITE_INIT. */
typedef struct {
    size_t size;
    const char *resource; /* 1 to 512 bytes of UTF-8 */
    const char *lock;     /* the name of the lock that issued the token; same limits */
    int64_t token;        /* from pawl_token: 1 to 2^53-1 */
    const char *writer;   /* shown in refusals; 1 to 255 bytes, or NULL for the default */
    int rule;             /* a PAWL_RULE_... value */
    unsigned flags;       /* 0 or PAWL_GUARD_ACCEPT_JUMP */

    /* The lock's URL scheme, such as "redis", or NULL if unknown. Once a server's lock has written
     * or sealed the resource, the tokens of "file" and "mem" are refused with PAWL_GWRONGLOCK. */
    const char *service;
} pawl_guard_write;
#define PAWL_GUARD_WRITE_INIT                                                                      \
    { sizeof(pawl_guard_write), NULL, NULL, 0, NULL, PAWL_RULE_DEFAULT, 0, NULL }

/* The stored state of a resource. All pointers are valid until pawl_guard_free. */
typedef struct {
    const char *resource;
    const char *lock;
    const char *writer; /* the author of the last change */
    int64_t token;
    int64_t at_ms; /* the time of the last change, in milliseconds since 1970 */
    int rule;
    int written; /* 0 if no data has been stored yet */
    const void *data;
    size_t length;
    const char *service; /* the lock's last known URL scheme, or "" */
} pawl_guard_record;

/* Creates a handle for the store at `url`, such as "dir:/srv/guard" (see pawl-guard(1)), or
 * "mem:NAME" for tests. The store is not accessed until it is used. `options` may be NULL. The
 * caller must close *ret_guard with pawl_guard_close. Thread-safe.
 *
 * Errors: PAWL_EINVALID for a bad URL or option, PAWL_EUNSUPPORTED if the store's module is not
 * installed. */
int pawl_guard_open(const char *url, const pawl_guard_options *options, pawl_guard **ret_guard,
                    pawl_error *error);

/* Calls pawl_guard_leave and frees the handle. `guard` may be NULL. Records remain valid. */
void pawl_guard_close(pawl_guard *guard);

/* Like pawl_set_password. A guard has no events, so the caller repeats a call that was denied. */
int pawl_guard_set_password(pawl_guard *guard, const char *password, pawl_error *error);

/* Checks the token in `write`, then stores it and replaces the resource's data with `length` bytes
 * from `data`. If `data` is NULL, the new data is empty. The first write or seal creates the
 * resource and binds it to write->lock.
 *
 * Errors: PAWL_GSTALE, PAWL_GWRONGLOCK, PAWL_GBADTOKEN or PAWL_GNOTOKEN if the token is refused.
 * PAWL_EINVALID if write->rule conflicts with the resource's rule. */
int pawl_guard_put(pawl_guard *guard, const pawl_guard_write *write, const void *data,
                   size_t length, pawl_error *error);

/* Stores the token in `write` without changing the data, so that earlier holders are refused from
 * now on. Every rule allows a repeated seal with the same token.
 *
 * On PostgreSQL, MySQL and Redis, this also raises the lock's fence (see pawl_fence.h). Redis does
 * so in a second step, so the record may have the token even if the call fails.
 *
 * Errors: as for pawl_guard_put. */
int pawl_guard_seal(pawl_guard *guard, const pawl_guard_write *write, pawl_error *error);

/* Checks and stores the token in `write`, then blocks all other writers of the resource until
 * pawl_guard_leave. Use it to change data that is stored elsewhere. In the meantime, calls that
 * access the store through this handle fail with PAWL_EINVALID.
 *
 * Errors: as for pawl_guard_put, but the token may have been stored. PAWL_EUNSUPPORTED on a server,
 * which cannot detect whether the caller is still writing. */
int pawl_guard_enter(pawl_guard *guard, const pawl_guard_write *write, pawl_error *error);

/* Unblocks other writers after pawl_guard_enter. Does nothing if no resource is entered. */
void pawl_guard_leave(pawl_guard *guard);

/* Reads the token and data of `resource`. The caller must free *ret_record with
 * pawl_guard_free.
 *
 * Errors: PAWL_GNORECORD if the resource does not exist. */
int pawl_guard_get(pawl_guard *guard, const char *resource, pawl_guard_record **ret_record,
                   pawl_error *error);

/* Frees a record and everything that it points to. `record` may be NULL. Any thread may call it. */
void pawl_guard_free(pawl_guard_record *record);

#ifdef __cplusplus
}
#endif
#endif
