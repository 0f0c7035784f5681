/* run.c: pawl run: options, and the checks before anything is started. state.h tells how the rest
 * works. */
#include "cli/cmd/commands.h"
#include "cli/common/lock_name.h"
#include "cli/common/open.h"
#include "cli/supervisor/process_tree.h"
#include "cli/supervisor/state.h"
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char usage[] =
    "usage: pawl run [options] NAME [--] CMD [ARG...]\n"
    "       pawl run [options] NAME -c STRING\n"
    "\n"
    "Holds the lock NAME while CMD runs. Options come before NAME; what follows belongs to CMD.\n"
    "With the default URL, a NAME that starts with /, ./ or ../ is that file, as in flock(1).\n"
    "\n"
    "  -u, --url URL             where the lock lives (default: PAWL_URL, the configuration, "
    "file:)\n"
    "  -n, --nb                  do not wait, even with -w (also --nonblock, --nowait)\n"
    "  -w, --wait DUR            wait at most this long (also --timeout); default: for ever\n"
    "  -s, --shared              share the lock with other shared holders\n"
    "  -x, -e, --exclusive       hold it alone (default)\n"
    "  -E, --conflict-exit-code N  exit with N instead of 123 (busy) and 124 (waited too long)\n"
    "  -o, --close               CMD does not inherit the lock (always so; as in flock)\n"
    "  -t, --ttl 15s             how long the lock stays taken after its holder died (not for "
    "file:)\n"
    "      --max-hold DUR        end CMD after this long\n"
    "      --hold-at-least DUR   keep the lock this long even if CMD ends earlier\n"
    "      --grace 2s            time between SIGTERM and SIGKILL when pawl ends the job\n"
    "      --on-lost term|kill   kill: send no SIGTERM first\n"
    "      --repeat              start again whenever CMD has ended or the lock was lost\n"
    "      --seal GUARD#RESOURCE give the token to the resource before CMD starts; can be "
    "repeated\n"
    "      --for correctness     refuse a service that may grant a lock twice; ask it again at the "
    "end\n"
    "      --receipt FILE        append one line of JSON for each outcome; ask the service again "
    "at the end\n"
    "      --metrics-dir DIR     write counters for Prometheus' textfile collector\n"
    "      --label TEXT          a text that pawl who shows to others\n"
    "  -v, -q                    more or fewer messages\n"
    "      --json, --log json    messages as JSON\n"
    "\n"
    "Exit: the status of CMD, or 128+n if signal n ended it. Otherwise: 119 refused, 120 "
    "unreachable or denied,\n"
    "121 refused by --seal, 122 lock lost, 123 busy, 124 waited too long, 125 pawl failed,\n"
    "126 CMD cannot be executed, 127 CMD not found.\n";

/* What options leave behind before they are settled. */
struct raw {
    bool no_wait;
    bool close; /* always in effect */
    bool no_fork;
    bool unlock;
    const char *on_lost;
};

static int settle_mode(struct run_options *options, const struct raw *raw) {
    if (raw->no_fork)
        return log_error(EXIT_FAILED, NULL,
                         "run: --no-fork is not supported: unlike flock, pawl keeps running to "
                         "supervise the command; omit the option, signals are forwarded");
    if (raw->unlock)
        return log_error(EXIT_FAILED, NULL,
                         "run: --unlock is not supported: unlike flock, pawl does not lock "
                         "descriptors; use pawl hold -d and pawl release");
    if (options->shared && options->seals.count)
        return log_error(EXIT_FAILED, NULL,
                         "run: --seal needs an exclusive lock, because shared holders would fence "
                         "each other out; omit --shared or --seal");

    if (raw->no_wait) options->wait_ms = 0;
    if (raw->on_lost && strcmp(raw->on_lost, "kill") == 0)
        options->kill_at_once = true;
    else if (raw->on_lost && strcmp(raw->on_lost, "term") != 0)
        return log_error(EXIT_FAILED, NULL, "run: --on-lost '%s': must be term or kill",
                         raw->on_lost);
    if (options->max_hold_ms && options->hold_at_least_ms > options->max_hold_ms)
        return log_error(EXIT_FAILED, NULL, "run: --hold-at-least is longer than --max-hold");
    return 0;
}

/* words: NAME and what stands behind it. */
static int settle_command(struct run_options *options, int n, char **words) {
    static char path[] = "/bin/sh", option[] = "-c", *shell[] = {path, option, NULL, NULL};
    options->name = words[0];
    int code = reject_url_as_name(words[0]);
    if (code) return code;
    if (n > 1 && (strcmp(words[1], "-c") == 0 || strcmp(words[1], "--command") == 0)) {
        if (n < 3)
            return log_error(EXIT_FAILED, options->name, "%s needs a command string", words[1]);
        if (n > 3)
            return log_error(EXIT_FAILED, options->name, "%s takes one string; '%s' is too much",
                             words[1], words[3]);
        char *preferred = getenv("SHELL");
        if (preferred && *preferred) shell[0] = preferred;
        shell[2] = words[2];
        options->command = shell;
        return 0;
    }
    int skip = n > 1 && strcmp(words[1], "--") == 0;
    if (n - 1 - skip < 1)
        return log_error(EXIT_FAILED, options->name,
                         "a command is missing (pawl run %s COMMAND; in a script: pawl hold -d %s)",
                         options->name, options->name);
    options->command = words + 1 + skip;
    return 0;
}

