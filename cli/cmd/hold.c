/* `pawl hold` acquires a lock and keeps it until stdin ends or a signal arrives. It prints each
 * event as a JSON line, so any language that can start a process can use it. With -d, the same
 * event loop runs in the background until `pawl release` connects (see hold_socket.h). */
#include "cli/cmd/commands.h"
#include "cli/common/hold_socket.h"
#include "cli/common/open.h"
#include "cli/common/options.h"
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include "os/compat.h"
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

static const char usage[] =
    "pawl hold [options] NAME\n"
    "\n"
    "Acquires the lock NAME and keeps it until stdin ends, or SIGINT or SIGTERM arrives.\n"
    "If stdin is /dev/null or a file, as in a background job, only a signal releases the lock.\n"
    "Prints each event as a line of JSON: waiting, granted, degraded, lost, released, ...\n"
    "\n"
    "  -d, --daemon           keep the lock in the background; print a handle for `pawl release`\n"
    "      --detach DUR       print a ticket and exit; the service keeps the lock for this long\n"
    "      --ticket TICKET    adopt the lock from --detach; also env:VARIABLE\n"
    "  -n, --nonblock         do not wait\n"
    "  -w, --wait DUR         wait at most this long; default: no limit\n"
    "  -s, --shared           acquire a shared lock\n"
    "  -x, --exclusive        acquire an exclusive lock (default)\n"
    "      --slots N          allow N holders at once\n"
    "      --also NAME        hold this lock too; repeatable\n"
    "  -E N                   exit with N instead of 123 (busy) and 124 (timed out)\n"
    "  -t, --ttl 15s          how long the lock outlives a dead holder (not for file:)\n"
    "      --max-hold DUR     treat the lock as lost after this long\n"
    "      --seal DIR|URL     raise the fence there before reporting the lock; once per store\n"
    "      --for correctness  require --seal if the service may grant a lock twice\n"
    "      --metrics-dir DIR  write counters for the Prometheus textfile collector\n"
    "      --label TEXT       a description of this holder, shown by pawl who\n"
    "      --json             with -d or --detach: print the result as JSON\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 released; 117 ticket no longer valid; 119 refused; 120 unreachable;\n"
    "121 stale token for --seal; 122 lost; 123 busy; 124 timed out; 125 failed; 128+N signal N\n"
    "arrived before the lock was acquired.\n";

#define DETACH_MAX_MS (INT64_C(366) * 24 * 3600 * 1000)

enum { INPUT_DELAY_MS = 2000, MAX_RELEASE_TIMEOUT_MS = 5000, CANCEL_TIMEOUT_MS = 1000 };

struct hold {
    struct run_options options; /* for the functions that `pawl run` uses too */
    pawl_acquire_options acquire;
    const char *name;
    pawl_client *client;
    pawl_lock *lock;
    struct seal *seal; /* NULL without --seal */
    pid_t caller;
    int64_t detach_ms; /* 0 without --detach */
    int64_t start_ns;
    int64_t held_since_ns;
    char last_error[512]; /* from the last PAWL_EVENT_DEGRADED */
    int signal_fd;
    int input_fd;

    /* stdin is ignored until this time or the first event, so that a pipe that is already closed
     * does not cancel the first attempt. */
    int64_t input_from_ns;

    bool done;
    bool output_failed;
    struct hold_result result;    /* the last event, for `pawl release` */
    struct run_result run_result; /* the outcome, for the metrics */
    char metrics_dir[PATH_MAX];   /* empty without --metrics-dir */

    /* State of -d. The descriptors are -1 while they are not open. */
    bool is_daemon;
    int parent_fd; /* pipe to the foreground process */
    int listen_fd;
    int release_fd; /* connection from `pawl release` */
    char handle[HOLD_HANDLE_SIZE];
};

/* --- events --- */

