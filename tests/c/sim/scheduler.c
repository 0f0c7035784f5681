#include "tests/c/sim/scheduler.h"
#include "os/clock.h"
#include "tests/c/lib/xorshift.h"
#include <stdlib.h>
#include <ucontext.h>

#if defined(__SANITIZE_ADDRESS__)
#include <sanitizer/common_interface_defs.h>
#endif

#define ACTORS_MAX 128
#define STACK_SIZE (256 * 1024)
#define MAX_STEPS_PER_INSTANT 100000

struct actor {
    ucontext_t context;
    char *stack; /* The stack is reused for the next seed. */
    struct host *host;
    actor_fn *run;
    void *data;
    bool in_library;
    bool ended;
    bool joined;
    int64_t wake_ns;
    ready_fn *ready;
    void *ready_data;
    void *fake_stack; /* For AddressSanitizer. */
};

static struct actor actors[ACTORS_MAX];
static int n_actors;
static struct actor *current;
static ucontext_t main_context;
#if defined(__SANITIZE_ADDRESS__)
static const void *main_bottom;
static size_t main_size;
#endif
static void *main_fake_stack;
static uint64_t random_state;
struct host *sched_host;

/* --- random numbers --- */

uint64_t sched_random(void) {
    return xorshift_next(&random_state);
}

int64_t sched_between(int64_t low, int64_t high) {
    return high <= low ? low : low + (int64_t)((sched_random() >> 11) % (uint64_t)(high - low + 1));
}

bool sched_chance(unsigned per_mille) {
    return sched_between(0, 999) < (int64_t)per_mille;
}

/* --- context switches --- */

static void after_switch(void *fake_stack) {
    (void)fake_stack;
#if defined(__SANITIZE_ADDRESS__)
    if (current)
        __sanitizer_finish_switch_fiber(fake_stack, main_bottom ? NULL : &main_bottom,
                                        main_bottom ? NULL : &main_size);
    else
        __sanitizer_finish_switch_fiber(fake_stack, NULL, NULL);
#endif
}

static void switch_to_actor(struct actor *actor) {
    current = actor;
    sched_host = actor->host;
#if defined(__SANITIZE_ADDRESS__)
    __sanitizer_start_switch_fiber(&main_fake_stack, actor->stack, STACK_SIZE);
#endif
    swapcontext(&main_context, &actor->context);
    after_switch(main_fake_stack);
}

static void switch_to_main(void) {
    struct actor *self = current;
    current = NULL;
#if defined(__SANITIZE_ADDRESS__)
    __sanitizer_start_switch_fiber(self->ended ? NULL : &self->fake_stack, main_bottom, main_size);
#endif
    swapcontext(&self->context, &main_context);
    after_switch(self->fake_stack);
}

static void actor_main(void) {
    after_switch(NULL);
    current->run(current->data);
    current->ended = true;
    switch_to_main();
}

void sched_start(uint64_t seed) {
    n_actors = 0;
    random_state = (seed + 1) * UINT64_C(0x9E3779B97F4A7C15);
    for (int i = 0; i < 8; i++)
        sched_random();
}

static void init_context(struct actor *actor) {
    getcontext(&actor->context);
    actor->context.uc_stack.ss_sp = actor->stack;
    actor->context.uc_stack.ss_size = STACK_SIZE;
    makecontext(&actor->context, actor_main, 0);
}

int sched_spawn(struct host *host, actor_fn *run, void *data, bool in_library) {
    struct actor *actor = actors;
    while (actor < actors + n_actors && !actor->joined)
        actor++;
    if (actor == actors + ACTORS_MAX) abort();
    if (actor == actors + n_actors) n_actors++;

    char *stack = actor->stack ? actor->stack : malloc(STACK_SIZE);
    if (!stack) abort();
    *actor = (struct actor){
        .stack = stack, .host = host, .run = run, .data = data, .in_library = in_library};
    init_context(actor);
    return (int)(actor - actors);
}

static bool has_ended(void *actor) {
    return ((struct actor *)actor)->ended;
}

void sched_join(int actor) {
    if (actors[actor].joined) abort();
    if (!actors[actor].ended) sched_wait(INT64_MAX, has_ended, &actors[actor]);
    actors[actor].joined = true;
}

bool sched_in_actor(void) {
    return current != NULL;
}

void sched_wait(int64_t at_ns, ready_fn *ready, void *data) {
    current->wake_ns = at_ns;
    current->ready = ready;
    current->ready_data = data;
    switch_to_main();
}

/* Returns when the actor can run next, or INT64_MAX if it must wait for another actor. */
static int64_t runnable_at_ns(const struct actor *actor, int64_t now) {
    int64_t at = actor->wake_ns;
    if (at > now && actor->ready && actor->ready(actor->ready_data)) at = now;
    if (actor->in_library) at = max_i64(at, actor->host->hung_until_ns);
    return max_i64(at, actor->host->paused_until_ns);
}

bool sched_run(int64_t end_ns, ready_fn *before, ready_fn *after, void *data) {
    int steps_this_instant = 0;

    for (;;) {
        struct actor *runnable[ACTORS_MAX];
        int n = 0;
        int alive = 0;
        int64_t now = virtual_true_ns();
        int64_t next = INT64_MAX;
        for (int i = 0; i < n_actors; i++) {
            if (actors[i].ended) continue;
            alive++;
            int64_t at = runnable_at_ns(&actors[i], now);
            if (at <= now)
                runnable[n++] = &actors[i];
            else if (at < next)
                next = at;
        }
        if (alive == 0) return true;
        if (n > 0) {
            switch_to_actor(runnable[sched_between(0, n - 1)]);
            if (!after(data) || ++steps_this_instant > MAX_STEPS_PER_INSTANT) return false;
            continue;
        }
        if (next == INT64_MAX || next > end_ns) return false;
        virtual_set_ns(next);
        steps_this_instant = 0;
        if (!before(data)) return false;
    }
}
