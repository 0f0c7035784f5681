/* pawl's worker for the external benchmark that compares lock tools (see docs/benchmarks.md).
 *
 * The worker connects, warms up and prints "ready". It then reads "go START STOP" (CLOCK_MONOTONIC
 * nanoseconds), runs until STOP and prints its results as JSON.
 *
 * Settings come from the environment. FLP_MODE is cycle, handoff or many. FLP_VARIANT selects the
 * backend, whose address is in FLP_DIR, FLP_REDIS, FLP_PG, FLP_ETCD or FLP_URL. FLP_KEY,
 * FLP_TTL_MS, FLP_HOLD_US, FLP_REST_US, FLP_ID0, FLP_EVENTS and FLP_N configure the workload. */
#include "lab/harness/command.h"
#include "lab/harness/measure.h"
#include "pawl.h"
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

static const char *env(const char *name, const char *fallback) {
    const char *value = getenv(name);
    return value && *value ? value : fallback;
}

static int64_t env_number(const char *name, const char *fallback) {
    return strtoll(env(name, fallback), NULL, 10);
}

static void die(const char *format, ...) __attribute__((format(printf, 1, 2), noreturn));
static void die(const char *format, ...) {
    va_list args;
    va_start(args, format);
    fputs("peer_worker: ", stderr);
    vfprintf(stderr, format, args);
    fputc('\n', stderr);
    va_end(args);
    exit(3);
}

/* The benchmark protocol requires CLOCK_MONOTONIC. */
static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * INT64_C(1000000000) + now.tv_nsec;
}

static void sleep_until(int64_t at) {
    struct timespec deadline = {.tv_sec = at / 1000000000, .tv_nsec = at % 1000000000};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &deadline, NULL) == EINTR)
        continue;
}

static double cpu_s(void) {
    return (double)cpu_ns() / 1e9;
}

static void print_result(json_t *result) {
    lab_print_json(result, JSON_REAL_PRECISION(6));
}

/* Uses the first port of the comma-separated list. */
static void redis_url(const char *ports, char *url, size_t size) {
    snprintf(url, size, "redis://127.0.0.1:%s", ports);
    url[strcspn(url, ",")] = 0;
}

static void redlock_url(const char *ports, char *url, size_t size) {
    char *copy = strdup(ports);
    char *rest = copy;
    char *port;
    size_t n = (size_t)snprintf(url, size, "redlock://");
    for (const char *comma = ""; n < size && (port = strsep(&rest, ",")); comma = ",")
        n += (size_t)snprintf(url + n, size - n, "%s127.0.0.1:%s", comma, port);
    free(copy);
}

/* Uses a subdirectory, because FLP_DIR may be world-writable and pawl would refuse it. */
static void file_url(const char *directory, char *url, size_t size) {
    snprintf(url, size, "file:%s/pawl", directory);
    if (mkdir(url + strlen("file:"), 0700) && errno != EEXIST) die("%s: %s", url, strerror(errno));
}

static void make_url(const char *variant, char *url, size_t size) {
    const char *ports = env("FLP_REDIS", "6379");
    if (strcmp(variant, "file") == 0)
        file_url(env("FLP_DIR", "/tmp"), url, size);
    else if (strcmp(variant, "redis") == 0)
        redis_url(ports, url, size);
    else if (strcmp(variant, "redlock") == 0)
        redlock_url(ports, url, size);
    else if (strcmp(variant, "pg") == 0)
        snprintf(url, size, "%s", env("FLP_PG", "postgresql://"));
    else if (strcmp(variant, "pg-flush-off") == 0)
        snprintf(url, size, "%s?flush=off", env("FLP_PG", "postgresql://"));
    else if (strcmp(variant, "etcd") == 0)
        snprintf(url, size, "etcd://%s", env("FLP_ETCD", "127.0.0.1:2379"));
    else if (strcmp(variant, "url") == 0)
        snprintf(url, size, "%s", env("FLP_URL", "file:"));
    else
        die("FLP_VARIANT must be file, redis, redlock, pg, pg-flush-off, etcd or url, not %s",
            variant);
}

static pawl_client *client;
static const char *key;
static pawl_error error = PAWL_ERROR_INIT;

static void cycle_once(const char *name) {
    pawl_lock *lock;
    if (pawl_acquire(client, name, NULL, &lock, &error) || pawl_release(lock, 5000, &error))
        die("%s", error.message);
}

/* Acquires a private lock once, to start the client's thread and load the server's scripts. */
static void warm_up(void) {
    char name[300];
    snprintf(name, sizeof name, "%.200s:warm:%d", key, (int)getpid());
    cycle_once(name);
}

static void run_cycle(int64_t stop) {
    struct samples samples = {0};
    double cpu = cpu_s();
    int64_t begin = now_ns();
    int64_t now = begin;
    int64_t next;

    for (; now < stop; now = next) {
        cycle_once(key);
        next = now_ns();
        samples_add(&samples, next - now);
    }

    double cpu_us_per_op = samples.n ? (cpu_s() - cpu) * 1e6 / (double)samples.n : 0;
    print_result(json_pack("{s:I,s:f,s:f,s:f,s:f}", "n", (json_int_t)samples.n, "elapsed_s",
                           (double)(now - begin) / 1e9, "p50_us", samples_us(&samples, .5),
                           "p99_us", samples_us(&samples, .99), "cpu_us_per_op", cpu_us_per_op));
    samples_free(&samples);
}