static const char *code_name(int code) {
    static const char *const names[] = {"ok",      "busy",        "timeout", "cancelled",
                                        "lost",    "unreachable", "denied",  "unsafe",
                                        "invalid", "unsupported", "internal"};
    if (code == PAWL_ETICKET) return "ticket";
    if (code >= PAWL_ESTALE) return code == PAWL_ESTALE ? "stale" : "unsafe";
    return code >= 0 && code <= PAWL_EINTERNAL ? names[code] : "unknown";
}

static int64_t held_ms(const struct hold *hold) {
    return hold->held_since_ns ? (clock_now_ns() - hold->held_since_ns) / NS_PER_MS : 0;
}

static json_t *event_to_json(struct hold *hold, const char *event, int code, const char *text) {
    json_t *object = json_object();
    json_object_set_new(object, "event", json_string(event));
    json_object_set_new(object, "time", jsonl_time(clock_wall_us() / 1000));
    json_object_set_new(object, "name", jsonl_string(hold->name));
    if (hold->run_result.token)
        json_object_set_new(object, "token", jsonl_token(hold->run_result.token));

    if (strcmp(event, "granted") == 0) {
        int64_t remaining_ms = pawl_remaining_ms(hold->lock);
        json_object_set_new(object, "remaining_ms",
                            remaining_ms == PAWL_FOREVER ? json_null()
                                                         : json_integer(remaining_ms));
        json_object_set_new(object, "shared", json_boolean(hold->acquire.shared));
        grant_add_to_json(&hold->options, &hold->run_result, object);
    }

    bool released = strcmp(event, "released") == 0;
    if (released || strcmp(event, "lost") == 0)
        json_object_set_new(object, "held_ms", json_integer(held_ms(hold)));
    if (released) json_object_set_new(object, "confirmed", json_boolean(code == PAWL_OK));
    if (code) json_object_set_new(object, "code", json_string(code_name(code)));
    if (text && *text) json_object_set_new(object, "message", jsonl_string(text));
    return object;
}

static void print_event(struct hold *hold, const char *event, const char *line) {
    /* After "granted" the caller is doing its work and may have stopped reading. A failed write
     * must not release the lock then; the exit status still reports a loss. */
    if (hold->held_since_ns && strcmp(event, "granted") != 0) {
        if (dprintf(STDOUT_FILENO, "%s\n", line) < 0 && errno != EPIPE)
            log_warning(hold->name, "cannot write the event '%s' to stdout: %s", event,
                        strerror(errno));
        return;
    }

    puts(line);
    hold->output_failed = !flush_stdout(hold->name);
}

/* Saves an event for `pawl release`, and prints it unless stdout is for a handle or a ticket. */
static void emit_event(struct hold *hold, const char *event, int code, const char *text) {
    char *line = jsonl_encode(event_to_json(hold, event, code, text));
    if (!line) return;

    snprintf(hold->result.json, sizeof hold->result.json, "%s", line);
    if (!hold->is_daemon && !hold->detach_ms) print_event(hold, event, line);
    free(line);
}

/* Ends the loop, and saves the exit code and message for `pawl release`. */
static void finish(struct hold *hold, int exit_status, const char *format, const char *text) {
    FILE *out = fmemopen(hold->result.text, sizeof hold->result.text, "w");
    if (out) {
        char line[700];
        snprintf(line, sizeof line, format, text);
        print_escaped(out, hold->name);
        fputs(": ", out);
        print_escaped(out, line);
        fclose(out);
    }

    hold->result.code = exit_status;
    hold->done = true;
}

static void handle_failure(struct hold *hold, int code, const char *text) {
    bool conflict = code == PAWL_EBUSY || code == PAWL_ETIMEOUT;
    int exit_status = conflict && hold->options.conflict_code >= 0 ? hold->options.conflict_code
                                                                   : exit_code(code);
    struct run_result *result = &hold->run_result;
    result->outcome = OUTCOME_NOT_ACQUIRED;
    result->code = code;
    result->waited_ms = (clock_now_ns() - hold->start_ns) / NS_PER_MS;
    snprintf(result->text, sizeof result->text, "%s", text);
    if (conflict) progress_describe_holder(hold->client, &hold->options, result);

    emit_event(hold, "failed", code, result->text);
    if (!conflict || log_settings.verbose || !log_settings.quiet)
        log_error(exit_status, hold->name, "%s", result->text);
    finish(hold, exit_status, "%s", result->text);
}

