/* The handoff and relay benchmarks, in which several processes compete for one lock. In handoff, a
 * process requests the lock again immediately. In relay, it first pauses for about as long as the
 * others need the lock. The slots benchmark is handoff with a semaphore, and
 * each process can have several callers.
 *
 * The gap is the time from one process's release call until another process's acquire returns. If
 * no process was waiting, the gap starts at the first request. */
#include "base/error.h"
#include "bench/c/bench.h"
#include "os/clock.h"
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { MAX_TURNS = 1 << 17 };

struct turn {
    int64_t requested;
    int64_t begin;
    int64_t end;
    int64_t token;
    int slot; /* 0 for a plain lock */
};

struct worker { /* one caller, in memory shared with the parent */
    pawl_error error;
    size_t n;
    struct turn turns[MAX_TURNS];
};

struct contention {
    struct bench_plan *plan;
    const char *url;
    const struct driver *driver;
    struct worker *workers;
    int n_workers;
    pid_t *pids;
    int ready[2]; /* pipe on which each worker reports that it has connected */
    int go[2];    /* pipe that carries the start and stop times to the workers */
    int64_t start;
    int64_t stop;
    double server_cpu_before_us; /* after the workers have connected */
};

static void sleep_until(int64_t at_ns) {
    struct timespec deadline = {.tv_sec = at_ns / NS_PER_S, .tv_nsec = at_ns % NS_PER_S};
    while (clock_nanosleep(CLOCK_BOOTTIME, TIMER_ABSTIME, &deadline, NULL) == EINTR)
        continue;
}

static int run_turns(struct contention *run, struct worker *worker, void *client, uint64_t random) {
    const struct driver *driver = run->driver;
    int64_t hold = run->plan->hold_ns;
    int64_t pause_ns = run->plan->scenario == RELAY ? hold * run->plan->clients : 0;

    while (worker->n < MAX_TURNS) {
        struct turn *turn = &worker->turns[worker->n];
        turn->requested = clock_now_ns();
        if (worker->n > 0 && turn->requested >= run->stop) return PAWL_OK;
        int code = driver->acquire(client, &worker->error);
        if (code) return code;
        turn->begin = clock_now_ns();
        turn->token = driver->token ? driver->token(client) : 0;
        turn->slot = run->plan->slots ? driver_slot(client) : 0;
        if (hold && turn->begin < run->stop) sleep_until(turn->begin + hold);
        turn->end = clock_now_ns();
        code = driver->release(client, &worker->error);
        if (code) return code;
        worker->n++;
        random = random * UINT64_C(6364136223846793005) + 1442695040888963407;
        if (pause_ns)
            sleep_until(clock_now_ns() + pause_ns / 2 +
                        (int64_t)((random >> 33) % (uint64_t)pause_ns));
    }
    return PAWL_OK;
}

struct slot_caller {
    struct contention *run;
    struct worker *worker;
    void *client;
    pthread_t thread;
};

static void *run_slot_caller(void *data) {
    struct slot_caller *caller = data;
    run_turns(caller->run, caller->worker, caller->client, 0);
    return NULL;
}

/* Caller k of a process has the worker that is k times the number of processes after `first`. */
static void run_slot_callers(struct contention *run, struct worker *first, void *client) {
    const struct bench_plan *plan = run->plan;
    struct slot_caller *callers = calloc((size_t)plan->callers, sizeof *callers);
    if (!callers) abort();

    for (int k = 0; k < plan->callers; k++) {
        callers[k] = (struct slot_caller){.run = run,
                                          .worker = first + k * plan->clients,
                                          .client = driver_add_slot_caller(client, plan->slots)};
        if (pthread_create(&callers[k].thread, NULL, run_slot_caller, &callers[k])) abort();
    }

    for (int k = 0; k < plan->callers; k++) {
        pthread_join(callers[k].thread, NULL);
        free(callers[k].client);
    }
    free(callers);
}

