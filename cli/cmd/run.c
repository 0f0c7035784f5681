/* Parses and validates the arguments of `pawl run`. See supervisor/state.h for the design. */
#include "cli/cmd/commands.h"
#include "cli/common/lock_name.h"
#include "cli/common/open.h"
#include "cli/supervisor/state.h"
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_HOLD_AT_LEAST_MS = 24 * 3600 * 1000 }; /* the longest lease */

static const char usage[] =
    "usage: pawl run [options] NAME [--] CMD [ARG...]\n"
    "       pawl run [options] NAME -c STRING\n"
    "\n"
    "Holds the lock NAME while CMD runs. Options come before NAME; the rest belongs to CMD.\n"
    "With the default URL, a NAME that starts with /, ./ or ../ is that file, as in flock(1).\n"
    "\n"
    "  -u, --url URL             the lock service (default: PAWL_URL, the configuration, file:)\n"
    "  -n, --nb                  do not wait, even with -w (also --nonblock)\n"
    "  -w, --wait DUR            wait at most this long (also --timeout); default: no limit\n"
    "  -s, --shared              acquire a shared lock\n"
    "  -x, -e, --exclusive       acquire an exclusive lock (default)\n"
    "      --slots N             allow N holders at once; CMD gets PAWL_SLOT, from 1 to N\n"
    "      --also NAME           hold this lock too; CMD gets PAWL_TOKEN_2 and so on; repeatable\n"
    "      --ticket TICKET       adopt a detached lock; also env:VARIABLE\n"
    "      --once-per DUR        run CMD on only one host in each period of the local clock\n"
    "      --period-offset DUR   allow for starts that are late (12h) or early (-1m)\n"
    "      --rerun               with --once-per, forget that CMD has run in this period\n"
    "  -E, --conflict-exit-code N  exit with N instead of 118, 123 and 124\n"
    "  -o, --close               accepted as in flock; CMD never inherits the lock\n"
    "  -t, --ttl 15s             how long the lock outlives a dead holder (not for file:)\n"
    "      --max-hold DUR        terminate CMD after this long\n"
    "      --hold-at-least DUR   keep the lock this long even if CMD ends earlier\n"
    "      --grace 2s            time between SIGTERM and SIGKILL when pawl ends the job\n"
    "      --on-lost term|kill   the first signal to send when the lock is lost (default: term)\n"
    "      --repeat              start again whenever CMD has ended or the lock was lost\n"
    "      --seal DIR|URL        raise the fence there before CMD starts; once per store\n"
    "      --for correctness     require --seal if the service may grant a lock twice, and a\n"
    "                            confirmed release\n"
    "      --receipt FILE        append each outcome as JSON, and require a confirmed release\n"
    "      --metrics-dir DIR     write counters for the Prometheus textfile collector\n"
    "      --label TEXT          a description of this holder, shown by pawl who\n"
    "  -v, -q                    print more or fewer messages\n"
    "      --json, --log json    print messages as JSON\n"
    "\n"
    "Exit: the status of CMD, or 128+n if signal n ended it. Otherwise: 117 ticket no longer\n"
    "valid, 118 skipped by --once-per, 119 refused, 120 unreachable, 121 refused by\n"
    "--seal, 122 lock lost, 123 busy, 124 timed out, 125 pawl failed, 126 CMD cannot be\n"
    "executed, 127 CMD not found.\n";

/* Options that are validated before they are applied to struct run_options. */
struct raw_options {
    bool no_wait;
    bool close; /* always in effect */
    bool no_fork;
    bool unlock;
    const char *on_lost;
    const char *period_offset;
};

static int apply_raw_options(struct run_options *options, const struct raw_options *raw) {
    if (raw->no_fork)
        return log_error(EXIT_FAILED, NULL,
                         "run: --no-fork is not supported: unlike flock, pawl keeps running to "
                         "supervise the command; omit the option, signals are forwarded");
    if (raw->unlock)
        return log_error(EXIT_FAILED, NULL,
                         "run: --unlock is not supported: unlike flock, pawl does not lock "
                         "descriptors; use pawl hold -d and pawl release");

    if (raw->no_wait) options->wait_ms = 0;
    if (raw->on_lost && strcmp(raw->on_lost, "kill") == 0)
        options->kill_on_loss = true;
    else if (raw->on_lost && strcmp(raw->on_lost, "term") != 0)
        return log_error(EXIT_FAILED, NULL, "run: --on-lost '%s': must be term or kill",
                         raw->on_lost);
    if (options->rerun && !options->period_ms)
        return log_error(EXIT_FAILED, NULL, "run: --rerun needs --once-per");
    if (raw->period_offset) {
        bool negative = *raw->period_offset == '-';
        if (!parse_duration(raw->period_offset + negative, &options->period_offset_ms))
            return log_error(EXIT_FAILED, NULL,
                             "run: --period-offset '%s': must be a duration, such as 12h or -1m",
                             raw->period_offset);
        if (negative) options->period_offset_ms = -options->period_offset_ms;
    }

    if (options->hold_at_least_ms > MAX_HOLD_AT_LEAST_MS)
        return log_error(EXIT_FAILED, NULL, "run: --hold-at-least must be 24h or less");
    if (options->max_hold_ms && options->hold_at_least_ms > options->max_hold_ms)
        return log_error(EXIT_FAILED, NULL, "run: --hold-at-least is longer than --max-hold");
    return 0;
}