static void handle_loss(struct hold *hold, int reason, const char *text) {
    hold->run_result.outcome = OUTCOME_LOST;
    hold->run_result.code = PAWL_ELOST;
    hold->run_result.lost_reason = reason;
    emit_event(hold, "lost", PAWL_ELOST, text);
    log_error(EXIT_LOST, hold->name, "LOST: %s", text);
    finish(hold, EXIT_LOST, "LOST: %s", text);
}

/* Exchanges the lock for a ticket, and prints that. */
static void detach(struct hold *hold) {
    pawl_error error = PAWL_ERROR_INIT;
    char ticket[PAWL_TICKET_SIZE];
    int code = pawl_detach(hold->lock, hold->detach_ms, 0, ticket, &error);
    if (code) {
        finish(hold, log_pawl_error(hold->name, &error), "%s", error.message);
        return;
    }

    if (hold->options.common.json)
        print_json_line(
            json_pack("{s:s, s:o}", "ticket", ticket, "name", jsonl_string(hold->name)));
    else
        puts(ticket);

    /* Nobody could free the lock without the ticket. */
    hold->output_failed = !flush_stdout(hold->name);
    if (hold->output_failed) release_ticket(hold->client, hold->name, ticket);
    finish(hold, 0, "%s", "detached");
}

/* Reports the grant, and becomes a daemon with -d. Returns -1 if the handle cannot be delivered. */
static int handle_grant(struct hold *hold) {
    hold->held_since_ns = clock_now_ns();
    hold->run_result.outcome = OUTCOME_RAN;
    grant_record(&hold->options, hold->lock, &hold->run_result);
    hold->run_result.waited_ms = (hold->held_since_ns - hold->start_ns) / NS_PER_MS;
    hold->input_from_ns = 0;

    emit_event(hold, "granted", 0, NULL);
    if (hold->detach_ms) detach(hold);
    if (!hold->is_daemon) return 0;
    if (hold->options.common.json) {
        json_t *object =
            json_pack("{s:s, s:o, s:o}", "handle", hold->handle, "name", jsonl_string(hold->name),
                      "token", jsonl_token(hold->run_result.token));
        grant_add_to_json(&hold->options, &hold->run_result, object);
        print_json_line(object);
    } else {
        puts(hold->handle);
    }

    hold->output_failed = !flush_stdout(hold->name);
    if (hold->output_failed) return -1;
    if (strncmp(hold->options.common.url, "file:", 5) == 0 && chdir("/"))
        log_verbose(hold->name, "cannot change to /; keeping the working directory");
    int null = open("/dev/null", O_RDWR | O_CLOEXEC);
    for (int fd = 0; fd < 3; fd++)
        dup2(null, fd);
    if (null > 2) close(null);
    setsid();

    if (write(hold->parent_fd, "k", 1) != 1) return -1; /* the foreground process died */
    close(hold->parent_fd);
    hold->parent_fd = -1;
    return 0;
}

static int release_lock(struct hold *hold, pawl_error *error) {
    int64_t timeout_ms = CANCEL_TIMEOUT_MS;
    if (hold->held_since_ns)
        timeout_ms = min_i64(hold->options.common.ttl_ms, MAX_RELEASE_TIMEOUT_MS);

    int code = pawl_release(hold->lock, timeout_ms, error);
    hold->lock = NULL;
    return code;
}