static void worker_main(struct contention *run, int index, uint64_t random) {
    struct worker *worker = &run->workers[index];
    void *client;
    int64_t times[2];

    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_TIMERSLACK, 1000UL); /* 1 us, to keep short holds accurate */
    close(run->ready[0]);
    close(run->go[1]);
    if (run->driver->open(run->url, run->plan->key, true, &client, &worker->error)) return;
    if (write(run->ready[1], "", 1) != 1 || read(run->go[0], times, sizeof times) != sizeof times)
        return;

    run->start = times[0];
    run->stop = times[1];
    sleep_until(run->start);
    if (run->plan->slots)
        run_slot_callers(run, worker, client);
    else
        run_turns(run, worker, client, random);
    run->driver->close(client, false);
}

/* Waits for all workers to connect and sends them the start and stop times. Returns 0 on
 * success. */
static int start_workers(struct contention *run) {
    struct pollfd ready_fd = {.fd = run->ready[0], .events = POLLIN};
    int64_t deadline = clock_now_ns() + 30 * NS_PER_S;
    char byte;

    for (int ready = 0; ready < run->plan->clients; ready++)
        if (poll(&ready_fd, 1, clock_poll_ms(clock_now_ns(), deadline)) <= 0 ||
            read(run->ready[0], &byte, 1) != 1)
            return -1;

    run->server_cpu_before_us = service_cpu_us(run->plan->service);
    int64_t times[2] = {clock_now_ns() + 20 * NS_PER_MS, 0};
    run->start = times[0];
    run->stop = times[1] = times[0] + run->plan->duration_ns;
    for (int i = 0; i < run->plan->clients; i++)
        if (write(run->go[1], times, sizeof times) != sizeof times) return -1;
    return 0;
}

/* Reaps the workers, killing any that run past the deadline. Returns the number that failed. */
static int reap_workers(struct contention *run, int64_t deadline) {
    int stuck = 0;
    for (int i = 0; i < run->plan->clients; i++) {
        int status;
        pid_t ended = run->pids[i] < 0 ? -1 : 0;
        while (ended == 0 && (ended = waitpid(run->pids[i], &status, WNOHANG)) == 0) {
            if (clock_now_ns() >= deadline) {
                kill(run->pids[i], SIGKILL);
                ended = waitpid(run->pids[i], &status, 0);
            } else {
                poll(NULL, 0, 2);
            }
        }
        stuck += ended < 0 || !WIFEXITED(status) || WEXITSTATUS(status) != 0;
    }
    return stuck;
}

static int run_workers(struct contention *run, pawl_error *error) {
    int n = run->plan->clients;
    if (pipe(run->ready) || pipe(run->go))
        return error_errno(error, PAWL_EINTERNAL, NULL, "cannot create a pipe");

    for (int i = 0; i < n; i++) {
        uint64_t random = plan_random(run->plan);
        run->pids[i] = fork();
        if (run->pids[i] == 0) {
            worker_main(run, i, random);
            _exit(run->workers[i].error.code != 0);
        }
    }

    close(run->ready[1]);
    close(run->go[0]);
    int code = start_workers(run);
    if (code) {
        close(run->go[1]);
        run->go[1] = -1;
    }

    int stuck = reap_workers(run, code ? clock_now_ns() : run->stop + 20 * NS_PER_S);
    close(run->ready[0]);
    if (run->go[1] >= 0) close(run->go[1]);

    for (int i = 0; i < run->n_workers; i++)
        if (run->workers[i].error.code) {
            error_copy(error, &run->workers[i].error);
            return error->code;
        }
    if (code || stuck)
        return error_set(error, PAWL_EINTERNAL, NULL, "%d of %d workers did not finish", stuck, n);
    return PAWL_OK;
}

struct worker_turn {
    struct turn turn;
    int worker;
};

