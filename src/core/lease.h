/* Leases and their renewal. On Redis each lock has its own lease. On etcd, a client's locks with
 * the same ttl share one. File and PostgreSQL locks have a lease that never expires. */
#ifndef PAWL_CORE_LEASE_H
#define PAWL_CORE_LEASE_H
#include "backend.h"
#include "base/heap.h"
#include "base/list.h"
#include "core/validity.h"

enum lease_state {
    LEASE_NEW,
    LEASE_CREATING, /* a thread is creating or checking this shared lease */
    LEASE_ALIVE,
    LEASE_INDETERMINATE, /* this shared lease passed its deadline with no lock held */
    LEASE_ENDED          /* lost or revoked */
};

struct lease {
    struct validity validity;
    struct backend_lease backend;
    enum lease_state state;
    int refs;               /* reference count of a shared lease */
    bool closed;            /* accepts no new locks, so that it eventually ends */
    struct heap_node timer; /* in client->leases while alive */
    pawl_client *client;
    pawl_lock *sole_lock;  /* NULL for a shared lease */
    LIST_LINK(lease) link; /* in client->shared_leases */
};

/* Attaches the lock to its own lease or to a shared one. Returns false if memory is exhausted. */
bool lease_attach_locked(pawl_lock *lock);
void lease_detach_locked(pawl_lock *lock);

/* Makes sure that a shared lease exists on the server before an acquire. PAWL_EBUSY means that the
 * lock must retry when it is woken. PAWL_EUNREACHABLE means that the request failed, as described
 * by *ret_result and *error. */
int lease_ensure_created(pawl_lock *lock, struct backend_conn *conn, struct deadline deadline,
                         enum op_result *ret_result, pawl_error *error);

/* Ends a lease that the service has deleted. All locks held on it are lost. */
void lease_mark_revoked(pawl_lock *lock);

/* Schedules the renewal of a new grant, or marks the lock lost if its shared lease has expired. */
void lease_on_grant_locked(pawl_lock *lock);

/* Marks the lease as alive and schedules its next renewal. */
void lease_schedule_locked(struct lease *lease);

/* Renews due leases in batches and ends expired ones. Unlocks the mutex during requests. */
void lease_renew_due_locked(pawl_client *client);

/* Frees all shared leases. Also revokes them on the server until the deadline passes. */
void lease_close(pawl_client *client, int64_t deadline_ns, bool forked);
#endif
