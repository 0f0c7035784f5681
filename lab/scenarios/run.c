/* pawl-lab run. The variants of a scenario run concurrently, each in a child process that sends its
 * trace back through a pipe as JSON. */
#include "lab/harness/sandbox.h"
#include "lab/lab.h"
#include "lab/scenarios/fixture.h"
#include <errno.h>
#include <fcntl.h>
#include <getopt.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

static const char help[] =
    "usage: pawl-lab run [options] [SCENARIO...]\n"
    "  --service NAME   run only the scenarios for redis, redlock, postgresql, etcd or file\n"
    "  --quick          run a short selection (under a minute)\n"
    "  --variant NAME   run only this variant: plain (a naive lock), pawl or guarded\n"
    "  --json           print one JSON object per variant\n"
    "  --save FILE      save the traces as JSON, for lab/report/render\n"
    "  -v, --verbose    print every step\n"
    "Runs all scenarios by default; see pawl-lab list. The servers use free loopback ports\n"
    "and a temporary directory.\n"
    "Exit status: 0 expected results, 1 unexpected result, 125 error or all skipped,\n"
    "130 interrupted, 143 terminated.\n";

struct options {
    const char *service;
    const char *save;
    bool quick;
    bool json;
    bool verbose;
    bool only[VARIANTS];
    char **names;
};

struct child {
    pid_t pid;
    int fd;
};

static void on_sigterm(int signal) {
    (void)signal;
    sandbox_kill_children(2000);
    _exit(130);
}

static void child_main(const struct scenario *scenario, enum variant variant, int fd,
                       pid_t parent) {
    struct trace trace;
    prctl(PR_SET_PDEATHSIG, SIGTERM);
    if (getppid() != parent) _exit(1);

    prctl(PR_SET_CHILD_SUBREAPER, 1);
    signal(SIGTERM, on_sigterm);
    signal(SIGINT, SIG_IGN);
    fixture_run(scenario, variant, &trace);

    json_t *json = trace_to_json(&trace);
    json_dumpfd(json, fd, JSON_COMPACT);
    sandbox_kill_children(2000); /* a failed scenario may leave processes running */
    _exit(0);
}

static struct child start_variant(const struct scenario *scenario, enum variant variant) {
    struct child child = {.fd = -1};
    int pair[2];
    if (pipe2(pair, O_CLOEXEC)) return child;

    pid_t parent = getpid();
    fflush(NULL);
    child.pid = fork();
    if (child.pid == 0) child_main(scenario, variant, pair[1], parent);
    close(pair[1]);
    child.fd = pair[0];
    return child;
}

/* Reads the child's output until EOF or an interrupt. The caller frees the result, which may be
 * NULL. */
static char *read_output(struct child *child) {
    char *text = NULL;
    size_t used = 0;

    for (ssize_t n = 1; n > 0 && !lab_interrupted;) {
        struct pollfd fd = {.fd = child->fd, .events = POLLIN};
        if (poll(&fd, 1, 200) <= 0) continue;
        char *more = realloc(text, used + 65536);
        if (!more) break;
        text = more;
        n = read(child->fd, text + used, 65535);
        if (n > 0) used += (size_t)n;
    }

    if (text) text[used] = 0;
    close(child->fd);
    return text;
}

/* Returns the trace of a variant that has no result. */
static json_t *empty_trace(const struct scenario *scenario, enum variant variant,
                           enum verdict verdict, const char *reason) {
    struct trace trace = {
        .variant = variant, .verdict = verdict, .expected = verdict == VERDICT_SKIPPED};
    snprintf(trace.scenario, sizeof trace.scenario, "%s", scenario->name);
    snprintf(trace.reason, sizeof trace.reason, "%s", reason);
    return trace_to_json(&trace);
}

static json_t *finish_variant(struct child children[VARIANTS], const struct scenario *scenario,
                              enum variant variant) {
    struct child *child = &children[variant];
    char *text = read_output(child);

    for (int i = 0; i < VARIANTS && lab_interrupted; i++)
        if (children[i].pid > 0) kill(children[i].pid, SIGTERM);
    waitpid(child->pid, NULL, 0);
    child->pid = 0;

    json_t *trace = text ? json_loads(text, 0, NULL) : NULL;
    free(text);
    if (trace) return trace;
    return empty_trace(scenario, variant, VERDICT_FAILED,
                       "the scenario process exited early; see the errors above");
}

static const char *string_of(const json_t *object, const char *key) {
    const char *text = json_string_value(json_object_get(object, key));
    return text ? text : "";
}

static double number_of(const json_t *object, const char *key) {
    return json_number_value(json_object_get(object, key));
}

static bool has_verdict(const json_t *trace, enum verdict verdict) {
    return strcmp(string_of(trace, "verdict"), verdict_name(verdict)) == 0;
}

