#include "tests/c/system/redis/contenders.h"
#include "lab/harness/server.h"
#include "os/clock.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

static struct contenders *map_shared(int fd) {
    void *page = mmap(NULL, sizeof(struct contenders), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (page == MAP_FAILED) abort();
    return page;
}

struct contenders *contenders_new(void) {
    int fd = memfd_create("contenders", 0);
    if (fd < 0 || ftruncate(fd, sizeof(struct contenders))) abort();
    struct contenders *group = map_shared(fd);
    group->fd = fd;
    return group;
}

struct worker {
    struct contenders *group;
    struct contender *member;
    const struct contender_options *options;
    pawl_client *client;
};

static void acquire_and_release(struct worker *worker) {
    const struct contender_options *options = worker->options;
    struct contenders *group = worker->group;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock;
    worker->member->code = pawl_acquire(worker->client, options->name, NULL, &lock, &error);
    if (worker->member->code) {
        fprintf(stderr, "# waiter: %d %s\n", worker->member->code, error.message);
        return;
    }

    if (atomic_fetch_add(&group->holders, 1) > 0) atomic_fetch_add(&group->overlaps, 1);
    worker->member->token = pawl_token(lock);
    worker->member->order = group->grants + 1;
    worker->member->granted_ns = clock_now_ns();
    atomic_fetch_add(&group->grants, 1); /* The test may read the fields above from here on. */

    if (options->hold_ms) poll(NULL, 0, (int)options->hold_ms);
    atomic_fetch_sub(&group->holders, 1);
    worker->member->code = pawl_release(lock, 10000, &error);
    if (worker->member->code)
        fprintf(stderr, "# release: %d %s\n", worker->member->code, error.message);
    atomic_fetch_add(&worker->member->releases, 1);
}

static void *run_worker(void *data) {
    struct worker *worker = data;
    for (int i = 0; i < (worker->options->turns ? worker->options->turns : 1); i++)
        acquire_and_release(worker);
    return NULL;
}

static int run_workers(struct contenders *group, int first, int n,
                       const struct contender_options *options) {
    static struct worker workers[MAX_CONTENDERS];
    static pthread_t threads[MAX_CONTENDERS];
    pawl_options client_options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    pawl_error error = PAWL_ERROR_INIT;
    if (options->ttl_ms) client_options.ttl_ms = options->ttl_ms;
    if (pawl_open(options->url, &client_options, &client, &error)) {
        fprintf(stderr, "# %s\n", error.message);
        return 1;
    }

    for (int i = 0; i < n; i++)
        workers[i] = (struct worker){group, &group->member[first + i], options, client};
    if (n == 1) run_worker(&workers[0]);

    for (int i = 0; i < n && n > 1; i++)
        if (pthread_create(&threads[i], NULL, run_worker, &workers[i])) return 1;

    for (int i = 0; i < n && n > 1; i++)
        pthread_join(threads[i], NULL);
    pawl_close(client);
    return 0;
}

enum {
    ARG_FD = 2,
    ARG_FIRST,
    ARG_THREADS,
    ARG_URL,
    ARG_NAME,
    ARG_TTL,
    ARG_HOLD,
    ARG_TURNS,
    N_ARGS
};

void contenders_main(int argc, char **argv) {
    if (argc != N_ARGS || strcmp(argv[1], "--contender") != 0) return;

    struct contender_options options = {.url = argv[ARG_URL],
                                        .name = argv[ARG_NAME],
                                        .ttl_ms = atoll(argv[ARG_TTL]),
                                        .hold_ms = atoll(argv[ARG_HOLD]),
                                        .turns = atoi(argv[ARG_TURNS])};
    exit(run_workers(map_shared(atoi(argv[ARG_FD])), atoi(argv[ARG_FIRST]), atoi(argv[ARG_THREADS]),
                     &options));
}

/* The test has threads, so a forked child must exec before it uses pawl. */
static void exec_contender(const struct contenders *group, int first, int n,
                           const struct contender_options *options) {
    char text[N_ARGS][24], *argv[N_ARGS + 1] = {NULL};
    long long numbers[N_ARGS] = {
        [ARG_FD] = group->fd,        [ARG_FIRST] = first,           [ARG_THREADS] = n,
        [ARG_TTL] = options->ttl_ms, [ARG_HOLD] = options->hold_ms, [ARG_TURNS] = options->turns};

    for (int i = 0; i < N_ARGS; i++) {
        snprintf(text[i], sizeof text[i], "%lld", numbers[i]);
        argv[i] = text[i];
    }

    argv[0] = (char *)"contenders";
    argv[1] = (char *)"--contender";
    argv[ARG_URL] = (char *)options->url;
    argv[ARG_NAME] = (char *)options->name;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    execv("/proc/self/exe", argv);
    _exit(1);
}

int contenders_add(struct contenders *group, const struct contender_options *options) {
    int first = group->n, n = options->threads ? options->threads : 1;
    if (first + n > MAX_CONTENDERS) abort();
    group->n += n;
    pid_t pid = fork();
    if (pid < 0) abort();
    if (pid == 0) exec_contender(group, first, n, options);
    group->member[first].pid = pid;
    return first;
}

struct grant_goal {
    struct contenders *group;
    int n;
};

static bool goal_reached(void *data) {
    struct grant_goal *goal = data;
    return goal->group->grants >= goal->n;
}

bool contenders_await_grants(struct contenders *group, int n, int timeout_ms) {
    struct grant_goal goal = {group, n};
    return poll_until(goal_reached, &goal, timeout_ms);
}

void contenders_kill(struct contenders *group, int i, int signal) {
    if (!group->member[i].pid) return;

    kill(group->member[i].pid, signal);
    if (signal == SIGSTOP) waitpid(group->member[i].pid, NULL, WUNTRACED);
    if (signal != SIGKILL) return;

    waitpid(group->member[i].pid, NULL, 0);
    group->member[i].pid = 0;
}

void contenders_free(struct contenders *group) {
    for (int i = 0; i < group->n; i++)
        contenders_kill(group, i, SIGKILL);
    close(group->fd);
    munmap(group, sizeof *group);
}
