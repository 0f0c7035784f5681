/* pawl-lab bench: compares pawl with direct use of the lock service. */
#include "lab/bench/bench.h"
#include "base/error.h"
#include "cli/common/secrets.h"
#include "lab/bench/bench_report.h"
#include "lab/harness/sandbox.h"
#include "lab/lab.h"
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
    "  --scenario S      cycle, 1000, handoff, relay or many; repeatable\n"
    "                    (default: cycle, handoff and relay)\n"
    "  -u, --url URL     lock service; repeatable (default: file: in a temporary directory)\n"
    "  --raw             also measure the service without pawl, and print the ratio\n"
    "  --json            print one JSON object per result\n"
    "  --report FILE     also write an HTML report with histograms\n"
    "  --clients N       number of clients (default: 2 for handoff, 8 for relay)\n"
    "  --seconds S       duration of each measurement (default: 1)\n"
    "  --tries N         report the median of N trials (default: 3)\n"
    "  --hold DUR        hold time in handoff and relay (default: 1ms)\n"
    "  --locks N         number of locks in the many scenario (default: 10000)\n"
    "  --seed N          random seed for the measurement order and the pauses\n"
    "Exit status: 0 success, 1 violation found, 125 error, 130 interrupted, 143 terminated.\n";

#define MAX_URLS 16

struct bench {
    const char *urls[MAX_URLS];
    int n_urls;
    bool scenarios[SCENARIOS];
    bool json;
    uint64_t seed;
    int clients; /* 0 for the scenario's default */
    struct bench_plan plan;
    char directory[128]; /* lock directory for the URL "file:" */
    struct noise noise;
    double spread;
    char version[32];
    const char *report; /* path of the HTML report, or NULL */
    struct bench_entry *entries;
    int n_entries;
    int result;
    bool measured; /* at least one measurement succeeded */
    int argc;
    char **argv;
};

uint64_t plan_random(struct bench_plan *plan) {
    plan->random = plan->random * UINT64_C(6364136223846793005) + 1442695040888963407;
    return plan->random >> 33;
}

int row_fail(struct bench_row *row, const pawl_error *error) {
    row->code = error->code ? error->code : PAWL_EINTERNAL;
    snprintf(row->text, sizeof row->text, "%s",
             *error->message ? error->message : pawl_strerror(row->code));
    return row->code;
}

static int pick_scenario(struct bench *bench, const char *name) {
    for (int scenario = 0; scenario < SCENARIOS; scenario++)
        if (strcmp(name, scenario_names[scenario]) == 0) {
            bench->scenarios[scenario] = true;
            return LAB_OK;
        }
    return lab_error("--scenario must be cycle, 1000, handoff, relay or many, not %s", name);
}

static int parse_number(const char *option, int64_t low, int64_t high, int64_t *ret) {
    if (lab_parse_int(optarg, low, high, ret)) return LAB_OK;
    return lab_error("%s must be a number from %" PRId64 " to %" PRId64 ", not %s", option, low,
                     high, optarg);
}

enum { SCENARIO = 256, RAW, JSON, REPORT, CLIENTS, SECONDS, TRIES, HOLD, LOCKS, SEED, HELP };

static int parse_option(struct bench *bench, int option, const char *argument) {
    int64_t number;
    int code = LAB_OK;

    switch (option) {
    case SCENARIO:
        return pick_scenario(bench, optarg);
    case 'u':
        if (bench->n_urls == MAX_URLS)
            return lab_error("too many URLs; the maximum is %d", MAX_URLS);
        bench->urls[bench->n_urls++] = secrets_reveal(optarg);
        break;
    case RAW:
        bench->plan.raw = true;
        break;
    case JSON:
        bench->json = true;
        break;
    case REPORT:
        bench->report = optarg;
        break;
    case CLIENTS:
        if ((code = parse_number("--clients", 2, 1000, &number)) == LAB_OK)
            bench->clients = (int)number;
        break;
    case SECONDS:
        if (!lab_parse_duration(optarg, &number) || number < 10000000)
            return lab_error("--seconds must be a number of seconds, at least 0.01, not %s",
                             optarg);
        bench->plan.seconds = (double)number / 1e9;
        break;
    case TRIES:
        if ((code = parse_number("--tries", 1, MAX_TRIALS, &number)) == LAB_OK)
            bench->plan.trials = (int)number;
        break;
    case HOLD:
        if (!lab_parse_duration(optarg, &bench->plan.hold_ns))
            return lab_error("--hold must be a duration such as 1ms, not %s", optarg);
        break;
    case LOCKS:
        if ((code = parse_number("--locks", 1, 1000000, &number)) == LAB_OK)
            bench->plan.locks = (long)number;
        break;
    case SEED:
        if ((code = parse_number("--seed", 0, INT64_MAX, &number)) == LAB_OK)
            bench->seed = (uint64_t)number;
        break;
    case 'h':
    case HELP:
        fputs(help, stdout);
        exit(LAB_OK);
    default:
        return lab_option_error(option, argument);
    }
    return code;
}

