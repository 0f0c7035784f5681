/* pawl-lab bench: compares pawl with direct use of the lock service, and prints JSON. */
#include "lab/bench/bench.h"
#include "base/error.h"
#include "cli/common/secrets.h"
#include "lab/harness/redis_cluster.h"
#include "lab/harness/sandbox.h"
#include "lab/lab.h"
#include "os/clock.h"
#include "os/random.h"
#include "pawl.h"
#include <errno.h>
#include <getopt.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

static const char help[] =
    "usage: pawl-lab bench [options]\n"
    "  --scenario S      cycle, handoff, relay, many, threads, async, hold or slots; "
    "repeatable\n"
    "                    (default: cycle, handoff and relay; with --callers, threads and async)\n"
    "  -u, --url URL     lock service; repeatable (default: file: in a temporary directory)\n"
    "  --backend NAME    start a temporary redis, redis-cluster, redis-spread, redlock,\n"
    "                    postgresql, mysql, etcd or kubernetes; repeatable\n"
    "  --nodes N         number of servers to start (default: 5 for redlock, 3 for etcd)\n"
    "  --rtt DUR         add this round-trip time, such as 2ms\n"
    "  --raw             also measure the service without pawl, and the ratio\n"
    "  --clients N       number of clients (default: 2 for handoff, 8 for relay, 32 for slots)\n"
    "  --callers N       concurrent callers per client (default: 64, or 1 for slots)\n"
    "  --slots N         size of the semaphore in slots (default: 4)\n"
    "  --seconds S       duration of each measurement (default: 1)\n"
    "  --tries N         report the median of N trials (default: 3)\n"
    "  --hold DUR        hold time in handoff, relay and slots (default: 1ms)\n"
    "  --locks N         number of locks in many and hold (default: 10000)\n"
    "  --seed N          random seed for the measurement order and the pauses\n"
    "Prints one JSON object per scenario and service.\n"
    "Exit status: 0 success, 1 violation or lost lock, 125 error, 130 interrupted,\n"
    "143 terminated.\n";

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

enum { MAX_TARGETS = 16 };

/* A service to measure. Either `url` or `backend` is set. */
struct target {
    const char *url;
    const char *backend;
};

struct bench {
    struct target targets[MAX_TARGETS];
    int n_targets;
    bool starts_servers;
    int nodes;
    bool scenarios[SCENARIOS];
    struct bench_plan plan; /* a count of 0 selects the scenario's default */
};

/* --- options --- */

static int add_scenario(struct bench *bench, const char *name) {
    for (int scenario = 0; scenario < SCENARIOS; scenario++)
        if (strcmp(name, bench_scenarios[scenario].name) == 0) {
            bench->scenarios[scenario] = true;
            return LAB_OK;
        }
    return lab_error("unknown scenario: %s; see pawl-lab bench --help", name);
}

static int add_target(struct bench *bench, struct target target) {
    if (bench->n_targets == MAX_TARGETS)
        return lab_error("too many services; the maximum is %d", MAX_TARGETS);
    if (target.backend && !service_is_known(target.backend))
        return lab_error("--backend must be " SERVICE_NAMES ", not %s", target.backend);

    bench->starts_servers |= target.backend != NULL;
    bench->targets[bench->n_targets++] = target;
    return LAB_OK;
}

enum {
    SCENARIO = 256,
    BACKEND,
    NODES,
    RTT,
    RAW,
    CLIENTS,
    CALLERS,
    SECONDS,
    TRIES,
    HOLD_TIME,
    LOCKS,
    N_SLOTS,
    SEED
};

static int parse_option(struct bench *bench, int option, const char *argument) {
    struct bench_plan *plan = &bench->plan;

    switch (option) {
    case SCENARIO:
        return add_scenario(bench, optarg);
    case 'u':
        return add_target(bench, (struct target){.url = secrets_reveal(optarg)});
    case BACKEND:
        return add_target(bench, (struct target){.backend = optarg});
    case NODES:
        return lab_option_int("--nodes", 1, SERVICE_MAX_NODES, &bench->nodes);
    case RTT:
        return lab_option_duration("--rtt", &plan->rtt_ns);
    case RAW:
        plan->raw = true;
        return LAB_OK;
    case CLIENTS:
        return lab_option_int("--clients", 2, 1000, &plan->clients);
    case CALLERS:
        return lab_option_int("--callers", 1, 10000, &plan->callers);
    case SECONDS:
        if (lab_parse_duration(optarg, &plan->duration_ns) && plan->duration_ns >= 10 * NS_PER_MS)
            return LAB_OK;
        return lab_error("--seconds must be a number of seconds, at least 0.01, not %s", optarg);
    case TRIES:
        return lab_option_int("--tries", 1, MAX_TRIALS, &plan->trials);
    case HOLD_TIME:
        return lab_option_duration("--hold", &plan->hold_ns);
    case LOCKS:
        return lab_option_int("--locks", 1, 1000000, &plan->locks);
    case N_SLOTS:
        return lab_option_int("--slots", 2, PAWL_MAX_SLOTS, &plan->slots);
    case SEED:
        if (lab_parse_int(optarg, 0, INT64_MAX, &plan->seed)) return LAB_OK;
        return lab_error("--seed must be a non-negative integer, not %s", optarg);
    case 'h':
        fputs(help, stdout);
        exit(LAB_OK);
    default:
        return lab_option_error(option, argument);
    }
}