static int by_begin(const void *x, const void *y) {
    const struct worker_turn *a = x;
    const struct worker_turn *b = y;
    return (a->turn.begin > b->turn.begin) - (a->turn.begin < b->turn.begin);
}

static struct worker_turn *merge_turns(const struct contention *run, size_t *ret_n) {
    size_t n = 0;
    for (int i = 0; i < run->n_workers; i++)
        n += run->workers[i].n;
    struct worker_turn *turns = calloc(n ? n : 1, sizeof *turns);
    if (!turns) abort();

    *ret_n = 0;
    for (int i = 0; i < run->n_workers; i++)
        for (size_t k = 0; k < run->workers[i].n; k++)
            turns[(*ret_n)++] = (struct worker_turn){.turn = run->workers[i].turns[k], .worker = i};
    qsort(turns, n, sizeof *turns, by_begin);
    return turns;
}

/* An unfair lock or a busy machine can delay the first handoff beyond the planned duration. Every
 * worker takes at least one turn, so there is always a handoff to measure. */
static void extend_to_first_handoff(struct contention *run, const struct worker_turn *turns,
                                    size_t n) {
    size_t i = 1;
    while (i < n && turns[i].worker == turns[0].worker)
        i++;
    if (i < n) run->stop = max_i64(run->stop, turns[i].turn.begin + 1);
}

static void measure_gaps(const struct contention *run, const struct worker_turn *turns, size_t n,
                         struct trial *ret) {
    struct samples gaps = {0};
    struct samples waits = {0};

    /* first[i] is the earliest request time of turn i and all later turns. */
    int64_t *first = calloc(n + 1, sizeof *first);
    if (!first) abort();

    first[n] = INT64_MAX;
    for (size_t i = n; i-- > 0;)
        first[i] = turns[i].turn.requested < first[i + 1] ? turns[i].turn.requested : first[i + 1];
    for (size_t i = 0; i < n && turns[i].turn.begin < run->stop; i++) {
        ret->n++;
        samples_add(&waits, turns[i].turn.begin - turns[i].turn.requested);
        if (i == 0 || turns[i].worker == turns[i - 1].worker) continue;
        int64_t free_from = turns[i - 1].turn.end > first[i] ? turns[i - 1].turn.end : first[i];
        samples_add(&gaps, turns[i].turn.begin - free_from);
    }

    ret->values[OPS_S] = (double)ret->n * 1e9 / (double)(run->stop - run->start);
    ret->values[HANDOFFS_S] = (double)gaps.n * 1e9 / (double)(run->stop - run->start);
    trial_set_latency(ret, &gaps);
    ret->values[WAIT_P99_US] = samples_us(&waits, .99);
    samples_free(&gaps);
    samples_free(&waits);
    free(first);
}

/* The gaps between turns mean nothing here, so the latency is the wait. */
static void measure_slots(const struct contention *run, const struct worker_turn *turns, size_t n,
                          struct trial *ret) {
    struct samples waits = {0};
    int64_t busy_ns = 0;
    int64_t longest_ns = 0;

    /* A starved caller gets its slot only after the end. */
    for (size_t i = 0; i < n; i++)
        longest_ns = max_i64(longest_ns, turns[i].turn.begin - turns[i].turn.requested);
    ret->values[WAIT_MAX_US] = (double)longest_ns / 1e3;

    for (size_t i = 0; i < n && turns[i].turn.begin < run->stop; i++) {
        const struct turn *turn = &turns[i].turn;
        samples_add(&waits, turn->begin - turn->requested);
        busy_ns += min_i64(turn->end, run->stop) - turn->begin;
    }

    ret->n = waits.n;
    ret->values[OPS_S] = (double)ret->n * 1e9 / (double)(run->stop - run->start);
    ret->values[BUSY_PERCENT] =
        100.0 * (double)busy_ns / run->plan->slots / (double)(run->stop - run->start);
    ret->values[WAIT_P99_US] = samples_us(&waits, .99);
    trial_set_latency(ret, &waits);
    samples_free(&waits);
}

