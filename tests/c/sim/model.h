/* The state of one run. world.c sets it up and injects faults, application.c calls the library, and
 * invariants.c checks the results. All times are true times. */
#ifndef PAWL_TESTS_SIM_MODEL_H
#define PAWL_TESTS_SIM_MODEL_H
#include "os/clock.h"
#include "pawl_binding.h"
#include "tests/c/lib/fault.h"
#include "tests/c/sim/scheduler.h"
#include "tests/c/sim/world.h"

/* A call outlasts its timeout to learn why a connect has failed. */
#define CONNECT_GRACE_MS 350

enum {
    CLIENTS = 3,
    USERS = 3,  /* Application threads per client. */
    ROUNDS = 4, /* Each thread makes this many attempts, or bursts of attempts. */
    BURST_MAX = 16,
    CONTENDED_NAMES = 2, /* Each further name is used by only one attempt. */
    SLOTS = 2,
    ATTEMPTS_MAX = CLIENTS * USERS * ROUNDS * BURST_MAX,
};

enum service_kind { SERVICE_LEASES, SERVICE_SHARED_LEASES, SERVICE_SESSIONS };

/* The milder the faults, the stronger the invariants. */
enum scenario {
    SCENARIO_HEALTHY,
    SCENARIO_SLOW,   /* High latency, and renewals that take up to 40% of the TTL. */
    SCENARIO_DEAD,   /* Now and then, all connections of a client go silent. */
    SCENARIO_RESETS, /* Now and then, a connection breaks in the middle of a pipeline. */
    SCENARIO_CHAOS   /* All faults at random, and paused processes and threads. */
};

struct client {
    struct host host;
    struct fault *fault;
    pawl_client *pawl;
    int number;
    int64_t ttl_ms;
    int64_t latency_ns; /* The usual travel time of a message is at most this. */
    int64_t next_fault_ns;
    bool shutting_down;
    bool closed;
};

struct ticket {
    char text[PAWL_TICKET_SIZE]; /* Empty unless pawl_detach has succeeded. */
    int64_t valid_until_ns;      /* The reservation lasts at least this long. */
    int n_attempts;
    int n_grants;
};

/* One attempt to acquire a lock, as the application sees it. Its number is its label. */
struct app_attempt {
    struct client *client;
    pawl_lock *lock;
    pawl_acquire_options options;
    int number;
    int name;
    bool pending;
    bool holding;
    bool dropped; /* The application has dropped its reference. */
    /* Attempts from this number on began after this one had certainly joined the local queue. */
    int first_successor;
    int lost_fd;
    int64_t token;
    int64_t tokens[CONTENDED_NAMES * SLOTS]; /* For each contended lock that was granted. */
    bool released_later;
    struct ticket *adopted; /* NULL without options.ticket. */
    struct ticket detached;
    int64_t began_ns;
    int64_t due_ns;              /* When the current call must have its result, or INT64_MAX. */
    int64_t grace_ms;            /* How much later than that the result may arrive. */
    int64_t lost_ns;             /* When pawl_check first failed, or 0. */
    int64_t revoked_ns;          /* When the service first denied the grant, or 0. */
    int64_t ended_ns;            /* When the attempt failed or its release began, or 0. */
    int64_t last_valid_until_ns; /* On the client's clock. */
    int64_t fixed_until_ns;      /* The latest deadline of a fixed lease, on the same clock. */
    int events[PAWL_EVENT_CLOSED + 1]; /* The number of events of each type. */
};

extern struct world {
    struct outcome *outcome;
    enum service_kind service;
    enum scenario scenario;
    bool late_requests;
    bool groups;       /* Some attempts request a slot or a set. */
    bool fixed_leases; /* Some attempts request a fixed lease. */
    bool tickets;      /* Some holders detach, and some attempts use their tickets. */
    struct backend_ops server;
    struct backend_conn *conn; /* Direct access to the service, without faults. */
    int64_t start_ns;
    struct client clients[CLIENTS];
    struct app_attempt attempts[ATTEMPTS_MAX];
    int n_attempts;
    struct ticket *last_tickets[CONTENDED_NAMES];
    int64_t last_held_ns[CONTENDED_NAMES];
    int64_t second_slot_held_ns[CONTENDED_NAMES];
} world;

/* world.c */
struct app_attempt *find_attempt(const char *holder_info);
void trace(const struct client *, const char *format, ...) __attribute__((format(printf, 2, 3)));
void report_violation(enum invariant, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* application.c: the main thread of a client. */
void *run_application(void *client);

/* invariants.c */
void check_grant(const struct app_attempt *);
void check_failure(const struct app_attempt *, int code, const char *message);
void check_event(const struct app_attempt *, const pawl_event *);
void check_holders(const struct host *); /* After a thread of the host has run. */
void check_progress(void);               /* After the time has advanced. */
void check_service(void);
void check_idle_client(struct client *);
#endif
