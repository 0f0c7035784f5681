#include "tests/lib/lease_backend.h"
#include "backends/mem/mem.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

extern const struct backend_ops mem_backend;

struct item { /* a grant that hangs on the lease */
    struct item *next;
    struct lock_request request;
    struct lock_grant grant;
    char name[];
};

struct lease { /* lease->priv: what the service knows of it */
    int64_t ends_ns;
    struct item *items;
};

static const struct deadline whenever = {INT64_MAX, -1};

static void cut(struct item **at) {
    struct item *gone = *at;
    *at = gone->next;
    free(gone);
}

static struct item **by_owner(struct lease *lease, const struct lock_request *request) {
    struct item **at = &lease->items;
    while (*at && memcmp((*at)->request.owner, request->owner, sizeof request->owner) != 0)
        at = &(*at)->next;
    return at;
}

static int64_t remaining_ms(const struct lease *lease) {
    return (lease->ends_ns - mem_clock()) / NS_PER_MS;
}

/* All that hangs on it ends when it does. */
static void spread(struct backend_conn *conn, struct lease *lease) {
    for (struct item **at = &lease->items; *at;) {
        struct backend_lease own = {.ttl_ms = remaining_ms(lease), .grant = &(*at)->grant},
                             *one = &own;
        enum op_result result = OP_REJECTED;
        int64_t left;
        mem_backend.renew(conn, &one, 1, whenever, &result, &left, NULL);
        if (result == OP_OK)
            at = &(*at)->next;
        else
            cut(at);
    }
}

static enum op_result no_lease(pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, "leased", "the lease is not there any more");
    return OP_FAILED;
}

static enum op_result create_lease(struct backend_conn *conn, struct backend_lease *backend_lease,
                                   struct deadline deadline, int64_t *ret_remaining_ms,
                                   pawl_error *error) {
    (void)conn, (void)deadline;
    struct lease *lease = backend_lease->priv;
    if (!lease && !(backend_lease->priv = lease = calloc(1, sizeof *lease))) {
        error_set(error, PAWL_EINTERNAL, "leased", "out of memory");
        return OP_FAILED;
    }
    if (remaining_ms(lease) <= 0) lease->ends_ns = mem_clock() + backend_lease->ttl_ms * NS_PER_MS;
    *ret_remaining_ms = remaining_ms(lease);
    return OP_OK;
}

static enum op_result revoke_lease(struct backend_conn *conn, struct backend_lease *backend_lease,
                                   struct deadline deadline, pawl_error *error) {
    struct lease *lease = backend_lease->priv;
    for (; lease && lease->items; cut(&lease->items)) {
        struct lock_grant *one = &lease->items->grant;
        enum op_result result;
        mem_backend.release(conn, &one, 1, deadline, &result, error);
    }
    if (lease) lease->ends_ns = 0;
    return OP_OK;
}

static void free_lease(struct backend_lease *backend_lease) {
    struct lease *lease = backend_lease->priv;
    while (lease && lease->items)
        cut(&lease->items);
    free(lease);
    backend_lease->priv = NULL;
}

static enum op_result take(struct backend_conn *conn, struct lock_request *request, bool queue,
                           struct deadline deadline, struct lock_grant *ret,
                           struct lock_busy_info *ret_busy, pawl_error *error) {
    struct lease *lease = request->lease ? request->lease->priv : NULL;
    if (!lease || remaining_ms(lease) <= 0) return no_lease(error);
    struct lock_request own = *request;
    own.ttl_ms = remaining_ms(lease);
    enum op_result result = mem_backend.acquire(conn, &own, queue, deadline, ret, ret_busy, error);
    if (result != OP_OK || *by_owner(lease, request)) return result;
    struct item *item = calloc(1, sizeof *item + request->name_len + 1);
    if (!item) abort();
    memcpy(item->name, request->name, request->name_len);
    item->request = *request;
    item->request.name = item->name;
    item->grant = *ret;
    item->grant.request = &item->request;
    item->next = lease->items;
    lease->items = item;
    ret->remaining_ms = -1;
    return OP_OK;
}

static void unhang(const struct lock_request *request) {
    struct lease *lease = request->lease ? request->lease->priv : NULL;
    struct item **at = lease ? by_owner(lease, request) : NULL;
    if (at && *at) cut(at);
}

static enum op_result forget(struct backend_conn *conn, struct lock_request *request,
                             struct deadline deadline, pawl_error *error) {
    unhang(request);
    return mem_backend.cancel(conn, request, deadline, error);
}

static enum op_result release(struct backend_conn *conn, struct lock_grant *const grants[], int n,
                              struct deadline deadline, enum op_result ret[], pawl_error *error) {
    enum op_result result = mem_backend.release(conn, grants, n, deadline, ret, error);
    for (int i = 0; i < n; i++)
        if (ret[i] == OP_OK) unhang(grants[i]->request);
    return result;
}

static enum op_result renew(struct backend_conn *conn, struct backend_lease *const leases[], int n,
                            struct deadline deadline, enum op_result ret[],
                            int64_t ret_remaining_ms[], pawl_error *error) {
    (void)deadline, (void)error;
    for (int i = 0; i < n; i++) {
        struct lease *lease = leases[i]->priv;
        ret[i] = lease && remaining_ms(lease) > 0 ? OP_OK : OP_REJECTED;
        if (ret[i] == OP_REJECTED) continue;
        lease->ends_ns = mem_clock() + leases[i]->ttl_ms * NS_PER_MS;
        spread(conn, lease);
        ret_remaining_ms[i] = remaining_ms(lease);
    }
    return OP_OK;
}

const struct backend_ops *lease_backend(void) {
    static struct backend_ops leased_table;
    leased_table = mem_backend;
    leased_table.caps.lease_scope = LEASE_SCOPE_SHARED;
    leased_table.acquire = take;
    leased_table.cancel = forget;
    leased_table.release = release;
    leased_table.renew = renew;
    leased_table.create_lease = create_lease;
    leased_table.revoke_lease = revoke_lease;
    leased_table.free_lease = free_lease;
    return &leased_table;
}
