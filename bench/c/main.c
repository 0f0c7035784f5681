/* pawl-bench: compares pawl with direct use of the lock service, and prints JSON. */
#include "base/error.h"
#include "bench/c/bench.h"
#include "cli/common/secrets.h"
#include "os/clock.h"
#include "os/random.h"
#include "pawl.h"
#include <err.h>
#include <ftw.h>
#include <getopt.h>
#include <limits.h>
#include <math.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

static const char help[] =
    "usage: bench/pawl-bench [options]\n"
    "  -u, --url URL     lock service (default: file: in a temporary directory)\n"
    "  --scenario S      cycle, handoff, relay, many, threads, async, hold or slots; repeatable\n"
    "                    (default: cycle, handoff and relay; with --callers, threads and async)\n"
    "  --raw             also measure the service without pawl, and the ratio\n"
    "  --server PID      also measure the CPU time of this local server; repeatable\n"
    "  --rtt DUR         add this round-trip time, such as 2ms, to servers on 127.0.0.1\n"
    "  --forward         measure nothing; print a URL that has the --rtt, and wait for a signal\n"
    "  --clients N       number of clients (default: 2 for handoff, 8 for relay, 32 for slots)\n"
    "  --callers N       concurrent callers per client (default: 64, or 1 for slots)\n"
    "  --slots N         size of the semaphore in slots (default: 4)\n"
    "  --seconds S       duration of each measurement (default: 1)\n"
    "  --tries N         report the median of N trials (default: 3)\n"
    "  --hold DUR        hold time in handoff, relay and slots (default: 1ms)\n"
    "  --locks N         number of locks in many and hold (default: 10000)\n"
    "  --seed N          random seed for the measurement order and the pauses\n"
    "Prints one JSON object per scenario, as bench/README.md describes.\n"
    "Exit status: 0 success, 1 violation or lost lock, 125 error, 128+n signal n.\n";

const struct scenario_info bench_scenarios[SCENARIOS] = {
    [CYCLE] = {"cycle", bench_uncontended, .has_baseline = true},
    [HANDOFF] = {"handoff", bench_contended, .has_baseline = true},
    [RELAY] = {"relay", bench_contended, .has_baseline = true},
    [MANY] = {"many", bench_many_locks, .has_baseline = true},
    [THREADS] = {"threads", bench_callers},
    [ASYNC] = {"async", bench_callers},
    [HOLD] = {"hold", bench_hold},
    [SLOTS] = {"slots", bench_contended},
};

struct bench {
    struct service service;
    bool forward;
    bool scenarios[SCENARIOS];
    struct bench_plan plan; /* a count of 0 selects the scenario's default */
};

static char temporary_url[PATH_MAX];
static volatile sig_atomic_t stop_signal;

/* --- options --- */

/* These three functions parse getopt's `optarg`, and exit if it is invalid. */
static int parse_number(const char *option, int min, int max) {
    char *end;
    long value = strtol(optarg, &end, 10);
    if (end == optarg || *end || value < min || value > max)
        errx(BENCH_FAILED, "%s must be a number from %d to %d, not %s", option, min, max, optarg);
    return (int)value;
}

static int64_t parse_duration(const char *option, int64_t min_ms) {
    static const struct {
        const char *name;
        double ns;
    } units[] = {{"us", 1e3}, {"ms", 1e6}, {"s", 1e9}, {"", 1e9}};

    char *end;
    double value = strtod(optarg, &end);
    for (size_t i = 0; i < sizeof units / sizeof *units && end != optarg; i++) {
        double ns = value * units[i].ns;
        if (strcmp(end, units[i].name) == 0 && ns >= (double)min_ms * 1e6 && ns < 1e18)
            return (int64_t)ns;
    }
    errx(BENCH_FAILED, "%s must be a duration of at least %dms, not %s", option, (int)min_ms,
         optarg);
}

static enum bench_scenario parse_scenario(void) {
    for (enum bench_scenario scenario = 0; scenario < SCENARIOS; scenario++)
        if (strcmp(optarg, bench_scenarios[scenario].name) == 0) return scenario;
    errx(BENCH_FAILED, "unknown scenario: %s; see --help", optarg);
}

