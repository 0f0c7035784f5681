/* Messages and exit codes of `pawl run`.
 *
 * A write blocks if the terminal is paused with Ctrl-S or a pipe is full. While the lock is held,
 * messages are therefore dropped unless stderr is writable. The result is printed after the job has
 * ended. */
#include "base/utf8.h"
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/wait.h>
#include <unistd.h>

enum { REDRAW_INTERVAL_MS = 1000, LOG_INTERVAL_MS = 60000 };

static const char cancel_hint[] = "  ^C cancels";

static bool stderr_is_writable(void) {
    struct pollfd poll_fd = {.fd = STDERR_FILENO, .events = POLLOUT};
    return poll(&poll_fd, 1, 0) == 1 && (poll_fd.revents & POLLOUT);
}

void report_progress(const struct run *run, const char *format, ...) {
    char text[640];
    if (!log_settings.verbose || !stderr_is_writable()) return;

    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    log_verbose(run->options.name, "%s", text);
}

void report_warning(const struct run *run, const char *text) {
    if (stderr_is_writable()) log_warning(run->options.name, "%s", text);
}

void report_survivor(const struct run *run, pid_t pid) {
    if (!stderr_is_writable()) return;

    log_warning(run->options.name,
                "cannot kill pid %d, which belongs to another user; waiting for it", (int)pid);
}

bool report_uses_status_line(const struct run *run) {
    return run->stderr_terminal && !log_settings.json;
}

int report_status_interval_ms(const struct run *run) {
    if (!run->options.wait_ms) return 0;
    if (report_uses_status_line(run)) return log_settings.quiet ? 0 : REDRAW_INTERVAL_MS;
    return log_settings.verbose ? LOG_INTERVAL_MS : 0;
}

/* Replaces unprintable characters with '?' and truncates the line to `columns` characters. Returns
 * the resulting number of characters. */
static int sanitize_line(char *line, int columns) {
    char *out = line;
    int n = 0;
    for (uint32_t code; *line && n < columns; n++) {
        size_t bytes = utf8_next(line, &code);
        if (utf8_is_printable(code)) {
            memmove(out, line, bytes);
            out += bytes;
        } else {
            *out++ = '?';
        }

        line += bytes;
    }

    *out = 0;
    return n;
}

void report_status(const struct run *run, int64_t waited_ms, const char *text) {
    char line[640], waited[32];
    struct winsize window;
    format_duration(waited_ms / 1000 * 1000, waited, sizeof waited);
    if (!report_uses_status_line(run)) {
        if (text) report_progress(run, "waiting %s%s%s", waited, *text ? ", " : "", text);
        return;
    }

    if (!stderr_is_writable() || tcgetpgrp(STDERR_FILENO) != getpgrp()) return;
    if (!text) {
        dprintf(STDERR_FILENO, "\r\033[K");
        return;
    }

    int columns = ioctl(STDERR_FILENO, TIOCGWINSZ, &window) == 0 && window.ws_col > 20
                      ? window.ws_col - 1
                      : 79;
    snprintf(line, sizeof line, "pawl: %s: waiting %s%s%s", run->options.name, waited,
             *text ? ", " : "", text);
    int n = sanitize_line(line, INT_MAX);
    if (n > columns) {
        n = sanitize_line(line, columns - 3) + 3;
        strcat(line, "...");
    }

    bool hint_fits = columns - n > (int)strlen(cancel_hint);
    dprintf(STDERR_FILENO, "\r%s%s\033[K", line, hint_fits ? cancel_hint : "");
}

/* --- the result --- */

static int code_of_status(int status) {
    if (WIFEXITED(status)) return WEXITSTATUS(status);
    return WIFSIGNALED(status) ? 128 + WTERMSIG(status) : EXIT_FAILED;
}

static const char *command_name(const struct run *run) {
    const char *slash = strrchr(run->options.command[0], '/');
    return slash && slash[1] ? slash + 1 : run->options.command[0];
}

/* Without a terminal, a busy lock is not reported, because cron would mail every run that -n skips.
 * With --once-per it is reported, because a conflict can then mean that nobody runs the job. */
bool report_prints_conflict(const struct run *run, int code) {
    if (log_settings.verbose) return true;
    if (log_settings.quiet) return false;
    return code != PAWL_EBUSY || run->stderr_terminal || run->options.period_ms;
}

static int report_not_acquired(const struct run *run, const struct run_result *result) {
    int code = exit_code(result->code);
    bool is_conflict = code == EXIT_BUSY || code == EXIT_TIMEOUT || code == EXIT_SKIPPED;
    if (!is_conflict) return log_error(code, run->options.name, "%s", result->text);

    if (report_prints_conflict(run, result->code)) {
        if (*result->period.id && code != EXIT_SKIPPED)
            log_error(code, run->options.name, "skipped in the period %s: %s", result->period.id,
                      result->text);
        else
            log_error(code, run->options.name, "%s", result->text);
    }
    return run->options.conflict_code >= 0 ? run->options.conflict_code : code;
}