static bool is_expected(const json_t *trace) {
    return json_is_true(json_object_get(trace, "expected"));
}

/* --- output --- */

static bool use_color(void) {
    const char *no_color = getenv("NO_COLOR");
    const char *term = getenv("TERM");
    return isatty(STDOUT_FILENO) && !(no_color && *no_color) && term && *term &&
           strcmp(term, "dumb") != 0;
}

#define RED "\033[31m"
#define GREEN "\033[32m"
#define BOLD "\033[1m"
#define RESET "\033[0m"

static const char *color(const char *escape) {
    return use_color() ? escape : "";
}

static const char *verdict_color(const json_t *trace) {
    if (has_verdict(trace, VERDICT_SKIPPED)) return color(RESET);
    return color(has_verdict(trace, VERDICT_HELD) ? GREEN : RED);
}

static void print_steps(const json_t *timeline) {
    size_t i;
    json_t *step;
    json_array_foreach(json_object_get(timeline, "steps"), i, step) {
        const char *text = string_of(step, "text");
        bool refused = strstr(text, "REFUSED") != NULL;
        printf("      %8.3f s  %s%s%s\n",
               (number_of(step, "at") - number_of(timeline, "began")) / 1e9,
               refused ? color(GREEN) : "", text, refused ? color(RESET) : "");
    }
}

static void print_header(const struct options *options) {
    if (!options->json)
        printf("%-20s %-8s %5s %5s %6s %7s %5s %8s  %s\n", "scenario", "variant", "holds", "overl",
               "stale+", "refused", "token", "gap ms", "verdict");
}

/* Prints the description first, so that the user can read it while the servers start. */
static void print_description(const struct scenario *scenario, const struct options *options) {
    const char *bold = color(BOLD);
    if (!options->verbose || options->json) return;
    printf("\n%s%s: %s%s\n  %s\n  Common assumption: %s\n  Naive lock: %s\n\n", bold,
           scenario->name, scenario->title, color(RESET), scenario->summary, scenario->assumption,
           scenario_recipe(scenario));
    print_header(options);
    fflush(stdout);
}

static void print_row(json_t *trace, const struct options *options) {
    if (options->json) {
        json_t *summary = json_copy(trace);
        json_object_del(summary, "about");
        json_object_del(summary, "timeline");
        lab_print_json(summary, 0);
    } else {
        printf("%-20s %-8s %5.0f %5.0f %6.0f %7.0f %5.0f %8.0f  %s%-7s%s %s%s\n",
               string_of(trace, "scenario"), string_of(trace, "variant"), number_of(trace, "holds"),
               number_of(trace, "overlaps"), number_of(trace, "stale_accepted"),
               number_of(trace, "stale_refused"), number_of(trace, "token_regressions"),
               number_of(trace, "max_gap_ms"), verdict_color(trace), string_of(trace, "verdict"),
               color(RESET),
               is_expected(trace) ? "" : "NOT AS EXPECTED: ", string_of(trace, "why"));
        if (options->verbose) print_steps(json_object_get(trace, "timeline"));
    }
    fflush(stdout);
}

/* --- running scenarios --- */

static bool is_selected(const struct scenario *scenario, const struct options *options) {
    if (options->service && strcmp(scenario->service, options->service) != 0) return false;
    if (options->quick && !scenario->quick) return false;
    for (char **name = options->names; *name; name++)
        if (strcmp(*name, scenario->name) == 0) return true;
    return !*options->names;
}

static const char *missing_program(const char *needs) {
    static char name[64];
    for (const char *cursor = needs; *cursor;) {
        size_t n = strcspn(cursor, " ");
        char path[256];
        char command[512];
        snprintf(name, sizeof name, "%.*s", (int)n, cursor);
        if (strcmp(name, "initdb") == 0)
            server_postgres_program(name, path);
        else
            snprintf(path, sizeof path, "%s", name);
        snprintf(command, sizeof command, "PATH=\"$PATH:/usr/sbin\" command -v '%s' >/dev/null",
                 path);
        if (system(command)) return name;
        cursor += n + strspn(cursor + n, " ");
    }
    return NULL;
}

/* Appends the trace of each variant to `traces`. */
static void run_scenario(const struct scenario *scenario, const struct options *options,
                         json_t *traces) {
    struct child children[VARIANTS] = {0};
    const char *missing = missing_program(scenario->needs);
    char skip_reason[96] = "";
    if (missing) snprintf(skip_reason, sizeof skip_reason, "%s is not installed", missing);

    for (int variant = 0; variant < VARIANTS && !missing; variant++)
        if (options->only[variant])
            children[variant] = start_variant(scenario, (enum variant)variant);
    for (enum variant variant = 0; variant < VARIANTS; variant++) {
        if (!options->only[variant]) continue;
        json_t *trace = missing ? empty_trace(scenario, variant, VERDICT_SKIPPED, skip_reason)
                                : finish_variant(children, scenario, variant);
        if (!lab_interrupted) print_row(trace, options);
        json_array_append_new(traces, trace);
    }
}

