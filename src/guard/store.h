/* The interface between the guard API and the stores (dir, mem, redis, postgresql, mysql, etcd).
 *
 * A store makes updates atomic and durable. The pure function guard_check defines which tokens
 * are accepted, so the rules are the same for all stores.
 *
 * A local store implements begin, commit and end, and the API calls guard_check after begin. A
 * remote store cannot stay locked between calls, so it implements execute instead. */
#ifndef PAWL_GUARD_STORE_H
#define PAWL_GUARD_STORE_H
#include "base/error.h"
#include "base/url.h"
#include "pawl_guard.h"
#include <stdbool.h>
#include <string.h>

#define GUARD_NAME_MAX 512
#define GUARD_WRITER_MAX 255
#define GUARD_SERVICE_MAX 31

/* Resources with this prefix are the records of api/once.c. They protect no other data, so their
 * seal concerns only the record. The store removes them some time after their last change. That is
 * long enough for the longest period, of 25 hours, and a wait of a day. */
#define GUARD_PERIOD_PREFIX "pawl-once:"
#define GUARD_PERIOD_KEEP_S 259200 /* three days */

static inline bool guard_is_period_record(const char *resource) {
    return strncmp(resource, GUARD_PERIOD_PREFIX, strlen(GUARD_PERIOD_PREFIX)) == 0;
}

/* Returns whether the locks of this URL scheme exist only on one machine. */
static inline bool guard_is_local_service(const char *service) {
    return strcmp(service, "file") == 0 || strcmp(service, "mem") == 0;
}

/* The high-water mark of a resource, which is its record without the data. */
struct guard_mark {
    int rule;     /* PAWL_RULE_DEFAULT if the resource has no record */
    bool used;    /* this token has written, and not only sealed */
    bool written; /* the record has data */
    uint64_t token;
    int64_t at_us; /* wall clock */
    char lock[GUARD_NAME_MAX + 1];
    char writer[GUARD_WRITER_MAX + 1];
    char service[GUARD_SERVICE_MAX + 1]; /* the lock's last known URL scheme, or "" */
};

struct guard_store;     /* defined by each store */
struct pawl_protection; /* pawl_private.h */

struct guard_target {
    const char *resource;
    int64_t deadline_ns; /* see clock_now_ns */
    bool is_seal;        /* a seal has priority over waiting writes */
};

struct guard_state {
    struct guard_mark mark;
    int64_t now_us;     /* the guard's clock */
    bool checked;       /* execute only: the result comes from checking the token against `mark` */
    bool lock_released; /* execute only: the token is stale because its lock is no longer held */
};

struct guard_change {
    const struct guard_mark *mark;
    const void *data; /* NULL keeps the current data */
    size_t length;
};

enum guard_operation { GUARD_SEAL, GUARD_WRITE, GUARD_RESET };
struct guard_fence {
    const char *lock;
    int64_t token;
    int rule;
    bool accept_jump;
    const char *service; /* the lock's URL scheme, or NULL if unknown */
};

struct guard_request {
    enum guard_operation intent;
    struct guard_fence fence; /* for a reset, the new token, and the lock "" */
    const char *writer;
    const void *data; /* writes only */
    size_t length;
};

struct guard_store_ops {
    const char *scheme;
    /* Does no I/O. The URL stays valid until close. */
    int (*open)(const struct url *, struct guard_store **ret, pawl_error *);
    void (*close)(struct guard_store *);

    /* Locks the resource and reads its mark. */
    int (*begin)(struct guard_store *, const struct guard_target *, struct guard_state *ret,
                 pawl_error *);

    /* Replaces the record durably. */
    int (*commit)(struct guard_store *, const struct guard_change *, pawl_error *);

    /* Unlocks the resource and discards uncommitted changes. */
    void (*end)(struct guard_store *);
    int (*fd)(struct guard_store *); /* optional; see pawl_guard_fd */

    /* Checks and applies a request atomically. Replaces begin, commit, end and fd. If the token
     * is refused, returns the same code as guard_check and sets ret->checked. A reset may return
     * PAWL_GNORECORD. Any other failure sets the error. */
    int (*execute)(struct guard_store *, const struct guard_target *, const struct guard_request *,
                   struct guard_state *ret, pawl_error *);

    /* Reads a record without locking it, or returns PAWL_GNORECORD. Allocates with
     * guard_record_new. */
    int (*read)(struct guard_store *, const struct guard_target *, pawl_guard_record **ret,
                pawl_error *);

    /* The remaining members are optional. See the corresponding functions in pawl_guard.h. */
    int (*install)(struct guard_store *, int64_t deadline_ns, pawl_error *);
    int (*protect)(struct guard_store *, const struct pawl_protection *, int64_t deadline_ns,
                   pawl_error *);
    int (*set_access)(struct guard_store *, const char *role, bool allow, int64_t deadline_ns,
                      pawl_error *);
    const char *install_script;
};

/* Copies the arguments into a record that a single free() releases. Returns NULL if out of
 * memory. */
pawl_guard_record *guard_record_new(const char *resource, const struct guard_mark *mark,
                                    const void *data, size_t length);

/* Returns "ge" or "gt", or NULL for any other value. */
const char *guard_rule_name(int rule);

/* Returns PAWL_RULE_DEFAULT if the name is unknown. */
int guard_rule_by_name(const char *name);

/* Checks a write or seal. On success, *ret is the new mark, except that the caller sets `writer`
 * and `written`. Otherwise returns a PAWL_G... refusal, or PAWL_EINVALID if the requested rule
 * is not that of the resource. */
int guard_check(const struct guard_state *state, const struct guard_fence *fence,
                enum guard_operation intent, struct guard_mark *ret);

/* Computes the mark after a reset. */
void guard_reset_mark(const struct guard_state *state, const struct guard_request *request,
                      struct guard_mark *ret);
#endif
