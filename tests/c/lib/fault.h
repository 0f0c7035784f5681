/* A simulated network in front of a local backend, which plays the server.
 *
 * The result is a pipelined backend. A request leaves at the next flush, takes effect when it
 * arrives, and completes when the client processes the reply. Faults are either scheduled
 * (fault_inject_once) or random (fault_set_rate). All functions are thread-safe. */
#ifndef PAWL_TESTS_LIB_FAULT_H
#define PAWL_TESTS_LIB_FAULT_H
#include "backend.h"

enum fault_op {
    FAULT_CONNECT,
    FAULT_ACQUIRE,
    FAULT_CANCEL,
    FAULT_RELEASE,
    FAULT_RENEW,
    FAULT_VERIFY,
    FAULT_LEASE,
    FAULT_PING,
    FAULT_NOTIFY,
    FAULT_OPS
};

enum fault_kind {
    FAULT_NONE,
    FAULT_REFUSED, /* Fails with PAWL_EUNREACHABLE and has no effect. */
    /* The connection drops this request and all later ones. For FAULT_NOTIFY, one read drops its
     * notifications. */
    FAULT_REQUEST_LOST,
    FAULT_REPLY_LOST, /* Takes effect. The connection drops this reply and all later ones. */
    FAULT_RESET,      /* Takes effect. The connection then breaks, and loses all messages. */
    FAULT_DRAIN,      /* Succeeds. The connection then accepts no new calls. */
    FAULT_DUPLICATE,  /* Runs twice and returns the second result. */
    FAULT_LATE,       /* Like FAULT_REQUEST_LOST, but takes effect in fault_deliver_late. */
    FAULT_KINDS
};

/* All fields are optional. */
struct fault_options {
    /* Returns the travel time of one request or reply. */
    int64_t (*delay_ns)(enum fault_op, void *data);
    /* Receives a description of everything that happens on the network. */
    void (*trace)(const char *text, void *data);
    void *data;
    /* The clock of a test that moves the messages itself, with fault_run. */
    int64_t (*now_ns)(void);
    /* Tells the server that a connection was reset, or has been silent for the client's TTL. */
    void (*end_session)(struct backend_conn *inner);
    bool unordered; /* Messages can overtake each other, as on separate HTTP/2 streams. */
};

struct fault_stats {
    int max_in_flight;    /* The highest number of calls on one connection. */
    int broken_pipelines; /* Connections that closed with several calls in flight. */
    int retries;          /* Acquires repeated with the same owner after OP_INDETERMINATE. */
    int open_connections;
    const char *misuse; /* The first violation of backend.h by the caller, or NULL. */
};

struct fault;

struct fault *fault_new(uint64_t seed);

/* Call this after closing the client. Closing discards any undelivered late requests. */
void fault_free(struct fault *);
void fault_configure(struct fault *, const struct fault_options *);

/* Returns operations that wrap `inner`, whose requests and grants must have no private state. The
 * next backend that is opened uses this fault. */
const struct backend_ops *fault_backend(struct fault *, const struct backend_ops *inner);

/* Schedules a fault for the next call of `op`. At most 16 faults can be pending. */
void fault_inject_once(struct fault *, enum fault_op op, enum fault_kind kind);

/* Sets the probability of a fault for calls that have none scheduled. */
void fault_set_rate(struct fault *, enum fault_op op, enum fault_kind kind, unsigned per_mille);
void fault_clear_rates(struct fault *);

/* Reset all open connections, or make them drop all messages. New connections work. */
void fault_reset_connections(struct fault *);
void fault_silence_connections(struct fault *);

/* Delivers the messages that are due. Call it again at fault_next_ns, which a flush can change. */
void fault_run(struct fault *);
int64_t fault_next_ns(const struct fault *);

void fault_deliver_late(struct fault *);
int fault_count(struct fault *, enum fault_op op, enum fault_kind kind);
struct fault_stats fault_get_stats(struct fault *);
#endif