static int parse(int argc, char **argv, struct run_options *options) {
    struct raw raw = {0};
    const struct option_spec rows[] = {
        {"w wait timeout", OPT_DURATION, &options->wait_ms, 0, 0},
        {"n nb nonblock nonblocking nowait", OPT_ON, &raw.no_wait, 0, 0},
        {"s shared", OPT_ON, &options->shared, 0, 0},
        {"x e exclusive", OPT_OFF, &options->shared, 0, 0},
        {"o close", OPT_ON, &raw.close, 0, 0},
        {"F no-fork", OPT_ON, &raw.no_fork, 0, 0},
        {"unlock", OPT_ON, &raw.unlock, 0, 0},
        {"E conflict-exit-code", OPT_EXIT_CODE, &options->conflict_code, 0, 0},
        {"grace", OPT_DURATION, &options->grace_ms, 0, 0},
        {"on-lost", OPT_TEXT, &raw.on_lost, 0, 0},
        {"hold-at-least", OPT_DURATION, &options->hold_at_least_ms, 0, 0},
        {"max-hold", OPT_DURATION, &options->max_hold_ms, 1, 0},
        {"repeat", OPT_ON, &options->repeat, 0, 0},
        {"receipt", OPT_TEXT, &options->receipt, 0, 0},
        {"seal", OPT_LIST, &options->seals, 0, 0},
        {"metrics-dir", OPT_TEXT, &options->metrics_dir, 0, 0},
        {0}};
    const struct subcommand subcommand = {.name = "run",
                                          .usage = usage,
                                          .options = rows,
                                          .common = COMMON_URL | COMMON_LOCK | COMMON_JSON,
                                          .min_operands = 1,
                                          .max_operands = -1,
                                          .operands = "NAME"};
    int n, code = parse_options(&subcommand, argc, argv, &options->common, &n);
    if (code >= 0) return code;
    code = settle_mode(options, &raw);
    if (!code) code = settle_command(options, n, argv + 1);
    return code ? code : -1;
}

static void tell_url(const struct run *run) {
    char *shown = display_url(run->options.common.url);
    report_progress(run, "url %s (from %s)", shown ? shown : "?", run->options.common.url_source);
    free(shown);
}

/* A lock in the memory of one process, for a command in another. */
static int refuse_memory(const struct run_options *options) {
    if (strncmp(options->common.url, "mem:", 4) != 0) return 0;
    return log_error(EXIT_FAILED, options->name,
                     "mem: (from %s) is a lock inside one process, for tests of programs: no other "
                     "pawl would meet it; "
                     "use file: or a service",
                     options->common.url_source);
}

/* A command that could not be ended would go on without the lock. */
int refuse_unseen(const struct run_options *options) {
    if (tree_visible()) return 0;
    return log_error(EXIT_REFUSED, options->name,
                     "/proc does not show the processes that a command starts, so they could not "
                     "be ended when the lock "
                     "is lost; mount it here: mount -t proc proc /proc");
}

/* The reason was printed; the receipt has the outcome. */
static void receipt_refused(const struct run *run, int exit_code) {
    struct run_result result = {.outcome = OUTCOME_NOT_TAKEN,
                                .code = exit_code == EXIT_REFUSED ? PAWL_EUNSAFE : PAWL_EINVALID,
                                .status = -1,
                                .text = "refused before the lock was asked for"};
    record_outcome(run, &result, exit_code);
}

int cmd_run(int argc, char **argv) {
    struct run run = {.options = {.common = COMMON_INIT,
                                  .wait_ms = PAWL_FOREVER,
                                  .grace_ms = -1,
                                  .conflict_code = -1},
                      .receipt_fd = -1};
    int code = parse(argc, argv, &run.options);
    if (code >= 0) return code;
    log_settings.json = log_settings.json || run.options.common.json;
    run.stderr_terminal = isatty(2);
    if (log_settings.verbose) tell_url(&run);
    code = refuse_memory(&run.options);
    if (!code) code = lock_name_check(&run.options.common, run.options.name);
    if (!code) code = refuse_nested(&run.options);
    if (!code) code = receipt_open(&run);
    if (code) return code;
    metrics_check_dir(&run.options);
    code = refuse_unseen(&run.options);
    if (!code) code = settle_times(&run);
    for (int i = 0; !code && i < run.options.seals.count; i++) {
        char path[PATH_MAX];
        const char *name = lock_name_canonical(&run.options.common, run.options.name, path);
        code = seal_open(run.options.seals.values[i], name, run.options.common.url, &run.seals[i]);
    }
    if (code)
        receipt_refused(&run, code);
    else
        code = frontend_run(&run);
    for (int i = 0; i < run.options.seals.count; i++)
        seal_close(run.seals[i]);
    return code;
}
