#include "tests/lib/lease_backend.h"
#include "backends/mem/mem.h"
#include "os/clock.h"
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
        mem_backend.renew(conn, &batch, 1, no_deadline, &result, &granted_ms, NULL);
        if (result == OP_OK)
            link = &(*link)->next;
        else
            remove_grant(link);
    }
}

static enum op_result fail_expired(pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, "leased", "the lease no longer exists");
    return OP_FAILED;
}

static enum op_result create_lease(struct backend_conn *conn, struct backend_lease *backend_lease,
                                   struct deadline deadline, int64_t *ret_remaining_ms,
                                   pawl_error *error) {
    (void)conn;
    (void)deadline;
    struct lease *lease = backend_lease->priv;

    if (!lease && !(backend_lease->priv = lease = calloc(1, sizeof *lease))) {
        error_set(error, PAWL_EINTERNAL, "leased", "out of memory");
        return OP_FAILED;
    }

    if (remaining_ms(lease) <= 0)
        lease->expires_ns = mem_clock() + backend_lease->ttl_ms * NS_PER_MS;
    *ret_remaining_ms = remaining_ms(lease);
    return OP_OK;
}

static enum op_result revoke_lease(struct backend_conn *conn, struct backend_lease *backend_lease,
                                   struct deadline deadline, pawl_error *error) {
    struct lease *lease = backend_lease->priv;
    for (; lease && lease->grants; remove_grant(&lease->grants)) {
        struct lock_grant *grant = &lease->grants->grant;
        enum op_result result;
        mem_backend.release(conn, &grant, 1, deadline, &result, error);
    }
    if (lease) lease->expires_ns = 0;
    return OP_OK;
}

static void free_lease(struct backend_lease *backend_lease) {
    struct lease *lease = backend_lease->priv;
    while (lease && lease->grants)
        remove_grant(&lease->grants);
    free(lease);
    backend_lease->priv = NULL;
}

static enum op_result acquire(struct backend_conn *conn, struct lock_request *request, bool queue,
                              struct deadline deadline, struct lock_grant *ret,
                              struct lock_busy_info *ret_busy, pawl_error *error) {
    struct lease *lease = request->lease ? request->lease->priv : NULL;
    if (!lease || remaining_ms(lease) <= 0) return fail_expired(error);

    struct lock_request limited = *request;
    limited.ttl_ms = remaining_ms(lease);
    enum op_result result =
        mem_backend.acquire(conn, &limited, queue, deadline, ret, ret_busy, error);
    if (result != OP_OK || *find_by_owner(lease, request)) return result;

    struct attached_grant *attached = calloc(1, sizeof *attached + request->name_len + 1);
    if (!attached) abort();
    memcpy(attached->name, request->name, request->name_len);
    attached->request = *request;
    attached->request.name = attached->name;
    attached->grant = *ret;
    attached->grant.request = &attached->request;
    attached->next = lease->grants;
    lease->grants = attached;
    ret->remaining_ms = -1;
    return OP_OK;
}

static void detach_grant(const struct lock_request *request) {
    struct lease *lease = request->lease ? request->lease->priv : NULL;
    struct attached_grant **link = lease ? find_by_owner(lease, request) : NULL;
    if (link && *link) remove_grant(link);
}

static enum op_result cancel(struct backend_conn *conn, struct lock_request *request,
                             struct deadline deadline, pawl_error *error) {
    detach_grant(request);
    return mem_backend.cancel(conn, request, deadline, error);
}

static enum op_result release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                              struct deadline deadline, enum op_result ret[], pawl_error *error) {
    enum op_result result = mem_backend.release(conn, grants, n, deadline, ret, error);
    for (int i = 0; i < n; i++)
        if (ret[i] == OP_OK) detach_grant(grants[i]->request);
    return result;
}

static enum op_result renew(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                            struct deadline deadline, enum op_result ret[],
                            int64_t ret_remaining_ms[], pawl_error *error) {
    (void)deadline;
    (void)error;

    for (int i = 0; i < n; i++) {
        struct lease *lease = leases[i]->priv;
        ret[i] = lease && remaining_ms(lease) > 0 ? OP_OK : OP_REJECTED;
        if (ret[i] == OP_REJECTED) continue;
        lease->expires_ns = mem_clock() + leases[i]->ttl_ms * NS_PER_MS;
        extend_grants(conn, lease);
        ret_remaining_ms[i] = remaining_ms(lease);
    }
    return OP_OK;
}

const struct backend_ops *lease_backend(void) {
    static struct backend_ops ops;
    ops = mem_backend;
    ops.caps.lease_scope = LEASE_SCOPE_SHARED;
    ops.acquire = acquire;
    ops.cancel = cancel;
    ops.release = release;
    ops.renew = renew;
    ops.create_lease = create_lease;
    ops.revoke_lease = revoke_lease;
    ops.free_lease = free_lease;
    return &ops;
}