static int report_lost(const struct run *run, const struct run_result *result) {
    char held[32], details[200] = "", sigterm_time[40], end_time[40];
    format_duration(result->held_ms, held, sizeof held);
    format_clock(result->ended_wall_ms ? result->ended_wall_ms : clock_wall_us() / 1000, end_time,
                 sizeof end_time);
    format_clock(result->sigterm_wall_ms, sigterm_time, sizeof sigterm_time);

    if (result->command_pid && result->sigterm_wall_ms)
        snprintf(details, sizeof details, "; %.32s (pid %d) got TERM at %s and was gone at %s",
                 command_name(run), (int)result->command_pid, sigterm_time, end_time);
    else if (result->command_pid)
        snprintf(details, sizeof details, "; %.32s (pid %d) got KILL at %s", command_name(run),
                 (int)result->command_pid, end_time);

    log_error(EXIT_LOST, run->options.name, "%s after %s: %s%s",
              result->lost_reason == PAWL_LOST_MAX_HOLD ? "ENDED" : "LOST", held, result->text,
              details);

    if (result->timer_delay_ms >= run->margin_ms && !result->stopped_ms)
        log_warning(run->options.name,
                    "timers fired %lld ms late on this machine; use a longer ttl",
                    (long long)result->timer_delay_ms);
    if (result->survivor_pid)
        log_error(EXIT_LOST, run->options.name,
                  "cannot kill pid %d, which is still running; it may belong to another user",
                  (int)result->survivor_pid);
    return EXIT_LOST;
}

/* Warns if a successful run came close to losing the lock. */
static void report_delays(const struct run *run, const struct run_result *result) {
    long long ttl = run->options.common.ttl_ms;
    if (result->min_remaining_ms == INT64_MAX) return;
    if (result->stopped_ms > run->margin_ms) {
        log_warning(run->options.name,
                    "the supervisor process was stopped for %lld ms, with a ttl of %lld ms",
                    (long long)result->stopped_ms, ttl);
        return;
    }

    if (result->min_remaining_ms < ttl / 4)
        log_warning(
            run->options.name,
            "renewals came late: only %lld ms of the %lld ms ttl remained; use a longer ttl",
            (long long)result->min_remaining_ms, ttl);

    if (result->timer_delay_ms >= run->margin_ms)
        log_warning(run->options.name,
                    "timers fired %lld ms late on this machine, which exceeds the safety margin of "
                    "%lld ms; use a longer ttl",
                    (long long)result->timer_delay_ms, (long long)run->margin_ms);
}

static int report_ran(const struct run *run, const struct run_result *result) {
    int code = code_of_status(result->status);
    if (*result->left_behind)
        log_warning(run->options.name, "left running without the lock: %s", result->left_behind);
    report_delays(run, result);
    if (result->interrupting_signal)
        code = log_error(128 + result->interrupting_signal, run->options.name,
                         "%s exited with 0 after a signal, so the period %s is not recorded and "
                         "the job may run again",
                         command_name(run), result->period.id);

    /* The status of the error itself, such as 120, would tell a script that the job has not run. */
    if (result->period_error.code)
        return log_error(EXIT_LOST, run->options.name,
                         "%s ran and succeeded, but may run again: %s", command_name(run),
                         result->period_error.message);

    if (result->code == PAWL_OK) return code;
    if (result->code == PAWL_ELOST)
        return log_error(EXIT_LOST, run->options.name, "%s", result->text);
    log_error(code, run->options.name, "%s exited with %d, but the release failed: %s",
              command_name(run), code_of_status(result->status), result->text);
    return result->unconfirmed ? EXIT_LOST : code;
}

void report_failed_run(const struct run *run, const struct run_result *result, int pause_ms) {
    log_error(code_of_status(result->status), run->options.name,
              "%s failed with status %d; asking for the lock again in %d s", command_name(run),
              code_of_status(result->status), pause_ms / 1000);
}

int report_result(const struct run *run, const struct run_result *result) {
    switch (result->outcome) {
    case OUTCOME_RAN:
        return report_ran(run, result);
    case OUTCOME_DONE:
        if (run->stderr_terminal || log_settings.verbose)
            log_info(run->options.name, "already done in the period %s", result->period.id);
        return 0;
    case OUTCOME_LOST:
        return report_lost(run, result);
    case OUTCOME_NOT_ACQUIRED:
        return report_not_acquired(run, result);
    case OUTCOME_CANNOT_EXEC:
        return log_error(result->exec_errno == ENOENT ? EXIT_NOT_FOUND : EXIT_CANNOT_EXEC,
                         run->options.name, "cannot run %s: %s", run->options.command[0],
                         strerror(result->exec_errno));
    case OUTCOME_CANCELLED:
        return 128 + result->status;
    case OUTCOME_NONE:
        break;
    }

    return log_error(EXIT_FAILED, run->options.name, "%s",
                     *result->text ? result->text : "no result");
}