static int save_traces(const char *path, const json_t *traces) {
    FILE *file = fopen(path, "we");
    bool ok = file != NULL;

    for (size_t i = 0; i < json_array_size(traces) && ok; i++)
        ok = json_dumpf(json_array_get(traces, i), file, JSON_COMPACT) == 0 &&
             fputc('\n', file) != EOF;
    if (file && fclose(file)) ok = false;
    return ok ? LAB_OK : lab_error("cannot write %s: %s", path, strerror(errno));
}

/* Returns the exit status. A run is inconclusive if a variant failed or if none ran. */
static int exit_status(const json_t *traces) {
    int n = (int)json_array_size(traces);
    int skipped = 0;
    int failed = 0;

    for (int i = 0; i < n; i++) {
        const json_t *trace = json_array_get(traces, (size_t)i);
        skipped += has_verdict(trace, VERDICT_SKIPPED);
        failed += has_verdict(trace, VERDICT_FAILED);
        if (!is_expected(trace) && !has_verdict(trace, VERDICT_FAILED)) return LAB_VIOLATION;
    }
    if (n == 0) return lab_error("no scenario matches the options; see pawl-lab list");
    if (skipped == n) return lab_error("no result: all scenarios were skipped");

    return failed ? lab_error("no result: %d of %d variants could not be completed", failed, n)
                  : LAB_OK;
}

static int run_selected(const void *data) {
    const struct options *options = data;
    json_t *traces = json_array();

    if (!options->verbose) print_header(options);
    for (int i = 0; scenarios[i] && !lab_interrupted; i++) {
        if (!is_selected(scenarios[i], options)) continue;
        print_description(scenarios[i], options);
        run_scenario(scenarios[i], options, traces);
        if (options->verbose && !options->json)
            printf("  Explanation: %s\n", scenarios[i]->explanation);
    }

    int code = lab_interrupted ? LAB_INTERRUPTED : exit_status(traces);
    if (!lab_interrupted && options->save && save_traces(options->save, traces)) code = LAB_FAILED;
    json_decref(traces);
    return code;
}

static bool is_service(const char *name) {
    for (int i = 0; scenarios[i]; i++)
        if (strcmp(scenarios[i]->service, name) == 0) return true;
    return false;
}

static int parse_options(int argc, char **argv, struct options *options) {
    enum { SERVICE = 256, QUICK, VARIANT, JSON, SAVE, HELP };
    static const struct option long_options[] = {{"service", required_argument, NULL, SERVICE},
                                                 {"quick", no_argument, NULL, QUICK},
                                                 {"variant", required_argument, NULL, VARIANT},
                                                 {"json", no_argument, NULL, JSON},
                                                 {"save", required_argument, NULL, SAVE},
                                                 {"verbose", no_argument, NULL, 'v'},
                                                 {"help", no_argument, NULL, HELP},
                                                 {0}};
    int option;
    int variant;
    bool all = true;
    opterr = 0;

    while ((option = getopt_long(argc, argv, ":hv", long_options, NULL)) != -1)
        switch (option) {
        case SERVICE:
            options->service = optarg;
            break;
        case QUICK:
            options->quick = true;
            break;
        case VARIANT:
            for (variant = 0;
                 variant < VARIANTS && strcmp(optarg, variant_name((enum variant)variant)) != 0;)
                variant++;
            if (variant == VARIANTS)
                return lab_error("--variant must be plain, pawl or guarded, not %s", optarg);
            options->only[variant] = true;
            all = false;
            break;
        case JSON:
            options->json = true;
            break;
        case SAVE:
            options->save = optarg;
            break;
        case 'v':
            options->verbose = true;
            break;
        case 'h':
        case HELP:
            fputs(help, stdout);
            exit(LAB_OK);
        default:
            return lab_option_error(option, argv[optind - 1]);
        }

    for (variant = 0; variant < VARIANTS; variant++)
        options->only[variant] |= all;
    options->names = argv + optind;
    if (options->service && !is_service(options->service))
        return lab_error("--service must be redis, redlock, postgresql, etcd or file, not %s",
                         options->service);
    if (options->save && lab_check_writable(options->save)) return LAB_FAILED;

    for (char **name = options->names; *name; name++)
        if (!scenario_find(*name))
            return lab_error("unknown scenario: %s; see pawl-lab list", *name);
    return LAB_OK;
}

int lab_run(int argc, char **argv) {
    struct options options = {0};
    int code = parse_options(argc, argv, &options);
    return code ? code : sandbox_run(run_selected, &options, true);
}