static void run_handoff(int64_t stop) {
    int64_t hold = env_number("FLP_HOLD_US", "1000") * 1000;
    int64_t pause_ns = env_number("FLP_REST_US", "0") * 1000;
    int64_t requested;
    int64_t n = 0;
    const char *id = env("FLP_ID0", "0");
    uint64_t random = (uint64_t)getpid() * UINT64_C(0x9E3779B97F4A7C15) + 1;
    double cpu = cpu_s();
    FILE *events = fopen(env("FLP_EVENTS", "/dev/null"), "ae");
    if (!events) die("cannot open FLP_EVENTS: %s", strerror(errno));

    setvbuf(events, NULL, _IOLBF, 0);
    for (; (requested = now_ns()) < stop; n++) {
        pawl_lock *lock;
        if (pawl_acquire(client, key, NULL, &lock, &error)) die("%s", error.message);
        int64_t granted = now_ns();
        if (granted < stop) sleep_until(granted + hold);
        int64_t released = now_ns();
        if (pawl_release(lock, 5000, &error)) die("%s", error.message);
        fprintf(events, "%s %" PRId64 " %" PRId64 " %" PRId64 "\n", id, requested, granted,
                released);
        random = random * UINT64_C(6364136223846793005) + 1442695040888963407;
        if (pause_ns)
            sleep_until(now_ns() + pause_ns / 2 + (int64_t)((random >> 33) % (uint64_t)pause_ns));
    }
    fclose(events);
    print_result(json_pack("{s:I,s:f}", "n", (json_int_t)n, "cpu_s", cpu_s() - cpu));
}

/* Counts the pending grant and loss events. Exits if an acquire failed. */
static void read_events(long *granted, long *lost) {
    pawl_event event = PAWL_EVENT_INIT;
    while (pawl_next_event(client, &event)) {
        if (event.type == PAWL_EVENT_FAILED) die("%s", event.message);
        *granted += event.type == PAWL_EVENT_GRANTED;
        *lost += event.type == PAWL_EVENT_LOST;
    }
}

static void run_many(void) {
    long n = (long)env_number("FLP_N", "10000");
    long granted = 0;
    long lost = 0;
    struct rlimit files;

    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        files.rlim_cur = files.rlim_max;
        setrlimit(RLIMIT_NOFILE, &files);
    }

    struct pollfd fds[2] = {{.fd = pawl_event_fd(client), .events = POLLIN},
                            {.fd = 0, .events = POLLIN}};
    double cpu = cpu_s();
    long before = resident_bytes();
    int64_t begin = now_ns();
    for (long i = 0; i < n; i++) {
        char name[300];
        pawl_lock *lock;
        snprintf(name, sizeof name, "%s:%ld", key, i);
        if (pawl_acquire_async(client, name, NULL, NULL, &lock, &error)) die("%s", error.message);
    }

    while (granted < n) {
        if (poll(fds, 1, 60000) <= 0) die("timed out after acquiring %ld of %ld locks", granted, n);
        read_events(&granted, &lost);
    }

    print_result(json_pack(
        "{s:I,s:f,s:I,s:I}", "taken", (json_int_t)n, "take_s", (double)(now_ns() - begin) / 1e9,
        "rss_kb", (json_int_t)resident_bytes() / 1024, "rss0_kb", (json_int_t)before / 1024));
    fflush(stdout);
    while (!fds[1].revents && poll(fds, 2, -1) >= 0)
        read_events(&granted, &lost);
    print_result(json_pack("{s:I,s:I,s:n,s:f}", "n", (json_int_t)n, "lost", (json_int_t)lost,
                           "renewals", "cpu_s", cpu_s() - cpu));
}

int main(void) {
    char url[1024];
    char line[256];
    const char *mode = env("FLP_MODE", "cycle");
    long long start;
    long long stop;

    prctl(PR_SET_PDEATHSIG, SIGTERM);
    prctl(PR_SET_TIMERSLACK, 1000UL); /* 1 us, to keep short holds accurate */
    if (env_number("FLP_CLIENTS", "1") != 1)
        die("FLP_CLIENTS must be 1; set \"spawn\": \"each\" to run more clients");

    key = env("FLP_KEY", "k");
    make_url(env("FLP_VARIANT", "file"), url, sizeof url);
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = env_number("FLP_TTL_MS", "10000");
    if (pawl_open(url, &options, &client, &error)) die("%s", error.message);

    int prepared = pawl_init(client, 30000, &error);
    if (prepared && prepared != PAWL_EUNSUPPORTED) die("%s", error.message);
    if (pawl_connect(client, 5000, &error)) die("%s", error.message);

    for (int64_t end = now_ns() + 50000000; strcmp(mode, "cycle") == 0 && now_ns() < end;)
        cycle_once(key);
    if (strcmp(mode, "handoff") == 0) warm_up();
    puts("ready");
    fflush(stdout);
    if (!fgets(line, sizeof line, stdin)) return 1;
    if (sscanf(line, "go %lld %lld", &start, &stop) != 2)
        die("expected go START STOP, not %s", line);

    sleep_until(start);
    if (strcmp(mode, "cycle") == 0)
        run_cycle(stop);
    else if (strcmp(mode, "handoff") == 0)
        run_handoff(stop);
    else if (strcmp(mode, "many") == 0)
        run_many();
    else
        die("FLP_MODE must be cycle, handoff or many, not %s", mode);

    fflush(stdout);
    pawl_close(client);
    return 0;
}