static void count_grants(const struct contention *run, struct trial *ret) {
    int64_t most = 0;
    int64_t least = INT64_MAX;

    for (int i = 0; i < run->n_workers; i++) {
        most = max_i64(most, (int64_t)run->workers[i].n);
        least = min_i64(least, (int64_t)run->workers[i].n);
    }
    ret->values[GRANTS_MAX] = (double)most;
    ret->values[GRANTS_MIN] = (double)least;
}

/* A benchmark of a broken lock is worthless. The holders of each slot must follow each other, with
 * rising tokens if there are any. */
static void check_turns(struct bench_row *row, const struct worker_turn *turns, size_t n) {
    const struct turn *latest[PAWL_MAX_SLOTS + 1] = {0};

    for (size_t i = 0; i < n; i++) {
        const struct turn *turn = &turns[i].turn;
        if (turn->slot > row->plan.slots) abort();

        const struct turn *previous = latest[turn->slot];
        latest[turn->slot] = turn;
        if (!previous) continue;

        bool overlaps = previous->end > turn->begin;
        if (!overlaps && (!turn->token || turn->token > previous->token)) continue;

        row->faults++;
        snprintf(row->example, sizeof row->example,
                 "the hold with token %" PRId64 " %s the one with token %" PRId64, turn->token,
                 overlaps ? "overlapped" : "followed", previous->token);
    }
}

static int measure(struct bench_row *row, const struct driver *driver, struct trial *ret) {
    struct bench_plan *plan = &row->plan;
    const char *url = plan->service->url;
    struct contention run = {.plan = plan, .url = url, .driver = driver};
    run.n_workers = plan->clients * (plan->slots ? plan->callers : 1);
    size_t size = sizeof(struct worker) * (size_t)run.n_workers;
    size_t n;

    run.workers =
        mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    run.pids = calloc((size_t)plan->clients, sizeof *run.pids);
    if (run.workers == MAP_FAILED || !run.pids) abort();

    for (int i = 0; i < run.n_workers; i++)
        run.workers[i].error.size = sizeof(pawl_error);

    double requests_before = plan_count_requests(plan);
    int code = run_workers(&run, &row->error);
    if (code == PAWL_OK) {
        struct worker_turn *turns = merge_turns(&run, &n);
        double server_us = service_cpu_us(plan->service) - run.server_cpu_before_us;
        ret->values[SERVER_CPU_US] = server_us / (double)n;
        ret->values[REQUESTS] = (plan_count_requests(plan) - requests_before) / (double)n;
        extend_to_first_handoff(&run, turns, n);
        (plan->slots ? measure_slots : measure_gaps)(&run, turns, n, ret);
        count_grants(&run, ret);
        check_turns(row, turns, n);
        free(turns);
    }

    void *client;
    if (driver == driver_baseline(url) &&
        driver->open(url, plan->key, true, &client, NULL) == PAWL_OK)
        driver->close(client, true);
    munmap(run.workers, size);
    free(run.pids);
    return code;
}

int bench_contended(struct bench_row *row, int index) {
    struct bench_plan *plan = &row->plan;
    if (plan->scenario == SLOTS) return measure(row, &driver_pawl, &row->pawl[index]);

    int first = plan_random(plan) % 2;
    int code = PAWL_OK;

    for (int i = 0; i < 2 && code == PAWL_OK; i++)
        if (i == first)
            code = measure(row, &driver_pawl, &row->pawl[index]);
        else if (plan->raw)
            code = measure(row, driver_baseline(plan->service->url), &row->baseline[index]);

    double *pawl = row->pawl[index].values;
    const double *baseline = row->baseline[index].values;
    pawl[RATIO] =
        plan->scenario == RELAY ? pawl[OPS_S] / baseline[OPS_S] : baseline[P50_US] / pawl[P50_US];
    return code;
}
