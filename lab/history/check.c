/* pawl-lab check: reads a history and prints its violations as text or JSON. */
#include "lab/history/history.h"
#include "lab/lab.h"
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdlib.h>
#include <string.h>

static const char help[] =
    "usage: pawl-lab check [options] FILE\n"
    "  --json            print the result as a JSON object\n"
    "  --max-ratio R     report starvation if a worker got over R times the grants of another\n"
    "  --max-wait DUR    report starvation if a wait lasted longer than DUR\n"
    "  --min-grants N    report starvation if a worker got fewer than N grants of a lock\n"
    "FILE contains one JSON event per line, as described in pawl-lab(1). Use - for stdin.\n"
    "Exit status: 0 no violation, 1 violation, 125 usage error or invalid or empty history.\n";

static json_t *result_to_json(const struct history_result *result) {
    json_t *faults = json_object();
    json_t *examples = json_array();

    for (int fault = 0; fault < HISTORY_FAULTS; fault++) {
        const char *name = history_fault_name((enum history_fault)fault);
        json_object_set_new(faults, name, json_integer((json_int_t)result->faults[fault]));
        for (uint64_t i = 0; i < result->faults[fault] && i < HISTORY_EXAMPLES; i++)
            json_array_append_new(examples, json_pack("{s:s,s:s}", "fault", name, "text",
                                                      result->examples[fault][i]));
    }

    json_t *object =
        json_pack("{s:s,s:I,s:I,s:I,s:I,s:I,s:I,s:I,s:I,s:I}", "verdict",
                  result->all_faults ? "violated" : "ok", "events", (json_int_t)result->events,
                  "holds", (json_int_t)result->holds, "waits", (json_int_t)result->waits, "acts",
                  (json_int_t)result->acts, "writes", (json_int_t)result->writes, "locks",
                  (json_int_t)result->locks, "workers", (json_int_t)result->workers, "handovers",
                  (json_int_t)result->handovers, "lost", (json_int_t)result->lost);
    json_object_set_new(object, "grants_max", json_integer((json_int_t)result->grants_max));
    json_object_set_new(object, "grants_min", json_integer((json_int_t)result->grants_min));
    json_object_set_new(object, "wait_max_ms", json_real((double)result->wait_max_ns / 1e6));
    json_object_set_new(object, "faults", faults);
    json_object_set_new(object, "examples", examples);
    return object;
}

static void print_text(const struct history_result *result, const char *name) {
    printf("%s: %" PRIu64 " holds (%" PRIu64 " lost), %" PRIu64 " failed waits, %" PRIu64
           " acts, %" PRIu64 " writes; %" PRIu64 " locks, %" PRIu64 " workers\n",
           name, result->holds, result->lost, result->waits, result->acts, result->writes,
           result->locks, result->workers);
    printf("  handoffs %" PRIu64 ", grants max/min %" PRIu64 "/%" PRIu64 ", longest wait %.3f s\n",
           result->handovers, result->grants_max, result->grants_min,
           (double)result->wait_max_ns / 1e9);

    for (int fault = 0; fault < HISTORY_FAULTS; fault++) {
        if (!result->faults[fault]) continue;
        printf("  %s: %" PRIu64 "\n", history_fault_name((enum history_fault)fault),
               result->faults[fault]);
        for (uint64_t i = 0; i < result->faults[fault] && i < HISTORY_EXAMPLES; i++)
            printf("    %s\n", result->examples[fault][i]);
    }
    puts(result->all_faults ? "  violated" : "  ok");
}

struct options {
    struct history_limits limits;
    bool json;
    const char *file;
};

static int parse_options(int argc, char **argv, struct options *options) {
    enum { RATIO = 256, WAIT, GRANTS, JSON, HELP };
    static const struct option long_options[] = {{"max-ratio", required_argument, NULL, RATIO},
                                                 {"max-wait", required_argument, NULL, WAIT},
                                                 {"min-grants", required_argument, NULL, GRANTS},
                                                 {"json", no_argument, NULL, JSON},
                                                 {"help", no_argument, NULL, HELP},
                                                 {0}};
    int option;
    int64_t number;
    char *end;
    opterr = 0;

    while ((option = getopt_long(argc, argv, ":h", long_options, NULL)) != -1)
        switch (option) {
        case RATIO:
            options->limits.max_ratio = strtod(optarg, &end);
            if (*end || !(options->limits.max_ratio >= 1))
                return lab_error("--max-ratio must be a number of at least 1, not %s", optarg);
            break;
        case WAIT:
            if (!lab_parse_duration(optarg, &options->limits.max_wait_ns) ||
                !options->limits.max_wait_ns)
                return lab_error("--max-wait must be a duration such as 250ms, not %s", optarg);
            break;
        case GRANTS:
            if (!lab_parse_int(optarg, 1, INT64_MAX, &number))
                return lab_error("--min-grants must be a positive integer, not %s", optarg);
            options->limits.min_grants = (uint64_t)number;
            break;
        case JSON:
            options->json = true;
            break;
        case 'h':
        case HELP:
            fputs(help, stdout);
            exit(LAB_OK);
        default:
            return lab_option_error(option, argv[optind - 1]);
        }
    if (optind + 1 != argc) return lab_error("check requires exactly one FILE\n%s", help);

    options->file = argv[optind];
    return LAB_OK;
}

int lab_check(int argc, char **argv) {
    struct options options = {0};
    int code = parse_options(argc, argv, &options);
    if (code) return code;
    bool is_stdin = strcmp(options.file, "-") == 0;
    FILE *file = is_stdin ? stdin : fopen(options.file, "re");
    if (!file) return lab_error("cannot open %s: %s", options.file, strerror(errno));

    struct history *history = history_new();
    pawl_error error = PAWL_ERROR_INIT;
    struct history_result result;
    code = history_read(history, file, is_stdin ? "stdin" : options.file, &error);
    if (!is_stdin) fclose(file);
    if (code) {
        history_free(history);
        return lab_error("%s", error.message);
    }
    history_check(history, &options.limits, &result);
    history_free(history);
    if (!result.events) return lab_error("cannot check %s: the history is empty", options.file);
    if (options.json) {
        lab_print_json(result_to_json(&result), 0);
    } else {
        print_text(&result, is_stdin ? "stdin" : options.file);
    }
    return result.all_faults ? LAB_VIOLATION : LAB_OK;
}
