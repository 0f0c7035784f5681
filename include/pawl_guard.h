/* pawl_guard.h: the resource's side of a fencing token.
 *
 * A guard stores the highest token beside the data of a resource, and refuses a write with a lower
 * one. So a holder that lost its lock without noticing does no harm.
 *
 * It knows resources and tokens, but no locks. docs/concepts.md says what a guard can do and what
 * it cannot.
 *
 * Atomic   Each call is one atomic, durable step. After a crash the record is either the old one or
 * the new one. Results  PAWL_OK; a refusal (PAWL_G...), after which nothing was changed; or an
 * error (PAWL_E... of pawl.h), after which nothing was changed either. Only after PAWL_EUNREACHABLE
 * a write may have happened. Threads  One thread at a time may use a handle. After fork, the child
 * must open its own. */
#ifndef PAWL_GUARD_H
#define PAWL_GUARD_H
#include "pawl.h"
#ifdef __cplusplus
extern "C" {
#endif

/* the place of a set of resources, by its URL (docs/concepts.md) */
typedef struct pawl_guard pawl_guard;

/* refusals; the numbers never change */
enum {
    PAWL_GSTALE = 101, /* a later holder has written or sealed: the writer has lost the lock */
    PAWL_GWRONGLOCK,   /* the resource belongs to another lock, whose tokens cannot be compared */
    /* the token is more than a day ahead of both the last one and the guard's clock */
    PAWL_GBADTOKEN,
    PAWL_GNORECORD, /* nothing was ever written or sealed under this name */
    PAWL_GNOTOKEN   /* the writer gave no token */
};

/* when a token is new enough; the first write or seal of a resource fixes its rule */
enum {
    PAWL_RULE_DEFAULT, /* the rule of pawl_guard_install, or else PAWL_RULE_GE */
    PAWL_RULE_GE,      /* token >= last: a holder may write many times */
    PAWL_RULE_GT,      /* token > last: one write for each grant */
    PAWL_RULE_SEQ      /* token > last, or the same token with a higher seq: a repeated request is
                          refused */
};

#define PAWL_GUARD_ACCEPT_JUMP 1u /* never answer PAWL_GBADTOKEN because of a high token */

typedef struct {
    size_t size;
    int64_t wait_ms; /* how long to wait for other writers of the same resource */
    /* who writes, if a write does not say; NULL: this process, as "command (pid 4711, ana@web1)" */
    const char *writer;
} pawl_guard_options;
#define PAWL_GUARD_OPTIONS_INIT                                                                    \
    { sizeof(pawl_guard_options), 10000, NULL }

typedef struct {
    size_t size;
    const char *resource; /* 1 to 512 bytes of UTF-8 */
    const char *lock;
    int64_t token; /* from pawl_token: 1 .. 2^53-1; 0: none */
    /* the worker, at most 255 bytes; a refusal shows it to others; NULL: that of the handle */
    const char *writer;
    int64_t seq; /* PAWL_RULE_SEQ: the number of this write, from 1; otherwise 0 */
    int rule;    /* PAWL_RULE_DEFAULT: the rule that the resource has */
    unsigned flags;
    /* scheme of the lock's service, such as "redis"; a refusal shows it; NULL: none */
    const char *service;
} pawl_guard_write;
#define PAWL_GUARD_WRITE_INIT                                                                      \
    { sizeof(pawl_guard_write), NULL, NULL, 0, NULL, 0, PAWL_RULE_DEFAULT, 0, NULL }

typedef struct {
    const char *writer, *reason;
    int64_t from, to, at_ms;
} pawl_guard_reset_entry;

typedef struct {
    const char *resource, *lock, *writer; /* by: the last one who wrote or sealed */
    int64_t token, seq, at_ms;            /* at_ms: wall clock, milliseconds since 1970 */
    int rule;
    int written; /* 0: only sealed; there is no data */
    const void *data;
    size_t length;
    const pawl_guard_reset_entry *resets; /* oldest first */
    size_t n_resets;
    const char *service; /* of the lock of the last write or seal; "": unknown */
} pawl_guard_record;

/* Does no I/O. PAWL_EUNSUPPORTED: this build lacks the kind of guard. */
int pawl_guard_open(const char *url, const pawl_guard_options *options, pawl_guard **ret_guard,
                    pawl_error *error);
void pawl_guard_close(pawl_guard *guard); /* NULL is allowed */

/* Prepares the place and sets the rule for new resources. Only postgresql: needs it (or pawl_init);
 * elsewhere the first write does it, with PAWL_RULE_GE. It is safe to repeat with the same rule;
 * with another one it is PAWL_EINVALID. */
int pawl_guard_install(pawl_guard *guard, int rule, pawl_error *error);
/* What pawl_guard_install would do, in SQL. NULL: not a database. It is valid as long as the
 * handle. */
const char *pawl_guard_install_script(pawl_guard *guard);
/* postgresql: only, after an install. Each INSERT, UPDATE and DELETE of the table then needs a
 * current token, which the transaction gives with SET LOCAL pawl.lock and pawl.token. `expression`
 * is SQL over the columns of a row that gives the name of its resource; NULL: "TABLE:" and the
 * primary key. A repeated call replaces the expression. This stops programs that forget the token,
 * not a role that invents one. */
int pawl_guard_protect(pawl_guard *guard, const char *table, const char *expression,
                       pawl_error *error);
/* Grants (allow != 0) or revokes a PostgreSQL role's access to all guarded resources of the
 * database. `role` is the unquoted name. Installs or upgrades the schema first, as pawl_init does.
 * Errors: PAWL_EUNSAFE if the caller does not own the schema, PAWL_EINVALID for an unknown role,
 * PAWL_EUNSUPPORTED for other stores. */
int pawl_guard_set_access(pawl_guard *guard, const char *role, int allow, pawl_error *error);
/* Replaces the data, if the token is new enough. The text of a refusal names both workers and both
 * tokens. */
int pawl_guard_put(pawl_guard *guard, const pawl_guard_write *write, const void *data,
                   size_t length, pawl_error *error);
/* Stores the token without a write: earlier holders are refused from now on. It may be repeated
 * with the same token, whatever the rule. */
int pawl_guard_seal(pawl_guard *guard, const pawl_guard_write *write, pawl_error *error);
/* Stores the token, and keeps every other writer of the resource out until pawl_guard_leave. Use it
 * to change data that is kept elsewhere. Until pawl_guard_leave, no other call but pawl_guard_fd
 * may use the handle. PAWL_EUNSUPPORTED: redis:, postgresql: and etcd:, which cannot know whether
 * the caller still works. */
int pawl_guard_enter(pawl_guard *guard, const pawl_guard_write *write, pawl_error *error);
void pawl_guard_leave(pawl_guard *guard);
/* After pawl_guard_enter: a descriptor. A process that has a duplicate of it keeps other writers
 * out even after this process died. -1: there is none. */
int pawl_guard_fd(pawl_guard *guard);
/* Returns the whole record, with its resets. Free it with pawl_guard_free. */
int pawl_guard_get(pawl_guard *guard, const char *resource, pawl_guard_record **ret_record,
                   pawl_error *error);
void pawl_guard_free(pawl_guard_record *record); /* NULL is allowed */
/* Sets the stored token to another value, after the tokens of a service were lost for good. Data,
 * lock and rule stay. The record keeps the reset with `by` and `why`, 1 to 255 bytes each. */
int pawl_guard_reset(pawl_guard *guard, const char *resource, int64_t to, const char *writer,
                     const char *reason, pawl_error *error);
/* Like pawl_guard_reset, and in the same step binds the resource to `lock` (1 to 512 bytes of
 * UTF-8; NULL keeps the current lock). Returns PAWL_GNORECORD if the resource does not exist. */
int pawl_guard_rebind(pawl_guard *guard, const char *resource, const char *lock, int64_t to,
                      const char *writer, const char *reason, pawl_error *error);

const char *pawl_guard_rule_name(int rule); /* "ge"; NULL: no such rule */
void pawl_guard_options_init(pawl_guard_options *options, size_t size);
void pawl_guard_write_init(pawl_guard_write *write, size_t size);

#ifdef __cplusplus
}
#endif
#endif