static int parse_options(int argc, char **argv, struct bench *bench) {
    static const struct option long_options[] = {{"scenario", required_argument, NULL, SCENARIO},
                                                 {"url", required_argument, NULL, 'u'},
                                                 {"raw", no_argument, NULL, RAW},
                                                 {"json", no_argument, NULL, JSON},
                                                 {"report", required_argument, NULL, REPORT},
                                                 {"clients", required_argument, NULL, CLIENTS},
                                                 {"seconds", required_argument, NULL, SECONDS},
                                                 {"tries", required_argument, NULL, TRIES},
                                                 {"hold", required_argument, NULL, HOLD},
                                                 {"locks", required_argument, NULL, LOCKS},
                                                 {"seed", required_argument, NULL, SEED},
                                                 {"help", no_argument, NULL, HELP},
                                                 {0}};
    int option;

    opterr = 0;
    while ((option = getopt_long(argc, argv, ":hu:", long_options, NULL)) != -1) {
        int code = parse_option(bench, option, argv[optind - 1]);
        if (code) return code;
    }
    if (optind != argc) return lab_error("unexpected argument: %s", argv[optind]);

    if (!bench->n_urls) bench->urls[bench->n_urls++] = "file:";
    bool any = false;
    for (int scenario = 0; scenario < SCENARIOS; scenario++)
        any |= bench->scenarios[scenario];
    if (!any) bench->scenarios[CYCLE] = bench->scenarios[HANDOFF] = bench->scenarios[RELAY] = true;
    return LAB_OK;
}

/* Runs a scenario in a child process. Every measurement starts from a clean state, and the parent
 * stays single-threaded. */
static void run_in_child(scenario_fn *run, struct bench_plan *plan, const char *url,
                         struct bench_row *ret) {
    struct bench_row *row =
        mmap(NULL, sizeof *row, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (row == MAP_FAILED) abort();

    plan_random(plan);
    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        run(plan, url, row);
        _exit(0);
    }

    int status = -1;
    if (pid < 0 || waitpid(pid, &status, 0) != pid || status != 0) {
        pawl_error error = PAWL_ERROR_INIT;
        error_set(&error, PAWL_EINTERNAL, NULL, "the benchmark process exited with status %#x",
                  (unsigned)status);
        row_fail(row, &error);
    }
    memcpy(ret, row, sizeof *ret);
    munmap(row, sizeof *row);
}

static void print_progress(const struct bench *bench, enum bench_scenario scenario,
                           const char *service, const struct bench_plan *plan) {
    double expected = plan->seconds * plan->trials * (plan->raw ? 2 : 1);
    if (scenario == THOUSAND || (scenario != MANY && expected <= 2)) return;
    fprintf(stderr, "pawl-lab: %s on %s", scenario_names[scenario], service);
    if (scenario != MANY) fprintf(stderr, ", about %.0f s", expected);
    fputs(isatty(2) && !bench->json ? " ...\r" : " ...\n", stderr);
}

static void add_report_entry(struct bench *bench, enum bench_scenario scenario, const char *service,
                             const struct bench_plan *plan, const struct bench_row *row) {
    if (!bench->report) return;
    bench->entries =
        reallocarray(bench->entries, (size_t)bench->n_entries + 1, sizeof *bench->entries);
    if (!bench->entries) abort();
    struct bench_entry *entry = &bench->entries[bench->n_entries++];
    *entry = (struct bench_entry){.scenario = scenario, .plan = *plan, .row = *row};
    snprintf(entry->service, sizeof entry->service, "%s", service);
}

static int client_count(const struct bench *bench, enum bench_scenario scenario) {
    if (bench->clients) return bench->clients;
    return scenario == RELAY ? 8 : 2;
}

