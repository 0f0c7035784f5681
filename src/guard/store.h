/* store.h: the contract between the guard API and a kind of guard (dir, sqlite, ...).
 *
 * A kind stores records and makes a step atomic and durable; it decides nothing. The decision is
 * one pure function, guard_check, so that every kind has the same rules. A step is: begin (locks
 * the resource, reads its mark), judge, commit (replaces the record, durably), end (unlocks; undoes
 * what was not committed). A service that cannot be kept locked while we think has `ask` instead:
 * the whole step at once. */
#ifndef PAWL_GUARD_STORE_H
#define PAWL_GUARD_STORE_H
#include "base/error.h"
#include "base/url.h"
#include "pawl_guard.h"
#include <stdbool.h>

#define GUARD_NAME_MAX 512
#define GUARD_WRITER_MAX 255
#define GUARD_SERVICE_MAX 31

/* The mark of a resource: its record without the data. */
struct guard_mark {
    int rule;     /* PAWL_RULE_DEFAULT: there is no record */
    bool used;    /* written under this very token (rule gt: no second time) */
    bool written; /* has data */
    uint64_t token, seq;
    int64_t at_us; /* wall clock */
    char lock[GUARD_NAME_MAX + 1], writer[GUARD_WRITER_MAX + 1];
    char service[GUARD_SERVICE_MAX + 1]; /* scheme of the lock's service; "" unknown */
};

struct guard_store; /* one URL, opened */

struct guard_target {
    const char *resource;
    int64_t deadline_ns; /* CLOCK_BOOTTIME */
    bool is_seal;        /* goes ahead of other waiting writers */
};
struct guard_state {
    struct guard_mark mark;
    int default_rule;   /* of the set; PAWL_RULE_DEFAULT: not installed */
    int64_t now_us;     /* the guard's clock */
    bool checked;       /* ask: what was returned is a judgement over this mark */
    bool lock_released; /* ask: stale because the service says that the lock is not held any more */
};
struct guard_change {
    const struct guard_mark *mark;
    const void *data; /* NULL: the data stays as it is */
    size_t length;
    const pawl_guard_reset_entry *reset; /* added to the record; NULL: none */
};

enum guard_operation { GUARD_SEAL, GUARD_WRITE, GUARD_RESET };
struct guard_fence {
    const char *lock;
    int64_t token, seq;
    int rule;
    bool accept_jump;
    const char *service; /* scheme; NULL: unknown */
};
struct guard_request {
    enum guard_operation intent;
    struct guard_fence fence;    /* of a reset: the token, and the new lock or "" */
    const char *writer, *reason; /* why: of a reset */
    const void *data;            /* of a write */
    size_t length;
};

struct guard_store_ops {
    const char *scheme;
    int (*open)(const struct url *, struct guard_store **ret, pawl_error *); /* no I/O */
    void (*close)(struct guard_store *);
    int (*begin)(struct guard_store *, const struct guard_target *, struct guard_state *ret,
                 pawl_error *);
    int (*commit)(struct guard_store *, const struct guard_change *, pawl_error *);
    void (*end)(struct guard_store *);
    int (*fd)(struct guard_store *); /* see pawl_guard_fd */
    /* In place of these four, which are NULL then: PAWL_OK; with ret->judged what guard_check says;
     * PAWL_GNORECORD of a reset; or another code, with its error. Nothing can be entered. */
    int (*execute)(struct guard_store *, const struct guard_target *, const struct guard_request *,
                   struct guard_state *ret, pawl_error *);
    /* The whole record, without a lock; PAWL_GNORECORD. One block of memory for free(3):
     * guard_record_new. */
    int (*read)(struct guard_store *, const struct guard_target *, pawl_guard_record **ret,
                pawl_error *);
    /* rule ge, gt or seq; durable */
    int (*install)(struct guard_store *, int rule, int64_t deadline_ns, pawl_error *);
    /* NULL but for databases: see pawl_guard_protect and pawl_guard_install_script. */
    int (*protect)(struct guard_store *, const char *table, const char *expression,
                   int64_t deadline_ns, pawl_error *);
    int (*set_access)(struct guard_store *, const char *role, bool allow, int64_t deadline_ns,
                      pawl_error *);
    const char *install_script;
};

/* A module exports one table under this name, and pawl_backend_abi (module.h). */
#define GUARD_STORE_SYMBOL "pawl_guard_store"

/* Builds a record in one block; data and the texts of resets are copied. NULL: out of memory. */
pawl_guard_record *guard_record_new(const char *resource, const struct guard_mark *mark,
                                    const void *data, size_t length,
                                    const pawl_guard_reset_entry *resets, size_t n_resets);
const char *guard_rule_name(int rule); /* "ge"; NULL: no such rule */
/* PAWL_RULE_...; PAWL_RULE_DEFAULT: no rule has this name. */
int guard_rule_by_name(const char *name);

/* --- the decision, pure --- */

/* PAWL_OK with what the mark becomes (by is left to the caller), PAWL_G..., or PAWL_EINVALID: the
 * rule is another, or seq does not go with it. */
int guard_check(const struct guard_state *found, const struct guard_fence *fence,
                enum guard_operation intent, struct guard_mark *ret);
/* Computes the mark after a reset, and the audit entry, which points into the request. */
void guard_reset_mark(const struct guard_state *found, const struct guard_request *request,
                      struct guard_mark *ret, pawl_guard_reset_entry *ret_entry);
#endif