/* Releases the lock or cancels the wait. `signal` is the signal that caused this, or 0. */
static void end_hold(struct hold *hold, int signal, const char *reason) {
    pawl_error error = PAWL_ERROR_INIT;
    int code = release_lock(hold, &error);

    if (!hold->held_since_ns) {
        hold->run_result.outcome = OUTCOME_CANCELLED;
        emit_event(hold, "cancelled", PAWL_ECANCELLED, reason);
        log_verbose(hold->name, "left the queue: %s", reason);
        finish(hold, signal ? 128 + signal : EXIT_FAILED, "cancelled: %s", reason);
    } else if (code == PAWL_ELOST) {
        handle_loss(hold, error.reason, error.message);
    } else {
        emit_event(hold, "released", code, code ? error.message : reason);
        if (code)
            log_warning(hold->name, "cannot release the lock, which will expire within its ttl: %s",
                        error.message);
        bool unconfirmed = code && hold->options.common.for_correctness;
        finish(hold, unconfirmed ? EXIT_LOST : 0,
               code ? "cannot release the lock, which will expire within its ttl: %s"
                    : "released: %s",
               code ? error.message : reason);
    }
}

/* --- event loop --- */

static void report_progress_event(struct hold *hold, const char *name, int code, const char *text) {
    hold->input_from_ns = 0;
    emit_event(hold, name, code, text);
    log_verbose(hold->name, "%s: %s", name, text);
}

static void handle_progress(struct hold *hold, const pawl_event *event) {
    switch (event->type) {
    case PAWL_EVENT_WAITING:
        report_progress_event(hold, "waiting", PAWL_OK, event->message);
        break;
    case PAWL_EVENT_DEGRADED:
        hold->run_result.renewal_failures += hold->held_since_ns != 0;
        snprintf(hold->last_error, sizeof hold->last_error, "%s", event->message);
        report_progress_event(hold, "degraded", event->code, event->message);
        break;
    case PAWL_EVENT_RECOVERED:
        if (hold->run_result.renewal_failures == 1)
            log_warning(hold->name, RENEWAL_RECOVERED_FORMAT, hold->last_error);
        report_progress_event(hold, "recovered", PAWL_OK, "");
        break;
    case PAWL_EVENT_WARNING:
        emit_event(hold, "warning", PAWL_OK, event->message);
        log_warning(hold->name, "%s", event->message);
        break;
    default:
        break;
    }
}

/* Returns false after a failure, or after a signal, which the event loop then reads. */
static bool seal_stores(struct hold *hold) {
    pawl_error error = PAWL_ERROR_INIT;
    int code = seal_apply(hold->seal, hold->lock, hold->caller, NULL, hold->signal_fd, &error);
    if (code && code != PAWL_ECANCELLED) {
        release_lock(hold, NULL);
        handle_failure(hold, code, error.message);
    }
    return code == PAWL_OK;
}

static void handle_events(struct hold *hold) {
    pawl_event event = PAWL_EVENT_INIT;
    while (!hold->done && pawl_next_event(hold->client, &event)) {
        if (event.type == PAWL_EVENT_GRANTED) {
            if (!seal_stores(hold)) return;
            if (pawl_check(hold->lock) != PAWL_OK) continue; /* PAWL_EVENT_LOST follows */
            if (handle_grant(hold)) end_hold(hold, 0, "the handle could not be delivered");
        } else if (event.type == PAWL_EVENT_FAILED) {
            handle_failure(hold, event.code,
                           *event.message ? event.message : pawl_strerror(event.code));
        } else if (event.type == PAWL_EVENT_LOST) {
            handle_loss(hold, event.reason, event.message);
        } else {
            handle_progress(hold, &event);
        }
    }
}

static bool is_disconnected(int fd) {
    struct pollfd poll_fd = {.fd = fd};
    return poll(&poll_fd, 1, 0) > 0;
}

/* Discards input until it ends. A socket ends with an error if the caller left events unread. After
 * other errors, as in a background job that may not read the terminal, stdin is ignored. */
static void read_input(struct hold *hold) {
    char buffer[4096];
    ssize_t n = read(hold->input_fd, buffer, sizeof buffer);
    if (n == 0 || (n < 0 && is_disconnected(hold->input_fd)))
        end_hold(hold, 0, "stdin ended");
    else if (n < 0 && errno != EINTR && errno != EAGAIN)
        hold->input_fd = -1;
}

