/* The contract suite runs the same tests against every backend.
 *
 * A fixture starts a service and advances its time. A contender is one attempt to acquire a lock
 * through `struct backend_ops`. It has a backend, a connection, a request and possibly a grant. All
 * contenders are freed after each test. */
#ifndef PAWL_TESTS_CONTRACT_CONTRACT_H
#define PAWL_TESTS_CONTRACT_CONTRACT_H
#include "backend.h"
#include "tests/c/lib/timing.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

struct fixture {
    const char *name;
    const char *scheme;
    void (*start)(void);
    void (*stop)(void);
    /* Returns the URL for the current test. Each test gets its own set of locks. */
    const char *(*url)(void);
    void (*advance_ms)(int64_t ms); /* Advances the service's time. */
    /* Optional. Wraps or replaces the backend's operations. */
    const struct backend_ops *(*wrap)(const struct backend_ops *);
    /* Optional. Blocks until `waiting` requests are queued at the service. */
    void (*await_waiters)(int waiting);
    /* A waiter is woken once when its watch starts, if any lock has changed since its request. */
    bool wakes_new_watch;
};

extern const struct fixture fixtures[]; /* The last entry has no name. */

/* Makes the clock of all clients run ten times slower, or lets it catch up again. Use it where a
 * limit inside pawl is not the subject of the test, and a busy machine could exceed that limit. */
void fixture_set_clock_slow(bool slow);

/* A waiter loses its position after 500 ms of its turn on Redis, and after 1 s on PostgreSQL. When
 * a contender queues, the clock of these servers therefore stops, and that of the clients becomes
 * slow. Both catch up during advance_ms and after the test. Other fixtures are not affected. */
void fixture_set_clock_stopped(bool stopped);

#define TTL_MS 60000

struct contender {
    struct contender *next;
    struct suite *suite;
    struct backend *backend;
    struct contender *client; /* The contender that owns the backend and the next three fields. */
    struct url *url;
    struct backend_conn *subscription; /* NULL until a contender of this client queues. */
    struct waker waker;
    struct backend_conn *conn;
    struct lock_request request;
    struct backend_lease lease;
    struct lock_grant grant;
    struct lock_busy_info busy;
    bool held;
    int wakeups;        /* The number of notifications received. */
    int64_t wake_at_ns; /* When a delayed notification is due, or INT64_MAX. */
    char name[520];
    char holder_info[64];
};

struct suite {
    const struct fixture *fixture;
    const struct backend_ops *backend;
    const struct admin_ops *admin; /* Inspects the service, even if backend->admin is NULL. */
    struct contender *contenders;
};

/* Creates a contender with its own backend instance. */
struct contender *contender_new(struct suite *, const char *name);

/* Creates a contender that shares the backend instance of `other`. */
struct contender *contender_new_sibling(struct suite *, struct contender *other, const char *name);

void contender_set_shared(struct contender *);
void contender_set_ttl(struct contender *, int64_t ttl_ms);
void contender_new_owner(struct contender *); /* Starts a new attempt with a new owner ID. */

/* Sends an acquire, and repeats it after a tie, as the core does. */
enum op_result contender_decide(struct suite *, struct contender *, bool queue,
                                struct lock_grant *ret, pawl_error *);

/* The operations below return true for OP_OK and false for OP_REJECTED. Any other result fails the
 * test. With `queue`, contender_acquire first subscribes to notifications. */
bool contender_acquire(struct suite *, struct contender *, bool queue);
bool contender_cancel(struct suite *, struct contender *);
bool contender_release(struct suite *, struct contender *);
bool contender_renew(struct suite *, struct contender *);
bool contender_verify(struct suite *, struct contender *);

void contender_create_lease(struct suite *, struct contender *); /* If the backend needs one. */

/* Joins the queue and retries after each notification or retry delay, for at most 10 s. */
bool contender_await(struct suite *, struct contender *);

