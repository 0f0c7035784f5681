/* pawl-lab bench: compares pawl with direct use of the lock service. */
#include "lab/bench/bench.h"
#include "base/error.h"
#include "cli/common/secrets.h"
#include "lab/bench/bench_report.h"
#include "lab/harness/sandbox.h"
#include "lab/lab.h"
#include "os/clock.h"
#include "os/random.h"
#include "pawl.h"
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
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
    "                    postgresql or etcd; repeatable\n"
    "  --nodes N         number of servers to start (default: 5 for redlock, 3 for etcd)\n"
    "  --rtt DUR         add this round-trip time, such as 2ms\n"
    "  --raw             also measure the service without pawl, and print the ratio\n"
    "  --json            print one JSON object per result\n"
    "  --report FILE     also write an HTML report with histograms\n"
    "  --clients N       number of clients (default: 2 for handoff, 8 for relay, 32 for slots)\n"
    "  --callers N       concurrent callers in threads, async and hold (default: 64)\n"
    "  --seconds S       duration of each measurement (default: 1)\n"
    "  --tries N         report the median of N trials (default: 3)\n"
    "  --hold DUR        hold time in handoff, relay and slots (default: 1ms)\n"
    "  --locks N         number of locks in many and hold (default: 10000)\n"
    "  --seed N          random seed for the measurement order and the pauses\n"
    "Exit status: 0 success, 1 violation or lost lock, 125 error, 130 interrupted,\n"
    "143 terminated.\n";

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
    bool json;
    int64_t seed;
    struct bench_plan plan; /* a count of 0 selects the scenario's default */
    const char *report;     /* path of the HTML report, or NULL */
    int argc;
    char **argv;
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
        return lab_error("--backend must be redis, redis-cluster, redis-spread, redlock, "
                         "postgresql or etcd, not %s",
                         target.backend);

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
    JSON,
    REPORT,
    CLIENTS,
    CALLERS,
    SECONDS,
    TRIES,
    HOLD_TIME,
    LOCKS,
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
    case JSON:
        bench->json = true;
        return LAB_OK;
    case REPORT:
        bench->report = optarg;
        return lab_check_writable(optarg);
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
    case SEED:
        if (lab_parse_int(optarg, 0, INT64_MAX, &bench->seed)) return LAB_OK;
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

    if (bench->plan.callers && !selected[THREADS] && !selected[ASYNC] && !selected[HOLD])
        return lab_error("--callers requires the scenario threads, async or hold");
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
                                                 {"json", no_argument, NULL, JSON},
                                                 {"report", required_argument, NULL, REPORT},
                                                 {"clients", required_argument, NULL, CLIENTS},
                                                 {"seconds", required_argument, NULL, SECONDS},
                                                 {"tries", required_argument, NULL, TRIES},
                                                 {"hold", required_argument, NULL, HOLD_TIME},
                                                 {"locks", required_argument, NULL, LOCKS},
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

static int or_default(int value, int fallback) {
    return value ? value : fallback;
}

/* Returns the plan for a scenario. The counts that the scenario does not use are 0. */
static struct bench_plan make_plan(const struct bench *bench, enum bench_scenario scenario) {
    const struct bench_plan *given = &bench->plan;
    struct bench_plan plan = {.scenario = scenario,
                              .raw = given->raw && bench_scenarios[scenario].has_baseline,
                              .random = (uint64_t)bench->seed,
                              .trials = given->trials,
                              .hold_ns = given->hold_ns,
                              .rtt_ns = given->rtt_ns};