static void apply_option(struct bench *bench, const char *name) {
    struct bench_plan *plan = &bench->plan;
    struct service *service = &bench->service;

    if (strcmp(name, "scenario") == 0) bench->scenarios[parse_scenario()] = true;
    if (strcmp(name, "raw") == 0) plan->raw = true;
    if (strcmp(name, "forward") == 0) bench->forward = true;
    if (strcmp(name, "rtt") == 0) plan->rtt_ns = parse_duration("--rtt", 0);
    if (strcmp(name, "clients") == 0) plan->clients = parse_number("--clients", 2, 1000);
    if (strcmp(name, "callers") == 0) plan->callers = parse_number("--callers", 1, 10000);
    if (strcmp(name, "slots") == 0) plan->slots = parse_number("--slots", 2, PAWL_MAX_SLOTS);
    if (strcmp(name, "seconds") == 0) plan->duration_ns = parse_duration("--seconds", 10);
    if (strcmp(name, "tries") == 0) plan->trials = parse_number("--tries", 1, MAX_TRIALS);
    if (strcmp(name, "hold") == 0) plan->hold_ns = parse_duration("--hold", 0);
    if (strcmp(name, "locks") == 0) plan->locks = parse_number("--locks", 1, 1000000);
    if (strcmp(name, "seed") == 0) plan->seed = parse_number("--seed", 0, INT_MAX);

    if (strcmp(name, "server") == 0) {
        if (service->n_pids == SERVICE_MAX_SERVERS)
            errx(BENCH_FAILED, "--server can be given at most %d times", SERVICE_MAX_SERVERS);
        service->pids[service->n_pids++] = parse_number("--server", 1, INT_MAX);
    }
}

/* Selects the default scenarios, and refuses options that would have no effect. */
static void complete_options(struct bench *bench) {
    bool *selected = bench->scenarios;
    bool any = memchr(selected, true, sizeof bench->scenarios) != NULL;

    if (!any && bench->plan.callers)
        selected[THREADS] = selected[ASYNC] = true;
    else if (!any)
        selected[CYCLE] = selected[HANDOFF] = selected[RELAY] = true;

    if (bench->plan.callers && !selected[THREADS] && !selected[ASYNC] && !selected[HOLD] &&
        !selected[SLOTS])
        errx(BENCH_FAILED, "--callers requires the scenario threads, async, hold or slots");
    if (bench->plan.slots && !selected[SLOTS])
        errx(BENCH_FAILED, "--slots requires the scenario slots");
    if (bench->plan.clients && !selected[HANDOFF] && !selected[RELAY] && !selected[SLOTS])
        errx(BENCH_FAILED, "--clients requires the scenario handoff, relay or slots");
    if (bench->plan.locks && !selected[MANY] && !selected[HOLD])
        errx(BENCH_FAILED, "--locks requires the scenario many or hold");
}

static void parse_options(int argc, char **argv, struct bench *bench) {
    static const struct option options[] = {{"url", required_argument, NULL, 'u'},
                                            {"help", no_argument, NULL, 'h'},
                                            {"scenario", required_argument},
                                            {"raw", no_argument},
                                            {"server", required_argument},
                                            {"rtt", required_argument},
                                            {"forward", no_argument},
                                            {"clients", required_argument},
                                            {"callers", required_argument},
                                            {"slots", required_argument},
                                            {"seconds", required_argument},
                                            {"tries", required_argument},
                                            {"hold", required_argument},
                                            {"locks", required_argument},
                                            {"seed", required_argument},
                                            {0}};

    for (int index, option; (option = getopt_long(argc, argv, "hu:", options, &index)) != -1;)
        switch (option) {
        case 0:
            apply_option(bench, options[index].name);
            break;
        case 'u':
            if (bench->service.url) errx(BENCH_FAILED, "--url can be given only once");
            bench->service.url = secrets_reveal(optarg);
            break;
        case 'h':
            fputs(help, stdout);
            exit(BENCH_OK);
        default:
            exit(BENCH_FAILED);
        }
    if (optind != argc) errx(BENCH_FAILED, "unexpected argument: %s", argv[optind]);
    complete_options(bench);
}