/* Parses the `n` operands, which are NAME and the command. */
static int parse_command(struct run_options *options, int n, char **operands) {
    static char path[] = "/bin/sh";
    static char option[] = "-c";
    static char *shell[] = {path, option, NULL, NULL};

    options->name = operands[0];
    int code = reject_url_as_name(operands[0]);
    if (code) return code;
    if (n > 1 && (strcmp(operands[1], "-c") == 0 || strcmp(operands[1], "--command") == 0)) {
        if (n < 3)
            return log_error(EXIT_FAILED, options->name, "%s needs a command string", operands[1]);
        if (n > 3)
            return log_error(EXIT_FAILED, options->name, "%s takes one string; extra operand '%s'",
                             operands[1], operands[3]);
        char *user_shell = getenv("SHELL");
        if (user_shell && *user_shell) shell[0] = user_shell;
        shell[2] = operands[2];
        options->command = shell;
        return 0;
    }

    int skip = n > 1 && strcmp(operands[1], "--") == 0;
    if (n - 1 - skip < 1)
        return log_error(
            EXIT_FAILED, options->name,
            "a command is missing; use 'pawl run %s COMMAND', or 'pawl hold -d %s' in a script",
            options->name, options->name);

    /* Without a misplaced --ticket, pawl would wait until its own reservation has expired. */
    options->command = operands + 1 + skip;
    if (!skip && *operands[1] == '-')
        return log_error(EXIT_FAILED, options->name,
                         "'%s' is not a command; options of pawl run must come before NAME",
                         operands[1]);
    return reject_secret("the command", options->command[0]);
}

static int parse_arguments(int argc, char **argv, struct run_options *options) {
    struct raw_options raw = {0};
    const struct option_spec specs[] = {
        {"w wait timeout", OPT_DURATION, &options->wait_ms, 0, 0},
        {"n nb nonblock nonblocking", OPT_ON, &raw.no_wait, 0, 0},
        {"s shared", OPT_ON, &options->shared, 0, 0},
        {"x e exclusive", OPT_OFF, &options->shared, 0, 0},
        {"slots", OPT_NUMBER, &options->slots, 1, PAWL_MAX_SLOTS},
        {"also", OPT_LIST, &options->also, 0, 0},
        {"ticket", OPT_TICKET, &options->ticket, 0, 0},
        {"once-per", OPT_DURATION, &options->period_ms, 1000, 0},
        {"period-offset", OPT_TEXT, &raw.period_offset, 0, 0},
        {"rerun", OPT_ON, &options->rerun, 0, 0},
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
                                          .options = specs,
                                          .common = COMMON_URL | COMMON_LOCK | COMMON_JSON,
                                          .min_operands = 1,
                                          .max_operands = -1,
                                          .operands = "NAME"};

    int n;
    int code = parse_options(&subcommand, argc, argv, &options->common, &n);
    if (code != PARSE_CONTINUE) return code;

    code = apply_raw_options(options, &raw);
    if (!code) code = parse_command(options, n, argv + 1);
    if (!code) code = grant_check_options(options, "run");
    return code ? code : PARSE_CONTINUE;
}

static void log_url(const struct run *run) {
    char *url = display_url(run->options.common.url);
    report_progress(run, "url %s (from %s)", url ? url : "?", run->options.common.url_source);
    free(url);
}

/* Records a run that failed validation. The error has already been logged. */
static void record_refusal(const struct run *run, int exit_code) {
    struct run_result result = {.outcome = OUTCOME_NOT_ACQUIRED,
                                .code = exit_code == EXIT_REFUSED ? PAWL_EUNSAFE : PAWL_EINVALID,
                                .status = -1,
                                .text = "refused before the lock was requested"};
    record_outcome(run, &result, exit_code);
}

int cmd_run(int argc, char **argv) {
    struct run run = {.options = {.common = COMMON_INIT,
                                  .wait_ms = PAWL_FOREVER,
                                  .grace_ms = -1,
                                  .conflict_code = -1},
                      .receipt_fd = -1};
    int code = parse_arguments(argc, argv, &run.options);
    if (code != PARSE_CONTINUE) return code;

    log_settings.json = log_settings.json || run.options.common.json;
    run.stderr_terminal = isatty(2);
    if (log_settings.verbose) log_url(&run);

    code = lock_name_check(&run.options.common, run.options.name);
    if (!code) code = nested_check(&run.options);
    if (!code) code = receipt_open(&run);
    if (code) return code;

    metrics_check_dir(&run.options);
    code = frontend_check_proc(&run.options);
    if (!code) code = deadlines_init(&run);
    if (!code) {
        char path[PATH_MAX];
        const char *name = lock_name_canonical(&run.options.common, run.options.name, path);
        code = seal_open(&run.options.seals, name, run.options.common.url, &run.seal);
    }

    if (code)
        record_refusal(&run, code);
    else
        code = frontend_run(&run);

    seal_close(run.seal);
    return code;
}