/* Returns the number of records for `name`. Copies the last one to `ret_last`, if given. */
int contender_count_records(struct suite *, struct contender *, const char *name,
                            struct lock_record *ret_last);

/* Waits for notifications until at_ns, and counts them in `wakeups`. */
void contender_poll(struct suite *, struct contender *, int64_t at_ns);

/* Disconnects and frees the contender without sending a release. */
void contender_free(struct suite *, struct contender *);

struct deadline test_deadline(void); /* Returns a deadline 10 s from now. */

/* --- What differs between systems: posix.c and windows.c --- */

/* The result includes a constant offset, so use it only in comparisons. */
int count_open_fds(void);

/* Returns whether a program that this process starts would get the descriptor. */
bool system_is_inherited(int fd);

/* Each case of the file fixture has a directory of its own. */
void system_create_directories(void);
void system_remove_directories(void);
const char *system_case_directory(int number);

const struct backend_ops *system_load_module(const char *path);
void system_link_module(const char *module, const char *scheme);

/* Defines a test that Windows cannot compile, and reports as skipped. */
#define NEEDS_POSIX(test)                                                                          \
    static void test(void **state) {                                                               \
        (void)state;                                                                               \
        skip_unless(false, "needs POSIX");                                                         \
    }

/* The backend features that a test can require. */
enum {
    ALWAYS = 0,
    OWNERS = 1,         /* The service stores the owner of each grant. */
    TTL = 2,            /* Grants expire. */
    LEASE_PER_LOCK = 4, /* Each grant is renewed separately. */
    SHARED = 8,
    NOT_SHARED = 16,
    FIFO = 32,
    NOTIFIER = 64,
    DESCRIPTORS = 128,     /* Open file descriptors keep a grant alive. */
    SERVERS = 256,         /* The service is reached over a network. */
    BREAKABLE = 512,       /* The backend supports pawl_break. */
    ADMIN = 1024,          /* The backend can list locks and check its configuration. */
    MANY_LOCKS = 2048,     /* One connection can hold many locks. */
    SIMULATION = 4096,     /* The backend supports pawl_simulate. */
    PIPELINING = 8192,     /* One connection can carry many calls at once. */
    POLLING = 16384,       /* The service has leases, but neither a queue nor notifications. */
    TICKETS = 32768,       /* The backend supports pawl_detach. */
    TOKEN_ADMIN = 65536,   /* The token counter can be read and advanced. */
    PATHS = 131072,        /* A name can be the path of a file. */
    ADVISORY_KEYS = 262144 /* A name is mapped to the key of an advisory lock. */
};

struct contract_case {
    const char *name;
    CMUnitTestFunction function;
    unsigned needs;
};

/* Each file exports a list of tests that ends with {0}. A test's state is the `struct suite`. */
#define CASE(function, needs) {#function, function, needs}
extern int contract_case_number;
int case_setup(void **state);
int case_teardown(void **state);
extern const struct contract_case basic_cases[];
extern const struct contract_case wait_cases[];
extern const struct contract_case limit_cases[];
extern const struct contract_case pipeline_cases[];
extern const struct contract_case call_cases[];
extern const struct contract_case argument_cases[];
extern const struct contract_case async_cases[];
extern const struct contract_case process_cases[];
extern const struct contract_case outage_cases[];
extern const struct contract_case loss_cases[];
extern const struct contract_case handle_cases[];
extern const struct contract_case interrupt_cases[];
extern const struct contract_case load_cases[];
extern const struct contract_case backlog_cases[];
extern const struct contract_case slot_cases[];
extern const struct contract_case set_cases[];
extern const struct contract_case fixed_cases[];
extern const struct contract_case ticket_cases[];
extern const struct contract_case once_cases[];
extern const struct contract_case simulation_cases[];
extern const struct contract_case nesting_cases[];

/* The lists that this program runs. Both backend_suite.c and calls.c define them. */
extern const struct contract_case *const contract_lists[];
void contract_prepare(struct suite *, const char *module);
#endif
