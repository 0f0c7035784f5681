/* The environment in which one variant of a scenario runs. The fixture owns the servers, proxies
 * and workers, records a trace, and cleans up afterwards.
 *
 * To add a scenario, define a struct scenario and list it in table.c. Its `run` function is called
 * once per variant. The fixture chooses the lock implementation and the guard. */
#ifndef PAWL_LAB_SCENARIOS_FIXTURE_H
#define PAWL_LAB_SCENARIOS_FIXTURE_H
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "lab/harness/skew.h"
#include "lab/harness/worker.h"
#include "lab/naive/naive.h"
#include "lab/scenarios/trace.h"

#define FIXTURE_LOCK "lock" /* the name of the workers' lock */

struct fixture;

struct scenario {
    const char *name;
    const char *title;
    const char *summary;     /* the sequence of events */
    const char *assumption;  /* the common but false assumption */
    const char *explanation; /* why the assumption is false, and what pawl does */
    const char *service;     /* redis, redlock, postgresql, etcd, file */
    const char *needs;       /* required programs, separated by spaces */
    const struct naive *naive;
    const char *naive_description; /* overrides naive->description */
    bool naive_uses_guard;         /* the naive variant also uses a guard, with its own tokens */
    bool naive_breaks;             /* the naive lock is expected to break */
    bool pawl_breaks;              /* pawl without a guard is expected to break */
    bool quick;                    /* included in --quick */
    void (*run)(struct fixture *s);
};

extern const struct scenario *const scenarios[]; /* ends with NULL */
const struct scenario *scenario_find(const char *name);

/* Returns a description of the scenario's naive lock. */
const char *scenario_recipe(const struct scenario *scenario);

/* Runs one variant and returns its trace. Call it in a dedicated process that exits afterwards. */
void fixture_run(const struct scenario *scenario, enum variant variant, struct trace *ret);

/* Returns whether PAWL_LAB_PLANT selects this deliberate bug for the lab's self-tests. "open-guard"
 * disables the guard, "old-token" makes tokens decrease, and "plain" makes torture use the naive
 * lock. */
bool fixture_bug_enabled(const char *bug);

/* --- for scenarios --- */

enum variant fixture_variant(const struct fixture *fixture);
bool fixture_has_pawl(const struct fixture *fixture);

/* Sets the TTL for workers that are created afterwards. The default is 2000 ms. */
void fixture_set_ttl(struct fixture *fixture, int64_t ms);

/* Returns a zeroed server to pass to a server_start_* function. Successive results form an array.
 */
struct server *fixture_server(struct fixture *fixture);

struct proxy *fixture_proxy(struct fixture *fixture, int port);

/* Calls pawl_init on the service, except in the naive variant. */
void fixture_init(struct fixture *fixture, const char *url);

/* Returns the fixture's temporary directory. */
const char *fixture_dir(const struct fixture *fixture);

/* Locates the pawl executable through $PAWL_BIN, this program's directory or PATH. */
const char *fixture_pawl(void);

/* These record the start and end of a fault. `component` labels its lane in the timeline. */
void fixture_fault(struct fixture *fixture, const char *component, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
void fixture_fault_end(struct fixture *fixture, const char *component, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Adds a step to the trace. */
void fixture_log(struct fixture *fixture, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

void fixture_sleep(int64_t ms);

/* Records a violation that the history checker cannot detect, such as a lock that is never
 * freed. */
void fixture_violation(struct fixture *fixture, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* These end the variant immediately, as failed or as skipped. */
_Noreturn void fixture_fail(struct fixture *fixture, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
_Noreturn void fixture_skip(struct fixture *fixture, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* Waits up to `ms` for condition(data). On timeout, the variant fails with `description`. */
void fixture_wait_until(struct fixture *fixture, bool (*condition)(void *), void *data, int ms,
                        const char *description);
struct trace *fixture_trace(struct fixture *fixture);

/* Starts a worker that uses the lock service at `url`. */
struct worker *fixture_worker(struct fixture *fixture, const char *name, const char *url);

/* Makes one attempt and returns whether the worker acquired the lock. */
bool worker_try(struct fixture *fixture, struct worker *worker);

/* Waits up to `wait_ms` and returns whether the worker acquired the lock. */
bool worker_acquire(struct fixture *fixture, struct worker *worker, int64_t wait_ms);

/* Like worker_acquire, but the variant fails if the lock is not acquired. */
void worker_must_acquire(struct fixture *fixture, struct worker *worker, int64_t wait_ms);

/* The two halves of worker_acquire, for scenarios that act while the worker waits. */
void worker_acquire_begin(struct fixture *fixture, struct worker *worker, int64_t wait_ms);
bool worker_acquire_finish(struct fixture *fixture, struct worker *worker);

/* Writes to the resource and returns whether the write was accepted. In the variant with pawl and
 * no guard, the worker first checks its lock and does not write if the lock is lost. */
bool worker_write(struct fixture *fixture, struct worker *worker);

/* Writes without checking the lock, like a process that was delayed after its check. */
bool worker_write_unchecked(struct fixture *fixture, struct worker *worker);

void worker_release(struct fixture *fixture, struct worker *worker);

/* Sends SIGSTOP, to emulate a long garbage collection, a suspended VM or heavy swapping. */
void worker_pause(struct fixture *fixture, struct worker *worker);
void worker_resume(struct fixture *fixture, struct worker *worker);
void worker_kill(struct fixture *fixture, struct worker *worker);
void worker_vanish(struct fixture *fixture, struct worker *worker);
#endif