    if (scenario != MANY) plan.duration_ns = given->duration_ns;
    if (scenario == HANDOFF) plan.clients = or_default(given->clients, 2);
    if (scenario == RELAY) plan.clients = or_default(given->clients, 8);
    if (scenario == SLOTS) plan.clients = or_default(given->clients, 32);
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

static void print_progress(const struct bench *bench, const struct bench_plan *plan) {
    double seconds = (double)plan->duration_ns / 1e9 * plan->trials * (plan->raw ? 2 : 1);
    if (!plan->locks && seconds <= 2) return;

    fprintf(stderr, "pawl-lab: %s on %s", bench_scenarios[plan->scenario].name,
            plan->service->name);
    if (seconds > 2) fprintf(stderr, ", about %.0f s", seconds);
    fputs(isatty(2) && !bench->json ? " ...\r" : " ...\n", stderr);
}

/* Fills `row`. Returns false if the measurement was skipped or interrupted. */
static bool measure(const struct bench *bench, struct bench_plan plan,
                    const struct service *service, struct bench_row *row) {
    if (plan.clients && strcmp(service->name, "mem") == 0) {
        if (!bench->json)
            printf("  %-12s skipped: this backend cannot share locks between processes\n",
                   service->name);
        return false;
    }

    plan.service = service;
    plan.raw = plan.raw && !service->redis_cluster && driver_baseline(service->url);
    driver_server_info(service->direct_url, plan.version, sizeof plan.version, &(uint64_t){0});
    print_progress(bench, &plan);

    row_init(row, &plan);
    for (int i = 0; i < plan.trials && !row->error.code && !lab_interrupted; i++)
        run_trial(row, i);
    return !lab_interrupted;
}

/* Returns a command line that repeats this run, including --seed. The caller frees it. */
static char *rerun_command(const struct bench *bench, int argc, char **argv) {
    char *text = NULL;
    size_t size;
    bool seeded = false;
    FILE *out = open_memstream(&text, &size);
    if (!out) abort();

    fputs("pawl-lab", out);
    for (int i = 0; i < argc; i++)
        fprintf(out, " %s", argv[i]);
    for (int i = 0; i < argc; i++)
        seeded |= strcmp(argv[i], "--seed") == 0 || strncmp(argv[i], "--seed=", 7) == 0;

    if (!seeded) fprintf(out, " --seed %" PRId64, bench->seed);
    fclose(out);
    return text;
}

/* Prints the summary, writes the report and returns the exit status. */
static int finish(const struct bench *bench, struct bench_page *page) {
    int failed = 0;
    bool violated = false;

    for (const struct bench_row *row = page->rows; row < page->rows + page->n; row++) {
        failed += row->error.code != PAWL_OK;
        violated |= row->faults || row_value(row, LOST) > 0;
        if (!row->error.code && row_spread(row) > page->spread) page->spread = row_spread(row);
        if (!*page->version) page->version = row->plan.version;
    }

    char *command = rerun_command(bench, bench->argc, bench->argv);
    page->command = command;
    if (!bench->json || bench->report) page->after = noise_probe();
    if (!bench->json && failed < page->n) {
        bench_print_machine(&page->before, &page->after, page->spread, page->version);
        printf("rerun: %s\n", command);
    }
    if (bench->report && bench_report(bench->report, page)) failed++;
    free(command);

    if (failed) return LAB_FAILED;
    return violated ? LAB_VIOLATION : LAB_OK;
}

static int run_scenarios(const struct bench *bench, const struct service services[]) {
    size_t size = SCENARIOS * MAX_TARGETS * sizeof(struct bench_row);
    struct bench_row *rows =
        mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (rows == MAP_FAILED) abort();

    struct bench_page page = {.rows = rows, .before = noise_probe(), .version = ""};
    for (enum bench_scenario scenario = 0; scenario < SCENARIOS && !lab_interrupted; scenario++) {
        if (!bench->scenarios[scenario]) continue;
        struct bench_plan plan = make_plan(bench, scenario);
        if (!bench->json) bench_print_header(&plan);

        for (int i = 0; i < bench->n_targets && !lab_interrupted; i++) {
            if (!measure(bench, plan, &services[i], &rows[page.n])) continue;
            if (bench->json)
                bench_print_json(&rows[page.n], &page.before);
            else
                bench_print_row(&rows[page.n]);
            page.n++;
        }
    }

    int code = lab_interrupted ? LAB_INTERRUPTED : finish(bench, &page);
    munmap(rows, size);
    return code;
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
    for (int i = 0; i < bench->n_targets && code == LAB_OK; i++)
        if (services[i].redis_cluster)
            print_cluster_load(&services[i], bench->json ? stderr : stdout);

    for (int i = 0; i < bench->n_targets; i++)
        service_stop(&services[i]);
    return code;
}

int lab_bench(int argc, char **argv) {
    struct bench bench = {.plan = {.trials = 3, .duration_ns = NS_PER_S, .hold_ns = NS_PER_MS},
                          .seed = random_between(0, 65535),
                          .argc = argc,
                          .argv = argv};

    int code = parse_options(argc, argv, &bench);
    return code ? code : sandbox_run(run_benchmarks, &bench, bench.starts_servers);
}
