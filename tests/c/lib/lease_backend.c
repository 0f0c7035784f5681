#include "tests/c/lib/lease_backend.h"
#include "backends/mem/mem.h"
#include "os/clock.h"
#include "tests/c/lib/blocking.h"
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

extern const struct backend_ops mem_backend;

/* A grant that is attached to a lease. */
struct attached_grant {
    struct attached_grant *next;
    struct lock_request request;
    struct lock_grant grant;
    char name[];
};

/* The service's state of a lease, stored in backend_lease.priv. */
struct lease {
    int64_t expires_ns;
    struct attached_grant *grants;
};

/* The owners of a lease's grants at a renewal. */
struct lease_keys {
    size_t n;
    struct {
        unsigned char owner[16];
        bool claimed;
    } keys[];
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static const struct deadline no_deadline = {INT64_MAX, -1};

static void remove_grant(struct attached_grant **link) {
    struct attached_grant *removed = *link;
    *link = removed->next;
    free(removed);
}

static struct attached_grant **find_by_owner(struct lease *lease,
                                             const struct lock_request *request) {
    struct attached_grant **link = &lease->grants;
    while (*link && memcmp((*link)->request.owner, request->owner, sizeof request->owner) != 0)
        link = &(*link)->next;
    return link;
}

static int64_t remaining_ms(const struct lease *lease) {
    return (lease->expires_ns - mem_clock()) / NS_PER_MS;
}

/* Makes every attached grant expire together with the lease. */
static void extend_grants(struct backend_conn *conn, struct lease *lease) {
    for (struct attached_grant **link = &lease->grants; *link;) {
        struct backend_lease grant_lease = {.ttl_ms = remaining_ms(lease),
                                            .grant = &(*link)->grant};
        struct backend_lease *batch = &grant_lease;
        enum op_result result = OP_REJECTED;
        int64_t granted_ms;
        blocking_renew(&mem_backend, &conn, &batch, 1, no_deadline, &result, &granted_ms, NULL);
        if (result == OP_OK)
            link = &(*link)->next;
        else
            remove_grant(link);
    }
}

static void create_lease(struct backend_conn *conn, struct call *call) {
    (void)conn;
    pthread_mutex_lock(&mutex);
    if (!call->lease->priv) call->lease->priv = calloc(1, sizeof(struct lease));
    struct lease *lease = call->lease->priv;
    if (!lease) abort();

    if (remaining_ms(lease) <= 0) lease->expires_ns = mem_clock() + call->lease->ttl_ms * NS_PER_MS;
    call->remaining_ms = remaining_ms(lease);
    pthread_mutex_unlock(&mutex);
    call_complete(call, OP_OK);
}

static void revoke_lease(struct backend_conn *conn, struct call *call) {
    pthread_mutex_lock(&mutex);
    struct lease *lease = call->lease->priv;
    for (; lease && lease->grants; remove_grant(&lease->grants))
        blocking_release(&mem_backend, &conn, &lease->grants->grant, no_deadline, NULL);
    if (lease) lease->expires_ns = 0;
    pthread_mutex_unlock(&mutex);
    call_complete(call, OP_OK);
}

static void free_lease(struct backend_lease *backend_lease) {
    struct lease *lease = backend_lease->priv;
    while (lease && lease->grants)
        remove_grant(&lease->grants);
    free(lease);
    backend_lease->priv = NULL;
}

static void detach_grant(const struct lock_request *request) {
    struct lease *lease = request->lease ? request->lease->priv : NULL;
    struct attached_grant **link = lease ? find_by_owner(lease, request) : NULL;
    if (link && *link) remove_grant(link);
}

static void attach_grant(struct lease *lease, const struct lock_request *request, uint64_t token) {
    struct attached_grant *attached = calloc(1, sizeof *attached + request->name_len + 1);
    if (!attached) abort();
    memcpy(attached->name, request->name, request->name_len);
    attached->request = *request;
    attached->request.name = attached->name;
    attached->grant = (struct lock_grant){.request = &attached->request, .token = token};
    attached->next = lease->grants;
    lease->grants = attached;
}

static enum op_result acquire_locked(struct backend_conn *conn, struct call *call) {
    struct lease *lease = call->request->lease->priv;
    if (!lease || remaining_ms(lease) <= 0) {
        error_set(&call->error, PAWL_ELOST, "leased", "the lease no longer exists");
        return OP_FAILED;
    }

    struct lock_grant grant = {0};
    struct lock_request limited = *call->request;
    limited.ttl_ms = remaining_ms(lease);
    struct call transfer = {.request = &limited, .grant = &grant, .replaced = call->replaced};
    enum op_result result = call->replaced
                                ? blocking_call(&mem_backend, &conn, mem_backend.lock->transfer,
                                                &transfer, no_deadline, &call->error)
                                : blocking_acquire(&mem_backend, &conn, &limited, call->queue,
                                                   no_deadline, &grant, &call->busy, &call->error);
    if (result != OP_OK) return result;