/* A caller relies on the lock until it runs `pawl release` or closes its pipe. It knows of a signal
 * only if it has sent that signal, or has received it from the terminal too. */
static bool caller_is_unaware(const struct hold *hold, const struct signalfd_siginfo *info) {
    if (hold->is_daemon) return true;
    if (hold->input_fd < 0 || isatty(hold->input_fd) || is_disconnected(hold->input_fd))
        return false;
    return info->ssi_code != SI_KERNEL && (pid_t)info->ssi_pid != getppid();
}

static void handle_signal(struct hold *hold) {
    static const char *const names[] = {
        [SIGHUP] = "SIGHUP", [SIGINT] = "SIGINT", [SIGQUIT] = "SIGQUIT", [SIGTERM] = "SIGTERM"};
    struct signalfd_siginfo info;
    if (read(hold->signal_fd, &info, sizeof info) != sizeof info) return;

    const char *name = names[info.ssi_signo];
    if (!hold->held_since_ns || !caller_is_unaware(hold, &info)) {
        end_hold(hold, (int)info.ssi_signo, name);
        return;
    }

    char text[64];
    snprintf(text, sizeof text, "%s from pid %d ended the hold", name, (int)info.ssi_pid);
    release_lock(hold, NULL);
    handle_loss(hold, PAWL_LOST_REVOKED, text);
}

static void run_event_loop(struct hold *hold) {
    enum { EVENTS, SIGNAL, INPUT, PARENT, LISTENER, N_FDS };
    int event_fd = pawl_event_fd(hold->client);
    if (event_fd < 0) {
        handle_failure(hold, PAWL_EINTERNAL, "out of descriptors");
        return;
    }

    hold->input_from_ns = clock_after_ms(clock_now_ns(), INPUT_DELAY_MS);
    while (!hold->done) {
        int64_t now = clock_now_ns();
        bool poll_input = now >= hold->input_from_ns;
        struct pollfd poll_fds[N_FDS] = {
            {.fd = event_fd, .events = POLLIN},
            {.fd = hold->signal_fd, .events = POLLIN},
            {.fd = poll_input ? hold->input_fd : -1, .events = POLLIN},
            {.fd = hold->parent_fd, .events = 0}, /* POLLERR if the parent exits */
            {.fd = hold->listen_fd, .events = POLLIN},
        };
        int timeout_ms = clock_poll_ms(now, poll_input ? INT64_MAX : hold->input_from_ns);
        if (poll(poll_fds, N_FDS, timeout_ms) < 0) continue;

        if (poll_fds[EVENTS].revents) handle_events(hold);
        if (!hold->done && poll_fds[SIGNAL].revents) handle_signal(hold);
        if (!hold->done && poll_fds[INPUT].revents) read_input(hold);
        if (!hold->done && hold->parent_fd >= 0 && poll_fds[PARENT].revents)
            end_hold(hold, 0, "the parent process exited");
        if (!hold->done && poll_fds[LISTENER].revents &&
            (hold->release_fd = hold_socket_accept(hold->listen_fd)) >= 0)
            end_hold(hold, 0, "requested by pawl release");
        if (!hold->done && hold->output_failed) end_hold(hold, 0, "stdout cannot be written");
    }
}

/* A script learns of a loss only from `pawl release`. The remaining names of its set protect it
 * until then. */
static void keep_remaining_names(struct hold *hold) {
    int64_t deadline_ns = INT64_MAX;
    if (hold->acquire.max_hold_ms)
        deadline_ns = clock_after_ms(hold->held_since_ns, hold->acquire.max_hold_ms);

    while (hold->release_fd < 0 &&
           clock_wait_fd(hold->listen_fd, POLLIN, deadline_ns, hold->signal_fd) == 1)
        hold->release_fd = hold_socket_accept(hold->listen_fd);
}