/* Selects the default scenarios, and refuses options that would have no effect. */
static int complete_options(struct bench *bench) {
    bool *selected = bench->scenarios;
    bool any = memchr(selected, true, sizeof bench->scenarios) != NULL;

    if (!any && bench->plan.callers)
        selected[THREADS] = selected[ASYNC] = true;
    else if (!any)
        selected[CYCLE] = selected[HANDOFF] = selected[RELAY] = true;

    if (bench->plan.callers && !selected[THREADS] && !selected[ASYNC] && !selected[HOLD] &&
        !selected[SLOTS])
        return lab_error("--callers requires the scenario threads, async, hold or slots");
    if (bench->plan.slots && !selected[SLOTS])
        return lab_error("--slots requires the scenario slots");
    if (bench->plan.clients && !selected[HANDOFF] && !selected[RELAY] && !selected[SLOTS])
        return lab_error("--clients requires the scenario handoff, relay or slots");
    if (bench->plan.locks && !selected[MANY] && !selected[HOLD])
        return lab_error("--locks requires the scenario many or hold");
    if (bench->nodes && !bench->starts_servers) return lab_error("--nodes requires --backend");
    return bench->n_targets ? LAB_OK : add_target(bench, (struct target){.url = "file:"});
}

static int parse_options(int argc, char **argv, struct bench *bench) {
    static const struct option long_options[] = {{"scenario", required_argument, NULL, SCENARIO},
                                                 {"url", required_argument, NULL, 'u'},
                                                 {"backend", required_argument, NULL, BACKEND},
                                                 {"nodes", required_argument, NULL, NODES},
                                                 {"rtt", required_argument, NULL, RTT},
                                                 {"callers", required_argument, NULL, CALLERS},
                                                 {"raw", no_argument, NULL, RAW},
                                                 {"clients", required_argument, NULL, CLIENTS},
                                                 {"seconds", required_argument, NULL, SECONDS},
                                                 {"tries", required_argument, NULL, TRIES},
                                                 {"hold", required_argument, NULL, HOLD_TIME},
                                                 {"locks", required_argument, NULL, LOCKS},
                                                 {"slots", required_argument, NULL, N_SLOTS},
                                                 {"seed", required_argument, NULL, SEED},
                                                 {"help", no_argument, NULL, 'h'},
                                                 {0}};
    int option;

    opterr = 0;
    while ((option = getopt_long(argc, argv, ":hu:", long_options, NULL)) != -1) {
        int code = parse_option(bench, option, argv[optind - 1]);
        if (code) return code;
    }
    if (optind != argc) return lab_error("unexpected argument: %s", argv[optind]);
    return complete_options(bench);
}

/* --- measuring --- */

uint64_t plan_random(struct bench_plan *plan) {
    plan->random = plan->random * UINT64_C(6364136223846793005) + 1442695040888963407;
    return plan->random >> 33;
}

double bench_count_requests(const char *url) {
    char version[32];
    uint64_t requests;
    driver_server_info(url, version, sizeof version, &requests);
    return *version ? (double)requests : (double)NAN;
}

double plan_count_requests(const struct bench_plan *plan) {
    const struct service *service = plan->service;
    if (!service->redis_cluster) return bench_count_requests(service->direct_url);

    double total = 0;
    for (int i = 0; i < REDIS_CLUSTER_PRIMARIES; i++)
        total += bench_count_requests(service->servers[i].url);
    return total;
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
    snprintf(row->plan.key, sizeof row->plan.key, "pawl-lab-%d-%s-%d", (int)getpid(),
             scenario->name, index);

    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        close_range(STDERR_FILENO + 1, ~0U, 0);
        row->error.code = scenario->run(row, index);
        _exit(0);
    }

    int status = -1;
    if (pid < 0 || waitpid(pid, &status, 0) != pid || status != 0)
        error_set(&row->error, PAWL_EINTERNAL, NULL, "the benchmark process exited with status %#x",
                  (unsigned)status);
}

