/* Fences, and the interface of the stores that keep them.
 *
 * A lock cannot stop a holder that was paused beyond its lease from writing later. So the store
 * keeps a fence for each lock name: the highest token that has sealed it. A holder seals before it
 * reads, and each of its writes checks that the fence equals its token:
 *
 *     if a write raised the fence        with a seal
 *     B (token 8) reads                  B (token 8) seals, and then reads
 *     A (token 7) writes: accepted       A (token 7) writes: refused
 *     B writes, and A's update is lost   B writes
 *
 * The program on the left would work until it met a rival. A check therefore never raises the
 * fence, so that a missing seal fails on the first run.
 *
 * Two primaries can issue the same token, and both holders would then pass every check. So the seal
 * of an acquisition is strict: it needs a token above the fence. At most one grant then passes with
 * each token, whether the lock service's tokens rise, repeat or fall.
 *
 * A local lock (file: or mem:) does not exclude the holders of a server's lock with the same name,
 * and its tokens follow the clock, so they are usually higher. One run with the wrong URL would
 * write beside the real holder and lock out all later ones. So the fence keeps the last known
 * backend, and refuses local tokens if that is a server. Only a reset forgets the backend.
 *
 * The servers apply these rules themselves: see sql.h, redis.h and postgresql/sql/fence.sql. */
#ifndef PAWL_FENCE_FENCE_H
#define PAWL_FENCE_FENCE_H
#include "backend.h"
#include "pawl_fence.h"

#define FENCE_NAME_MAX 512
#define FENCE_WRITER_MAX 255
#define FENCE_BACKEND_MAX 31

/* The ends of two refusals. They have no quotes, because they are also part of Lua scripts. */
#define FENCE_UNSEALED_ADVICE                                                                      \
    "name this store in the seal option of the lock (seal=, withSeal, pawl.Seal or --seal); if "   \
    "the fence was removed, acquire the lock again"
#define FENCE_TIE_ADVICE                                                                           \
    "this token has already sealed the store, so two servers issued it, or the lock names the "    \
    "store twice; acquire the lock again"
#define FENCE_ADVANCE_ADVICE                                                                       \
    "if new holders are refused too, as after a failover or a move to a new service, run pawl "    \
    "token advance URL"

/* A stored fence, or a claim: the fence that a request wants to store. */
struct fence {
    int64_t token;       /* 0 if there is no fence, or if a listing has found it damaged */
    int64_t at_ms;       /* Unix time of the last seal or replaced file, or 0 if unknown */
    int64_t seal_id;     /* see pawl_fence_options; only directories store it */
    bool is_strict_seal; /* only in a claim */
    bool has_written;    /* this token has replaced a file, and not only sealed */
    char lock[FENCE_NAME_MAX + 1];
    char writer[FENCE_WRITER_MAX + 1];   /* "" if the store does not keep it */
    char backend[FENCE_BACKEND_MAX + 1]; /* the lock's last known URL scheme, or "" */
};

/* Validates a grant and makes a claim of it. `writer` NULL describes this process. Returns the
 * errors of pawl_fence_sql. */
int fence_claim(const pawl_grant *grant, const char *writer, struct fence *ret, pawl_error *error);

/* Returns PAWL_OK if `claim` may seal `stored` at claim->at_ms, and otherwise PAWL_ESTALE,
 * PAWL_EWRONGLOCK or PAWL_EBADTOKEN. `single_use` refuses a token that has already written. */
int fence_check(const struct fence *stored, const struct fence *claim, bool single_use);

/* Describes such a refusal, and returns `code`. `node` names the store. */
int fence_refuse(int code, const struct fence *stored, const struct fence *claim, const char *node,
                 pawl_error *error);

/* --- stores --- */

#define FENCE_PAGE_SIZE 500

/* A listing in progress. It starts zeroed, except for `lock`. */
struct fence_page {
    const char *lock; /* lists only this fence, or all if NULL */
    struct fence *fences;
    int n;
    int capacity;
    int64_t now_ms; /* the store's clock */
    bool is_last;

    /* The position after this page. Each store uses the fields that it needs. */
    char cursor[2 * FENCE_NAME_MAX + 1];
    int node;
    void *listing;
    void (*close_listing)(void *); /* NULL if there is no listing */
};

/* Appends a fence and returns it, or returns NULL if memory is exhausted. The strings may be NULL.
 */
struct fence *fence_page_add(struct fence_page *page, const char *lock, int64_t token,
                             int64_t at_ms, const char *writer, const char *backend);

/* The context of one request. */
struct fence_store {
    struct backend_conn *conn; /* NULL for a directory */
    const char *directory;
    struct deadline deadline;
    pawl_error error;
};

/* What the command needs of a store. Each operation blocks and returns a PAWL_* code. It sets
 * store->error after any failure other than a refusal. */
struct fence_ops {
    /* Optional. Replaces conn_ops.connect, if fences need less of a connection than locks. */
    enum op_result (*connect)(struct backend *, struct deadline, struct backend_conn **ret,
                              pawl_error *);

    /* Waits for the writes of earlier holders, and raises the fence. Returns a refusal of
     * fence_check, or PAWL_ETIMEOUT if the wait lasts until the deadline. */
    int (*seal)(struct fence_store *, const struct fence *claim);

    /* Stores `claim` without any check, and forgets the backend. */
    int (*reset)(struct fence_store *, const struct fence *claim);

    /* Adds the next fences to the empty page. There may be none, even if more pages follow. */
    int (*list)(struct fence_store *, struct fence_page *);

    /* Removes those of the page's fences whose time is still below `before_ms`, and adds their
     * number to *count. Skips a fence that is in use instead of waiting for it. */
    int (*remove)(struct fence_store *, const struct fence_page *, int64_t before_ms,
                  int64_t *count);

    /* Optional. Implements pawl_store_set_access. */
    int (*set_access)(struct fence_store *, const char *role, bool allow);
};

/* The store of a directory, in backends/file. */
extern const struct fence_ops directory_fence_ops;
#endif
