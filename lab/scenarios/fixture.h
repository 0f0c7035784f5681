/* fixture.h: where one variant of a scenario is played, in a process of its own: servers, proxies,
 * workers, and the record of what happens. Whatever a scenario does goes through here, so that it
 * is recorded and ended with the stage.
 *
 * A scenario is one file in scenarios/ with one struct scenario and a line in table.c. Its play is
 * told once and runs three times: the stage gives each worker the plain recipe or pawl, and the
 * resource a guard or none. What cannot go on (a server that does not start, a worker that does not
 * answer in time) ends the stage as failed. */
#ifndef PAWL_LAB_SCENARIOS_FIXTURE_H
#define PAWL_LAB_SCENARIOS_FIXTURE_H
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "lab/harness/skew.h"
#include "lab/harness/worker.h"
#include "lab/naive/naive.h"
#include "lab/scenarios/trace.h"

struct fixture;

struct scenario {
    const char *name, *title;
    const char *happens, *believed, *truth; /* a sentence or two each */
    const char *service;                    /* redis, redlock, postgresql, etcd, file */
    const char *needs;                      /* programs, separated by spaces */
    const struct naive *naive;
    const char *naive_does;         /* where it is not plain->does */
    bool naive_is_checked;          /* the plain resource compares the recipe's own tokens */
    bool naive_breaks, pawl_breaks; /* what theory says; guarded never does */
    bool quick;                     /* in the short set of ./check */
    void (*play)(struct fixture *s);
};
extern const struct scenario *const scenarios[]; /* ends with NULL */
const struct scenario *scenario_find(const char *name);
const char *scenario_recipe(const struct scenario *scenario); /* what its plain variant does */

/* Plays; never returns NULL. In a process that is exited afterwards: its servers are children of
 * the caller. */
void fixture_play(const struct scenario *scenario, enum variant variant, struct trace *ret);
/* For the test of the lab: a guard that checks nothing ("open-guard"), tokens that fall
 * ("old-token"), a torture of the plain lock ("plain"), when PAWL_LAB_PLANT names it. */
bool fixture_planted(const char *what);

/* --- for scenarios --- */

enum variant fixture_variant(const struct fixture *s);
bool fixture_has_pawl(const struct fixture *s);

/* The ttl of every lock taken from now on; 2000 ms if not said. */
void fixture_ttl(struct fixture *s, int64_t ms);
struct server *fixture_server(struct fixture *s); /* zeroed; to be started by server_start_... */
struct proxy *fixture_proxy(struct fixture *s, int port);
/* Where pawl needs it (postgresql, redlock): pawl init. */
void fixture_init(struct fixture *s, const char *url);
const char *fixture_dir(const struct fixture *s); /* a temporary directory */
const char *fixture_pawl(void); /* the command: $PAWL_BIN, beside this program, or in PATH */
/* A name for the picture: "redis 1". Of servers, proxies and the like. */
void fixture_fault(struct fixture *s, const char *what, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
void fixture_fault_over(struct fixture *s, const char *what, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* One line of the steps. */
void fixture_say(struct fixture *s, const char *format, ...) __attribute__((format(printf, 2, 3)));
void fixture_wait(struct fixture *s, int64_t ms); /* lets time pass, as the scenario says it does */
/* A break that neither overlap nor token shows. */
void fixture_broke(struct fixture *s, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
_Noreturn void fixture_fail(struct fixture *s, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
_Noreturn void fixture_skip(struct fixture *s, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
/* Waits until condition(data), else fails with `what`. */
void fixture_until(struct fixture *s, bool (*condition)(void *), void *data, int ms,
                   const char *what);
struct trace *fixture_trace(struct fixture *s);

/* A worker; url is where it finds the lock. */
struct worker *fixture_worker(struct fixture *s, const char *name, const char *url);
bool worker_try(struct fixture *s, struct worker *w);                      /* once; true: has it */
bool worker_acquire(struct fixture *s, struct worker *w, int64_t wait_ms); /* waits; true: has it */
void worker_must_acquire(struct fixture *s, struct worker *w, int64_t wait_ms);
void worker_take_start(struct fixture *s, struct worker *w, int64_t wait_ms);
bool worker_take_end(struct fixture *s, struct worker *w); /* of the take just begun */
/* Asks itself first, if it uses pawl without a guard: careful users do. False: it knew that it had
 * lost the lock, or was refused. */
bool worker_write(struct fixture *s, struct worker *w);
/* Does not ask: it asked before, and was interrupted between question and write. */
bool worker_write_late(struct fixture *s, struct worker *w);
void worker_release(struct fixture *s, struct worker *w);
/* SIGSTOP: a long collection, a paused machine, a swap storm */
void worker_pause(struct fixture *s, struct worker *w);
void worker_resume(struct fixture *s, struct worker *w);
void worker_kill(struct fixture *s, struct worker *w);
void worker_vanish(struct fixture *s, struct worker *w);
#endif