/* --- startup --- */

/* End of input requests a release only if the caller controls when it comes. A shell gives its
 * background jobs /dev/null, which ends at once. */
static bool caller_controls_input(void) {
    struct stat st;
    if (fstat(STDIN_FILENO, &st)) return false;
    return S_ISFIFO(st.st_mode) || S_ISSOCK(st.st_mode) || isatty(STDIN_FILENO);
}

static int set_up(struct hold *hold) {
    static const int signals[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT};
    sigset_t set;
    sigemptyset(&set);
    for (size_t i = 0; i < sizeof signals / sizeof *signals; i++) {
        struct sigaction old;
        sigaction(signals[i], NULL, &old);
        if (old.sa_handler != SIG_IGN) sigaddset(&set, signals[i]); /* respect nohup */
    }

    sigprocmask(SIG_BLOCK, &set, NULL);
    signal(SIGPIPE, SIG_IGN);
    signal(SIGTTIN, SIG_IGN);

    hold->signal_fd = signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
    if (hold->signal_fd < 0)
        return log_error(EXIT_FAILED, hold->name, "out of descriptors: %s", strerror(errno));
    return 0;
}

static int open_hold_client(struct hold *hold) {
    pawl_options options;
    make_client_options(&hold->options.common, &options);
    options.flags |= PAWL_ALL_EVENTS | PAWL_KEEPS_LOST_SETS;
    if (hold->seal) options.flags |= PAWL_FENCED;
    return open_client_with(&hold->options.common, &options, hold->name, &hold->client);
}

/* Records the same metrics as `pawl run`, with the hold time as the command's duration. */
static void record_metrics(struct hold *hold, int exit_status) {
    const struct run run = {
        .options = {.name = hold->name,
                    .metrics_dir = *hold->metrics_dir ? hold->metrics_dir : NULL}};
    hold->run_result.held_ms = held_ms(hold);
    metrics_add_run(&run, &hold->run_result, exit_status);
}

static int run_hold(struct hold *hold) {
    pawl_error error = PAWL_ERROR_INIT;
    hold->start_ns = clock_now_ns();
    int code = set_up(hold);
    if (code == 0) code = open_hold_client(hold);
    if (code) return code;
    if (pawl_acquire_async(hold->client, hold->name, &hold->acquire, NULL, &hold->lock, &error))
        handle_failure(hold, error.code, error.message);
    else
        run_event_loop(hold);

    bool lost = hold->lock && hold->held_since_ns;
    if (lost && hold->is_daemon && hold->options.also.count) keep_remaining_names(hold);

    pawl_release(hold->lock, 0, NULL);
    pawl_close(hold->client);
    code = hold->output_failed ? EXIT_FAILED : hold->result.code;
    record_metrics(hold, code);
    return code;
}

/* Runs in the background process. The parent waits for one byte on parent_fd, or for an exit. */
static int run_background(struct hold *hold) {
    hold->listen_fd = hold_socket_listen(hold->handle);
    if (hold->listen_fd < 0) return EXIT_FAILED;

    int code = run_hold(hold);

    /* If `pawl release` has disconnected, the result is saved for its retry. */
    bool release_waiting = hold->release_fd >= 0 && !is_disconnected(hold->release_fd);
    bool handle_delivered = hold->held_since_ns && hold->parent_fd < 0;
    bool save_result = !release_waiting && handle_delivered;
    hold_socket_remove(hold->handle, save_result ? &hold->result : NULL);
    if (release_waiting) hold_socket_reply(hold->release_fd, &hold->result);
    return code;
}