static void measure(struct bench *bench, enum bench_scenario scenario, const char *url) {
    static scenario_fn *const runs[SCENARIOS] = {
        bench_uncontended, bench_uncontended, bench_contended, bench_contended, bench_many_locks};
    char service[32];
    char text[160];
    char key[64];
    struct bench_plan plan = bench->plan;
    snprintf(service, sizeof service, "%s", url);
    service[strcspn(service, ":")] = 0;

    if (strcmp(url, "file:") == 0) {
        snprintf(text, sizeof text, "file:%s", bench->directory);
        url = text;
    }

    snprintf(key, sizeof key, "pawl-lab-%d-%s", (int)getpid(), scenario_names[scenario]);
    plan.key = key;
    plan.random = bench->seed;
    plan.raw = plan.raw && driver_baseline(url);
    plan.pauses = scenario == RELAY;
    plan.rounds = scenario == THOUSAND ? 1000 : 0;
    plan.clients = client_count(bench, scenario);

    /* The mem backend cannot share a lock between processes. */
    if (strcmp(service, "mem") == 0 && (scenario == HANDOFF || scenario == RELAY)) {
        if (!bench->json)
            printf("  %-12s skipped: this backend cannot share locks between processes\n", service);
        return;
    }

    print_progress(bench, scenario, service, &plan);
    struct bench_row *row = calloc(1, sizeof *row);
    if (!row) abort();

    run_in_child(runs[scenario], &plan, url, row);
    if (lab_interrupted) { /* discard the incomplete measurement */
        free(row);
        return;
    }

    bench->measured |= !row->code;
    if (row->code)
        bench->result = LAB_FAILED;
    else if (row->faults && !bench->result)
        bench->result = LAB_VIOLATION;

    if (!row->code && row_spread(row) > bench->spread) bench->spread = row_spread(row);
    if (bench->json)
        bench_print_json(scenario, service, &plan, row, &bench->noise);
    else
        bench_print_row(scenario, service, row);
    add_report_entry(bench, scenario, service, &plan, row);
    free(row);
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

    if (!seeded) fprintf(out, " --seed %" PRIu64, bench->seed);
    fclose(out);
    return text;
}

static void finish(struct bench *bench) {
    struct noise after = noise_probe();
    char *command = rerun_command(bench, bench->argc, bench->argv);

    if (!bench->json && bench->measured) {
        bench_print_machine(&bench->noise, &after, bench->spread, bench->version);
        printf("rerun: %s\n", command);
    }

    const struct bench_page page = {bench->entries, bench->n_entries, bench->noise, after,
                                    bench->spread,  bench->version,   command};
    if (bench->report && bench_report(bench->report, &page)) bench->result = LAB_FAILED;
    free(command);
    free(bench->entries);
}

/* The raw drivers pass a URL straight to a client library, whose errors may quote it. */
static int check_urls(const struct bench *bench) {
    for (int i = 0; i < bench->n_urls; i++) {
        pawl_error error = PAWL_ERROR_INIT;
        pawl_client *client;
        if (strcmp(bench->urls[i], "file:") == 0) continue;
        if (pawl_open(bench->urls[i], NULL, &client, &error)) return lab_error("%s", error.message);
        pawl_close(client);
    }
    return LAB_OK;
}

static int run_benchmarks(const void *data) {
    struct bench bench = *(const struct bench *)data;
    if (check_urls(&bench)) return LAB_FAILED;

    snprintf(bench.directory, sizeof bench.directory, "%.100s/locks", getenv("TMPDIR"));
    if (mkdir(bench.directory, 0700))
        return lab_error("cannot create %s: %s", bench.directory, strerror(errno));

    bench.noise = noise_probe();
    for (int i = 0; i < bench.n_urls; i++) {
        uint64_t requests;
        if (!*bench.version)
            driver_server_info(bench.urls[i], bench.version, sizeof bench.version, &requests);
    }

    for (int scenario = 0; scenario < SCENARIOS && !lab_interrupted; scenario++) {
        if (!bench.scenarios[scenario]) continue;
        struct bench_plan shown = bench.plan;
        shown.clients = client_count(&bench, (enum bench_scenario)scenario);
        if (!bench.json) bench_print_header((enum bench_scenario)scenario, &shown);
        for (int i = 0; i < bench.n_urls && !lab_interrupted; i++)
            measure(&bench, (enum bench_scenario)scenario, bench.urls[i]);
    }
    if (lab_interrupted) return LAB_INTERRUPTED;

    finish(&bench);
    return bench.result;
}

int lab_bench(int argc, char **argv) {
    struct bench bench = {.plan = {.trials = 3, .seconds = 1, .hold_ns = 1000000, .locks = 10000}};
    unsigned char bytes[2] = {0};

    random_bytes(bytes, sizeof bytes);
    bench.seed = (uint64_t)(bytes[0] << 8 | bytes[1]);
    int code = parse_options(argc, argv, &bench);
    if (code) return code;
    if (bench.report && lab_check_writable(bench.report)) return LAB_FAILED;

    bench.argc = argc;
    bench.argv = argv;
    return sandbox_run(run_benchmarks, &bench, false);
}