/* --- measuring --- */

uint64_t plan_random(struct bench_plan *plan) {
    plan->random = plan->random * UINT64_C(6364136223846793005) + 1442695040888963407;
    return plan->random >> 33;
}

double plan_count_requests(const struct bench_plan *plan) {
    char version[32];
    uint64_t requests;
    driver_server_info(plan->service->direct_url, version, sizeof version, &requests);
    return *version ? (double)requests : (double)NAN;
}

void trial_set_latency(struct trial *trial, struct samples *samples) {
    trial->values[P50_US] = samples_us(samples, .5);
    trial->values[P99_US] = samples_us(samples, .99);
}

static int or_default(int value, int fallback) {
    return value ? value : fallback;
}

/* Returns the plan for a scenario. The counts that the scenario does not use are 0. */
static struct bench_plan make_plan(const struct bench *bench, enum bench_scenario scenario) {
    const struct bench_plan *given = &bench->plan;
    struct bench_plan plan = {.scenario = scenario,
                              .service = &bench->service,
                              .raw = given->raw && bench_scenarios[scenario].has_baseline,
                              .seed = given->seed,
                              .random = (uint64_t)given->seed,
                              .trials = given->trials,
                              .hold_ns = given->hold_ns,
                              .rtt_ns = given->rtt_ns};

    if (scenario != MANY) plan.duration_ns = given->duration_ns;
    if (scenario == HANDOFF) plan.clients = or_default(given->clients, 2);
    if (scenario == RELAY) plan.clients = or_default(given->clients, 8);
    if (scenario == SLOTS) plan.clients = or_default(given->clients, 32);
    if (scenario == SLOTS) plan.callers = or_default(given->callers, 1);
    if (scenario == SLOTS) plan.slots = or_default(given->slots, 4);
    if (scenario == MANY || scenario == HOLD) plan.locks = or_default(given->locks, 10000);
    if (scenario == THREADS || scenario == ASYNC || scenario == HOLD)
        plan.callers = or_default(given->callers, 64);
    return plan;
}

/* Runs a trial in a child process. It starts from a clean state, and its CPU time and connections
 * exclude those of the proxies. `row` is in shared memory. */
static void run_trial(struct bench_row *row, int index) {
    const struct scenario_info *scenario = &bench_scenarios[row->plan.scenario];
    snprintf(row->plan.key, sizeof row->plan.key, "pawl-bench-%d-%s-%d", (int)getpid(),
             scenario->name, index);

    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        close_range(STDERR_FILENO + 1, ~0U, 0);
        row->error.code = scenario->run(row, index);
        _exit(0);
    }

    int status = -1;
    if (pid > 0 && waitpid(pid, &status, 0) != pid) { /* A signal has interrupted the wait. */
        kill(pid, SIGKILL);
        waitpid(pid, &status, 0);
    }
    if (status != 0)
        error_set(&row->error, PAWL_EINTERNAL, NULL, "the benchmark process exited with status %#x",
                  (unsigned)status);
}

static void print_progress(const struct bench_plan *plan) {
    double seconds = (double)plan->duration_ns / 1e9 * plan->trials * (plan->raw ? 2 : 1);
    if (!plan->locks && seconds <= 2) return;

    fprintf(stderr, "pawl-bench: %s on %s", bench_scenarios[plan->scenario].name,
            plan->service->name);
    if (seconds > 2) fprintf(stderr, ", about %.0f s", seconds);
    fputs(" ...\n", stderr);
}