    detach_grant(call->request);
    attach_grant(lease, call->request, grant.token);
    call->grant->token = grant.token;
    call->grant->remaining_ms = -1;
    return OP_OK;
}

static void acquire(struct backend_conn *conn, struct call *call) {
    pthread_mutex_lock(&mutex);
    call_complete(call, acquire_locked(conn, call));
    pthread_mutex_unlock(&mutex);
}

/* A reservation expires on its own. */
static void transfer(struct backend_conn *conn, struct call *call) {
    if (!call->request->reserves) {
        acquire(conn, call);
        return;
    }

    pthread_mutex_lock(&mutex);
    mem_backend.lock->transfer(conn, call);
    if (call->result == OP_OK) detach_grant(call->replaced->request);
    pthread_mutex_unlock(&mutex);
}

static void cancel(struct backend_conn *conn, struct call *call) {
    pthread_mutex_lock(&mutex);
    detach_grant(call->request);
    mem_backend.lock->cancel(conn, call);
    pthread_mutex_unlock(&mutex);
}

static void release(struct backend_conn *conn, struct call *call) {
    pthread_mutex_lock(&mutex);
    mem_backend.lock->release(conn, call);
    if (call->result == OP_OK) detach_grant(call->grant->request);
    pthread_mutex_unlock(&mutex);
}

static void verify(struct backend_conn *conn, struct call *call) {
    mem_backend.lock->verify(conn, call);
}

/* The grant leaves its shared lease, and from then on expires on its own. */
static void renew_own_lease(struct backend_conn *conn, struct call *call) {
    pthread_mutex_lock(&mutex);
    detach_grant(call->renewals->lease->grant->request);
    mem_backend.lease->renew(conn, call);
    pthread_mutex_unlock(&mutex);
}

static void list_keys(const struct lease *lease, struct lease_renewal *renewal) {
    size_t n = 0;
    for (const struct attached_grant *each = lease->grants; each; each = each->next)
        n++;

    free(renewal->keys); /* of a duplicated request */
    struct lease_keys *listing = calloc(1, sizeof *listing + n * sizeof *listing->keys);
    if (!listing) abort();
    for (const struct attached_grant *each = lease->grants; each; each = each->next)
        memcpy(listing->keys[listing->n++].owner, each->request.owner, sizeof each->request.owner);
    renewal->keys = listing;
    renewal->n_keys = n;
}

static bool claim_key(struct backend *backend, struct lease_keys *listing,
                      const struct lock_request *request) {
    (void)backend;
    for (size_t i = 0; i < listing->n; i++)
        if (memcmp(listing->keys[i].owner, request->owner, sizeof request->owner) == 0)
            return listing->keys[i].claimed = true;
    return false;
}

static void sweep(struct backend_conn *conn, struct call *call) {
    struct lease_keys *listing = call->renewals->keys;
    struct lock_request orphan = {0};
    size_t i = 0;
    while (i < listing->n && listing->keys[i].claimed)
        i++;
    if (i < listing->n) { /* The network may have duplicated a request. */
        listing->keys[i].claimed = true;
        memcpy(orphan.owner, listing->keys[i].owner, sizeof orphan.owner);
    }

    pthread_mutex_lock(&mutex);
    struct attached_grant **link = find_by_owner(call->renewals->lease->priv, &orphan);
    if (*link) {
        blocking_release(&mem_backend, &conn, &(*link)->grant, no_deadline, NULL);
        remove_grant(link);
    }
    pthread_mutex_unlock(&mutex);
    call_complete(call, OP_OK);
}

static void renew(struct backend_conn *conn, struct call *call) {
    if (call->renewals->lease->grant) {
        renew_own_lease(conn, call);
        return;
    }

    pthread_mutex_lock(&mutex);
    for (int i = 0; i < call->n_renewals; i++) {
        struct lease_renewal *renewal = &call->renewals[i];
        struct lease *lease = renewal->lease->priv;
        renewal->result = lease && remaining_ms(lease) > 0 ? OP_OK : OP_REJECTED;
        if (renewal->result == OP_REJECTED) continue;

        lease->expires_ns = mem_clock() + renewal->lease->ttl_ms * NS_PER_MS;
        extend_grants(conn, lease);
        renewal->remaining_ms = remaining_ms(lease);
        if (renewal->list_keys) list_keys(lease, renewal);
    }
    pthread_mutex_unlock(&mutex);
    call_complete(call, OP_OK);
}

static void scan(struct backend_conn *conn, struct call *call) {
    mem_backend.lock->scan(conn, call);
}

static const struct lock_ops lock_ops = {
    .acquire = acquire,
    .cancel = cancel,
    .release = release,
    .verify = verify,
    .scan = scan,
    .transfer = transfer,
};

static const struct lease_ops lease_ops = {
    .renew = renew,
    .create = create_lease,
    .revoke = revoke_lease,
    .claim_key = claim_key,
    .sweep = sweep,
    .free = free_lease,
};

const struct backend_ops *lease_backend(void) {
    static struct backend_ops ops;
    if (ops.conn) return &ops;

    ops = mem_backend;
    ops.caps.lease_scope = LEASE_SCOPE_SHARED;
    ops.caps.local = false;
    ops.lock = &lock_ops;
    ops.lease = &lease_ops;
    return &ops;
}
