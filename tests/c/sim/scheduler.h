/* Runs the threads of several hosts as coroutines (actors) in virtual time. One seed determines
 * every choice.
 *
 * The core runs unchanged. The linker redirects its threads, clocks, descriptors and random numbers
 * to system.c. */
#ifndef PAWL_TESTS_SIM_SCHEDULER_H
#define PAWL_TESTS_SIM_SCHEDULER_H
#include "tests/c/lib/virtual_clock.h"
#include <stdbool.h>
#include <stdint.h>

/* A machine with its own clock. None of its actors run while it is paused. */
struct host {
    struct virtual_clock clock;
    int64_t paused_until_ns; /* In true time. */
    int64_t hung_until_ns;   /* Pauses only the threads that the library has started. */
};

typedef void *actor_fn(void *data);
typedef bool ready_fn(void *data);

void sched_start(uint64_t seed); /* Removes all actors of the previous run. */

/* Returns an ID for sched_join. Joining an actor frees its slot. */
int sched_spawn(struct host *, actor_fn *, void *data, bool in_library);
void sched_join(int actor);
bool sched_in_actor(void);

/* The host whose clock the library reads. Set it before calling the library outside an actor. */
extern struct host *sched_host;

/* Returns true when all actors have finished. Returns false on a deadlock, on a livelock, or at the
 * true time end_ns. Calls `before` each time the clock advances and `after` each time an actor has
 * run. Either callback can stop the run by returning false. */
bool sched_run(int64_t end_ns, ready_fn *before, ready_fn *after, void *data);

/* Blocks the current actor until the true time at_ns, or until the optional `ready` returns true.
 */
void sched_wait(int64_t at_ns, ready_fn *ready, void *data);

/* Random numbers derived from the seed. */
uint64_t sched_random(void);
int64_t sched_between(int64_t low, int64_t high);
bool sched_chance(unsigned per_mille);
#endif