/* Fills `row`. Returns false if the measurement was skipped or interrupted. */
static bool measure(struct bench_plan plan, struct bench_row *row) {
    const struct service *service = plan.service;
    if (plan.clients && strcmp(service->name, "mem") == 0) {
        warnx("%s on mem skipped: processes cannot share its locks",
              bench_scenarios[plan.scenario].name);
        return false;
    }

    plan.raw = plan.raw && driver_baseline(service->url);
    driver_server_info(service->direct_url, plan.version, sizeof plan.version, &(uint64_t){0});
    print_progress(&plan);

    *row = (struct bench_row){.plan = plan, .error = PAWL_ERROR_INIT};
    for (int i = 0; i < MAX_TRIALS; i++)
        for (int metric = 0; metric < METRICS; metric++)
            row->pawl[i].values[metric] = row->baseline[i].values[metric] = NAN;

    for (int i = 0; i < plan.trials && !row->error.code && !stop_signal; i++)
        run_trial(row, i);
    return !stop_signal;
}

static int run_scenarios(const struct bench *bench) {
    struct bench_row *row =
        mmap(NULL, sizeof *row, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (row == MAP_FAILED) abort();

    struct noise noise = noise_probe();
    int status = BENCH_OK;
    for (enum bench_scenario scenario = 0; scenario < SCENARIOS; scenario++) {
        if (!bench->scenarios[scenario] || !measure(make_plan(bench, scenario), row)) continue;

        row_print(row, &noise);
        if (row->error.code) {
            warnx("%s on %s failed: %s", bench_scenarios[scenario].name, bench->service.name,
                  row->error.message);
            status = BENCH_FAILED;
        } else if (status == BENCH_OK && (row->faults || trials_summarize(row->pawl, LOST) > 0)) {
            status = BENCH_VIOLATION;
        }
    }
    return stop_signal ? 128 + stop_signal : status;
}

/* --- the service --- */

static int remove_entry(const char *path, const struct stat *status, int type, struct FTW *walk) {
    (void)status, (void)type, (void)walk;
    return remove(path);
}

static void remove_temporary_directory(void) {
    nftw(temporary_url + strlen("file:"), remove_entry, 8, FTW_DEPTH | FTW_PHYS);
}

static void on_signal(int number) {
    stop_signal = number;
}

static const char *make_temporary_url(void) {
    const char *parent = getenv("TMPDIR");
    snprintf(temporary_url, sizeof temporary_url, "file:%s/pawl-bench-XXXXXX",
             parent && *parent ? parent : "/tmp");

    /* Without SA_RESTART, these signals interrupt the wait for a trial. */
    const int signals[] = {SIGHUP, SIGINT, SIGTERM};
    for (size_t i = 0; i < sizeof signals / sizeof *signals; i++)
        sigaction(signals[i], &(struct sigaction){.sa_handler = on_signal}, NULL);

    if (!mkdtemp(temporary_url + strlen("file:")))
        err(BENCH_FAILED, "cannot create a temporary directory");
    atexit(remove_temporary_directory);
    return temporary_url;
}

static void prepare_service(struct service *service, int64_t rtt_ns) {
    const char *url = service->url ? service->url : make_temporary_url();

    /* The baselines pass a URL straight to a client library, whose errors may quote it. */
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    if (pawl_open(url, NULL, &client, &error)) errx(BENCH_FAILED, "%s", error.message);
    pawl_close(client);

    snprintf(service->name, sizeof service->name, "%.*s", (int)strcspn(url, ":"), url);
    service->url = service->direct_url = url;
    if (rtt_ns) service_add_rtt(service, rtt_ns);
}

int main(int argc, char **argv) {
    static struct bench bench = {
        .plan = {.trials = 3, .duration_ns = NS_PER_S, .hold_ns = NS_PER_MS}};
    if (!secrets_hide(argc, argv)) abort();

    bench.plan.seed = random_between(0, 65535);
    parse_options(argc, argv, &bench);

    /* The file backend needs one descriptor per lock. */
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0)
        setrlimit(RLIMIT_NOFILE, &(struct rlimit){limit.rlim_max, limit.rlim_max});

    prepare_service(&bench.service, bench.plan.rtt_ns);
    if (bench.forward && puts(bench.service.url) >= 0 && fflush(stdout) == 0) pause();

    int status = bench.forward ? BENCH_OK : run_scenarios(&bench);
    if (fflush(stdout) || ferror(stdout)) errx(BENCH_FAILED, "cannot write to standard output");
    return status;
}