static void print_progress(const struct bench_plan *plan) {
    double seconds = (double)plan->duration_ns / 1e9 * plan->trials * (plan->raw ? 2 : 1);
    if (!plan->locks && seconds <= 2) return;

    fprintf(stderr, "pawl-lab: %s on %s", bench_scenarios[plan->scenario].name,
            plan->service->name);
    if (seconds > 2) fprintf(stderr, ", about %.0f s", seconds);
    fputs(" ...\n", stderr);
}

/* Fills `row`. Returns false if the measurement was skipped or interrupted. */
static bool measure(struct bench_plan plan, const struct service *service, struct bench_row *row) {
    if (plan.clients && strcmp(service->name, "mem") == 0) {
        fprintf(stderr, "pawl-lab: %s on mem skipped: processes cannot share its locks\n",
                bench_scenarios[plan.scenario].name);
        return false;
    }

    plan.service = service;
    plan.raw = plan.raw && !service->redis_cluster && driver_baseline(service->url);
    driver_server_info(service->direct_url, plan.version, sizeof plan.version, &(uint64_t){0});
    print_progress(&plan);

    *row = (struct bench_row){.plan = plan, .error = PAWL_ERROR_INIT};
    for (int i = 0; i < MAX_TRIALS; i++)
        for (int metric = 0; metric < METRICS; metric++)
            row->pawl[i].values[metric] = row->baseline[i].values[metric] = NAN;

    for (int i = 0; i < plan.trials && !row->error.code && !lab_interrupted; i++)
        run_trial(row, i);
    return !lab_interrupted;
}

static int run_scenarios(const struct bench *bench, const struct service services[]) {
    struct bench_row *row =
        mmap(NULL, sizeof *row, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (row == MAP_FAILED) abort();

    struct noise noise = noise_probe();
    int code = LAB_OK;
    for (enum bench_scenario scenario = 0; scenario < SCENARIOS; scenario++) {
        if (!bench->scenarios[scenario]) continue;

        for (int i = 0; i < bench->n_targets && !lab_interrupted; i++) {
            if (!measure(make_plan(bench, scenario), &services[i], row)) continue;
            row_print(row, &noise);
            if (row->error.code)
                code = lab_error("%s on %s failed: %s", bench_scenarios[scenario].name,
                                 services[i].name, row->error.message);
            else if (code == LAB_OK && (row->faults || trials_summarize(row->pawl, LOST) > 0))
                code = LAB_VIOLATION;
        }
    }

    munmap(row, sizeof *row);
    return lab_interrupted ? LAB_INTERRUPTED : code;
}

static int attach_url(struct service *service, const char *url) {
    char temporary[128];
    if (strcmp(url, "file:") == 0) {
        snprintf(temporary, sizeof temporary, "file:%.100s/locks", getenv("TMPDIR"));
        const char *directory = temporary + strlen("file:");
        if (mkdir(directory, 0700) && errno != EEXIST)
            return lab_error("cannot create %s: %s", directory, strerror(errno));
        url = temporary;
    }

    /* The baselines pass a URL straight to a client library, whose errors may quote it. */
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    if (pawl_open(url, NULL, &client, &error)) return lab_error("%s", error.message);
    pawl_close(client);

    service_attach(service, url);
    return LAB_OK;
}

static int run_benchmarks(const void *data) {
    const struct bench *bench = data;
    static struct service services[MAX_TARGETS];
    int code = LAB_OK;

    /* The file backend needs one descriptor per lock. */
    lab_raise_fd_limit();

    for (int i = 0; i < bench->n_targets && code == LAB_OK; i++) {
        const struct target *target = &bench->targets[i];
        code = target->url ? attach_url(&services[i], target->url)
                           : service_start(&services[i], target->backend, bench->nodes);
        if (code == LAB_OK && bench->plan.rtt_ns)
            code = service_add_rtt(&services[i], bench->plan.rtt_ns);
    }
    if (code == LAB_OK) code = run_scenarios(bench, services);

    for (int i = 0; i < bench->n_targets; i++)
        service_stop(&services[i]);
    return code;
}

int lab_bench(int argc, char **argv) {
    struct bench bench = {.plan = {.trials = 3,
                                   .duration_ns = NS_PER_S,
                                   .hold_ns = NS_PER_MS,
                                   .seed = random_between(0, 65535)}};

    int code = parse_options(argc, argv, &bench);
    return code ? code : sandbox_run(run_benchmarks, &bench, bench.starts_servers);
}