static int run_daemon(struct hold *hold) {
    int pipe_fds[2], status;
    char byte;
    signal(SIGCHLD, SIG_DFL); /* SIG_IGN would discard the exit status */
    pid_t child = pipe2(pipe_fds, O_CLOEXEC) ? -1 : fork();
    if (child < 0)
        return log_error(EXIT_FAILED, hold->name, "cannot start a process: %s", strerror(errno));
    if (child == 0) {
        int keep[] = {pipe_fds[1]};
        /* Do not keep the calling script's pipes and file locks open. */
        close_fds_except(keep, 1);
        hold->parent_fd = pipe_fds[1];
        hold->input_fd = -1;
        return run_background(hold);
    }

    close(pipe_fds[1]);
    if (TEMP_FAILURE_RETRY(read(pipe_fds[0], &byte, 1)) == 1) return 0;
    if (TEMP_FAILURE_RETRY(waitpid(child, &status, 0)) != child) return EXIT_FAILED;
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

int cmd_hold(int argc, char **argv) {
    struct hold hold = {
        .options = {.common = COMMON_INIT, .wait_ms = PAWL_FOREVER, .conflict_code = -1},
        .acquire = PAWL_ACQUIRE_INIT,
        .caller = getppid(),
        .parent_fd = -1,
        .listen_fd = -1,
        .release_fd = -1};
    bool nonblock = false;
    const struct option_spec specs[] = {
        {"d daemon", OPT_ON, &hold.is_daemon},
        {"n nb nonblock nonblocking", OPT_ON, &nonblock},
        {"w wait timeout", OPT_DURATION, &hold.options.wait_ms},
        {"s shared", OPT_ON, &hold.options.shared},
        {"x e exclusive", OPT_OFF, &hold.options.shared},
        {"slots", OPT_NUMBER, &hold.options.slots, 1, PAWL_MAX_SLOTS},
        {"also", OPT_LIST, &hold.options.also},
        {"seal", OPT_LIST, &hold.options.seals},
        {"detach", OPT_DURATION, &hold.detach_ms, 1, DETACH_MAX_MS},
        {"ticket", OPT_TICKET, &hold.options.ticket},
        {"max-hold", OPT_DURATION, &hold.acquire.max_hold_ms, 100},
        {"metrics-dir", OPT_TEXT, &hold.options.metrics_dir},
        {"E conflict-exit-code", OPT_EXIT_CODE, &hold.options.conflict_code},
        {NULL}};
    const struct subcommand subcommand = {.name = "hold",
                                          .usage = usage,
                                          .options = specs,
                                          .common = COMMON_URL | COMMON_LOCK | COMMON_JSON,
                                          .interleaved = true,
                                          .min_operands = 1,
                                          .max_operands = 1,
                                          .operands = "NAME"};

    int code = parse_options(&subcommand, argc, argv, &hold.options.common, NULL);
    if (code != PARSE_CONTINUE) return code;

    hold.name = argv[1];
    hold.input_fd = !hold.detach_ms && caller_controls_input() ? STDIN_FILENO : -1;
    if (nonblock) hold.options.wait_ms = 0;

    if (hold.detach_ms && (hold.is_daemon || hold.acquire.max_hold_ms))
        return log_error(EXIT_FAILED, NULL,
                         "hold: --detach leaves no process for -d or --max-hold; omit them");
    if (hold.detach_ms && hold.options.seals.count)
        return log_error(EXIT_FAILED, NULL,
                         "hold: a ticket's adoption gets a new token; move --seal from --detach "
                         "to the command with --ticket");

    hold.options.name = hold.name;
    code = reject_url_as_name(hold.name);
    if (!code) code = grant_check_options(&hold.options, "hold");
    if (!code) code = nested_check(&hold.options);
    if (!code)
        code = seal_open(&hold.options.seals, hold.name, hold.options.common.url, &hold.seal);
    if (code) return code;

    grant_set_acquire_options(&hold.options, &hold.acquire);

    /* The path must be absolute, because a daemon hold may change its directory. */
    metrics_check_dir(&hold.options);
    if (hold.options.metrics_dir && !realpath(hold.options.metrics_dir, hold.metrics_dir))
        *hold.metrics_dir = 0;
    code = hold.is_daemon ? run_daemon(&hold) : run_hold(&hold);
    seal_close(hold.seal);
    return code;
}
