/* Runs a blocking connect in a short-lived thread, so that the worker never blocks and a caller can
 * always stop waiting. The thread does not use the client's mutex. */
#ifndef PAWL_CORE_CONNECTOR_H
#define PAWL_CORE_CONNECTOR_H
#include "backend.h"
#include "core/scheduler.h"

struct connector;
typedef enum op_result connector_fn(struct connector *, struct deadline, pawl_error *);

struct connector {
    connector_fn *connect;
    struct deadline deadline;
    struct scheduler *scheduler;
    pthread_t thread;
    bool has_thread;
    atomic_bool finished; /* the worker is woken, and must call connector_join */
    enum op_result result;
    pawl_error error;
};

/* If the thread cannot start, the connector finishes with PAWL_EINTERNAL. */
void connector_start(struct connector *connector, struct scheduler *scheduler,
                     connector_fn *connect, int64_t deadline_ns);
void connector_cancel(struct connector *connector);

/* Waits for the connector's thread to end, and returns whether it has connected. The caller must
 * hold the scheduler's mutex, which this function unlocks while it waits. */
bool connector_join(struct connector *connector);
void connector_close_after_fork(struct connector *connector);
#endif
