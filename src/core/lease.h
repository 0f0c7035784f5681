/* Leases, their members and their schedule.
 *
 * A lease is the unit of renewal. On Redis each lock has its own. On etcd, a client's locks with
 * the same ttl share one, so that a single request renews any number of them. File locks and
 * PostgreSQL's advisory locks have none.
 *
 * Sharing has a price: a renewal says nothing about a particular key. It succeeds although the key
 * of a holder was deleted, and it keeps a key alive that no lock refers to. Each renewal of a
 * shared lease therefore also lists the keys, and renew.c compares them with the members:
 *
 * - A holder whose key is missing does not get the new deadline, and verifies its lock. It thus
 *   loses the lock within one ttl even if it can neither watch nor read its key.
 * - A key without a member is an orphan, and is deleted.
 *
 * Key names are reused, so deleting an orphan could hit the key of a later member. A lease that may
 * have orphans is therefore retired first. It takes no new members, and is revoked when its last
 * member has left.
 *
 * The keys of a lease belong to one process. A snapshot of a client with an unused shared lease
 * breaks that rule, so pawl.h forbids it. The client cannot detect a restore, and a new lease for
 * each lock would cost a further replicated write. */
#ifndef PAWL_CORE_LEASE_H
#define PAWL_CORE_LEASE_H
#include "base/heap.h"
#include "core/service.h"
#include "core/validity.h"

enum lease_state {
    LEASE_NEW,
    LEASE_ALIVE,
    LEASE_INDETERMINATE, /* this shared lease passed its deadline with no lock held */
    LEASE_ENDED
};

struct lease_member {
    struct lease *lease; /* NULL while detached */
    LIST_LINK(lease_member) link;
};

struct lease {
    struct backend_lease backend;
    struct validity validity;
    int64_t confirmed_ns;   /* the send time of the latest confirmed request */
    struct heap_node timer; /* set while the lease is alive */
    LIST_OF(lease_member) members;
    enum lease_state state;
    int refs;       /* members, requests, and the list of shared leases */
    bool preparing; /* a member is creating or checking this shared lease */
    bool fixed;     /* is no longer renewed automatically */
    bool skipped;   /* its last renewal was skipped */
    bool retired;   /* accepts no new members, so that it eventually ends */
};

/* A new lock looks for a shared lease to join, so those are kept in a list. A lease of one lock
 * needs none of these fields. They are separate because a client can have very many such leases. */
struct shared_lease {
    struct lease lease; /* must be first */
    int64_t left_ns;    /* when a member last left */
    bool sweeping;      /* its orphans are being deleted */
    LIST_LINK(shared_lease) link;
};

struct leases {
    const struct service *service;
    struct heap schedule;
    LIST_OF(shared_lease) shared; /* those that have not ended */
    size_t n;
};

static inline bool lease_is_shared(const struct lease *lease) {
    return !lease->backend.grant;
}

static inline struct shared_lease *lease_as_shared(struct lease *lease) {
    return container_of(lease, struct shared_lease, lease);
}

/* Attaches the member to a new lease for `grant`, or to a shared one. Returns false if memory is
 * exhausted. */
bool lease_attach(struct leases *leases, struct lease_member *member, int64_t ttl_ms,
                  const struct lock_grant *grant);
bool lease_attach_own(struct leases *leases, struct lease_member *member, int64_t ttl_ms,
                      const struct lock_grant *grant);

/* An unused shared lease is kept until its renewal is due, so that the next lock can reuse it. */
void lease_detach(struct leases *leases, struct lease_member *member);
void lease_ref(struct lease *lease);
void lease_unref(struct leases *leases, struct lease *lease);

/* Marks the lease as alive and schedules its renewal. See validity_confirm. */
bool lease_confirm(struct leases *leases, struct lease *lease, int64_t sent_ns,
                   int64_t remaining_ms);
void lease_schedule(struct leases *leases, struct lease *lease, int64_t at_ns);

/* Returns the lease with the earliest timer, or NULL. */
struct lease *lease_next(const struct leases *leases);
bool lease_is_expired(const struct lease *lease, int64_t now_ns);

/* Stops the renewals and enters LEASE_INDETERMINATE. */
void lease_suspend(struct leases *leases, struct lease *lease);

/* Stops the renewals permanently. Frees a lease that has no members and no requests. */
void lease_end(struct leases *leases, struct lease *lease);
void lease_free_all(struct leases *leases);
#endif
