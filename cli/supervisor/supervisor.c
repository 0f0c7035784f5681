/* The middle process of `pawl run` (see state.h). It acquires and renews the lock, monitors the
 * command, and kills the job before the lock can expire.
 *
 * It has its own process group and blocks all signals, so that job control (Ctrl-Z, `kill %1`,
 * SIGTTOU) cannot interrupt renewals. */
#include "cli/supervisor/supervisor.h"
#include "cli/common/open.h"
#include "cli/supervisor/process_tree.h"
#include "os/clock.h"
#include "os/linux/syscalls.h"
#include "os/poller.h"
#include "pawl_private.h"
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    PERIOD_COMMIT_TIMEOUT_MS = 15000, /* longer, because a failure makes the job run again */
    MIN_RELEASE_TIMEOUT_MS = 2000,
    MAX_RELEASE_TIMEOUT_MS = 10000,
    LOST_RELEASE_TIMEOUT_MS = 200, /* shorter, because releasing a lost lock rarely succeeds */
    CLEAR_TIMEOUT_MS = 300,        /* time for the frontend to erase the status line */
    FLUSH_TIMEOUT_MS = 10000,      /* time for the frontend to handle its pending signals */
    STOPPED_POLL_MS = 100,         /* interval between checks of a stopped frontend */
    SPARE_FDS = 6,                 /* for the timer, loss notification and reading /proc */
};

/* --- communication with the frontend --- */

static void send_message(int sock, char message, int *fds, size_t n) {
    union {
        struct cmsghdr align;
        char space[CMSG_SPACE(FDS_PER_MESSAGE * sizeof(int))];
    } control = {0};
    struct iovec iov = {.iov_base = &message, .iov_len = 1};
    struct msghdr msg = {.msg_iov = &iov, .msg_iovlen = 1};
    assert(n <= FDS_PER_MESSAGE);
    if (n) {
        msg.msg_control = &control;
        msg.msg_controllen = (socklen_t)CMSG_SPACE(n * sizeof(int));
        struct cmsghdr *header = CMSG_FIRSTHDR(&msg);
        header->cmsg_level = SOL_SOCKET;
        header->cmsg_type = SCM_RIGHTS;
        header->cmsg_len = (socklen_t)CMSG_LEN(n * sizeof(int));
        memcpy(CMSG_DATA(header), fds, n * sizeof(int));
    }

    while (sendmsg(sock, &msg, MSG_NOSIGNAL) < 0 && errno == EINTR) {
    }
}

/* Reads one message without blocking. Returns the signal number of a MESSAGE_CANCEL, -1 if the
 * frontend has closed the socket, and 0 otherwise. */
static int read_frontend(const struct supervisor *self) {
    unsigned char message[2];
    ssize_t n = recv(self->sock, message, sizeof message, MSG_DONTWAIT);
    if (n <= 0) return n < 0 ? 0 : -1;
    return n == 2 && message[0] == MESSAGE_CANCEL ? message[1] : 0;
}

/* Returns whether the frontend has handled the signals that arrived before the first call. The
 * command can react to Ctrl-C before the frontend has seen the same signal. */
static bool flush_signals(struct supervisor *self) {
    if (!self->flush_requested) {
        self->flush_requested = true;
        send_message(self->sock, MESSAGE_FLUSH, NULL, 0);
        kill(self->run->frontend, SIGCONT);
    }
    return atomic_load(&self->shared->signals_flushed);
}

/* A stopped process cannot kill the job before the lock expires. The death of either process
 * therefore sends SIGCONT to the other. For the frontend it comes from a pipe: when the kernel
 * closes one end, it signals the owner of the other end. */
static void arm_death_signals(struct supervisor *self) {
    prctl(PR_SET_PDEATHSIG, SIGCONT);
    if (pipe2(self->death_pipe, O_CLOEXEC)) return; /* check_spare_fds reports the shortage */

    for (int i = 0; i < 2; i++) {
        fcntl(self->death_pipe[i], F_SETOWN, self->run->frontend);
        fcntl(self->death_pipe[i], F_SETSIG, SIGCONT);
        fcntl(self->death_pipe[i], F_SETFL, O_ASYNC);
    }
}

static void disarm_death_pipe(const struct supervisor *self) {
    for (int i = 0; i < 2; i++)
        if (self->death_pipe[i] >= 0) fcntl(self->death_pipe[i], F_SETFL, 0);
}

/* --- the lock --- */

/* The fence of `fence exec` cannot be lost. */
static bool still_held(const struct supervisor *self) {
    return self->run->fence_only || pawl_check(self->lock) == PAWL_OK;
}

/* Publishes the safe deadline and returns whether the lock is held. A lost lock keeps its last
 * deadline. */
static bool publish_deadline(struct supervisor *self) {
    int64_t now = clock_now_ns();
    int64_t remaining_ms = self->lock ? pawl_assured_ms(self->lock) : PAWL_FOREVER;
    bool held = still_held(self);
    if (held) atomic_store(&self->shared->safe_ns, clock_after_ms(now, remaining_ms));
    if (held && remaining_ms != PAWL_FOREVER)
        self->shared->result.min_remaining_ms =
            min_i64(self->shared->result.min_remaining_ms, remaining_ms);
    return held;
}

static void open_event_fds(struct supervisor *self) {
    self->timer_fd = poller_open_timer();

    /* A lock without a lease can be lost too, when its session ends. */
    if (self->lock) self->lost_fd = pawl_lost_fd(self->lock);
}

static void arm_timer(struct supervisor *self, int64_t at_ns) {
    poller_arm_timer(self->timer_fd, at_ns);
    self->armed_ns = at_ns;
}

/* `sig` is the result of read_frontend. */
static void set_cancelled(struct supervisor *self, int sig) {
    self->shared->result.outcome = OUTCOME_CANCELLED;
    self->shared->result.status = sig > 0 ? sig : SIGTERM;
}

static void set_not_acquired(struct supervisor *self, int code, const pawl_error *error) {
    struct run_result *result = &self->shared->result;
    result->outcome = OUTCOME_NOT_ACQUIRED;
    result->code = code;
    snprintf(result->text, sizeof result->text, "%s",
             *error->message ? error->message : pawl_strerror(code));

    bool text_is_used = report_prints_conflict(self->run, code) || self->run->receipt_fd >= 0;
    if ((code == PAWL_EBUSY || code == PAWL_ETIMEOUT) && text_is_used)
        progress_describe_holder(self->client, &self->run->options, result);
    if (code == PAWL_ECANCELLED) set_cancelled(self, read_frontend(self));
}

/* Returns true if the frontend is stopped and no message from it arrives within `wait_ms`. */
static bool frontend_is_stopped(const struct supervisor *self, int wait_ms) {
    struct pollfd poll_fd = {.fd = self->sock, .events = POLLIN};
    return poll(&poll_fd, 1, wait_ms) == 0 && process_inspect(self->run->frontend).state == 'T';
}

/* A longer ttl tolerates slower renewals, so it also tolerates a slower release. */
static int64_t release_timeout_ms(const struct supervisor *self) {
    int64_t renewal_interval_ms = self->run->options.common.ttl_ms / 3;
    return max_i64(MIN_RELEASE_TIMEOUT_MS, min_i64(renewal_interval_ms, MAX_RELEASE_TIMEOUT_MS));
}

/* Acquires the lock. If the user stopped pawl during the wait, the lock would be held with nothing
 * running. It is therefore released, and requested again when pawl continues. A lock that was
 * acquired with a ticket is kept, because the ticket would not work again. */
static int acquire_lock(struct supervisor *self, pawl_acquire_options *acquire_options,
                        pawl_error *error) {
    int64_t deadline = clock_after_ms(clock_now_ns(), acquire_options->wait_ms);
    for (;;) {
        int code = pawl_acquire(self->client, self->run->options.name, acquire_options, &self->lock,
                                error);
        if (code || acquire_options->ticket || !frontend_is_stopped(self, 0)) return code;
        pawl_release(self->lock, release_timeout_ms(self), NULL);
        self->lock = NULL;

        while (frontend_is_stopped(self, STOPPED_POLL_MS))
            continue;
        int64_t remaining_ms = (deadline - clock_now_ns()) / NS_PER_MS;
        if (acquire_options->wait_ms && deadline != INT64_MAX)
            acquire_options->wait_ms = remaining_ms > 0 ? remaining_ms : 1;
    }
}

/* A session lock that was granted after a wait has no usable deadline until it is verified. */
static int confirm_session(const struct supervisor *self, pawl_error *error) {
    int64_t fresh_ms = self->run->options.common.ttl_ms * 9 / 10 - self->run->margin_ms;
    if (pawl_remaining_ms(self->lock) != PAWL_FOREVER || pawl_assured_ms(self->lock) >= fresh_ms)
        return PAWL_OK;
    return pawl_verify(self->lock, 0, error);
}

/* The library's advice is to use --seal, which is impossible with a shared lock. This appends
 * advice that works. */
static void explain_missing_seal(const struct run_options *options, pawl_error *error) {
    if (error->code != PAWL_EUNSAFE || !options->common.for_correctness || !options->shared) return;

    size_t length = strlen(error->message);
    snprintf(error->message + length, sizeof error->message - length,
             " (--shared rules out --seal; omit --shared, or use --for efficiency)");
}

/* Ends the wait when the next start replaces this one, so that waiters do not accumulate. */
static int begin_period(struct supervisor *self, pawl_acquire_options *acquire_options,
                        pawl_error *error) {
    const struct run_options *options = &self->run->options;
    int code = pawl_once_period(self->client, options->period_ms, options->period_offset_ms,
                                &self->shared->result.period, error);
    acquire_options->wait_ms = min_i64(options->wait_ms, options->period_ms);

    /* An unlimited wait fails at once if the service has never replied, but this one is now
     * limited. A limited wait retries until it ends, which would hide a wrong URL for a whole
     * period. So check the connection first. */
    if (!code && options->wait_ms == PAWL_FOREVER) code = pawl_connect(self->client, 0, error);
    return code;
}

static bool open_and_acquire(struct supervisor *self) {
    pawl_options options;
    pawl_acquire_options acquire_options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    int64_t start_ns = clock_now_ns();

    make_client_options(&self->run->options.common, &options);

    /* A fence provides the safety that the service cannot guarantee. */
    if (self->run->options.seals.count) options.flags |= PAWL_FENCED;
    if (self->run->options.hold_at_least_ms) options.flags |= PAWL_DELAYS_RELEASES;
    options.flags |= PAWL_KEEPS_LOST_SETS;
    options.observe = events_observe;

    /* Listings show the frontend's pid, because only the frontend forwards signals. */
    options.pid = self->run->frontend;

    grant_set_acquire_options(&self->run->options, &acquire_options);
    acquire_options.cancel_fd = self->sock;

    int code = pawl_open(self->run->options.common.url, &options, &self->client, &error);
    if (code) explain_missing_seal(&self->run->options, &error);
    if (!code && self->run->options.period_ms) code = begin_period(self, &acquire_options, &error);
    if (!code) {
        struct progress *progress = NULL;
        if (report_status_interval_ms(self->run))
            progress = progress_start(self->client, self->run);
        code = acquire_lock(self, &acquire_options, &error);
        progress_stop(progress);
    }

    if (!code) code = confirm_session(self, &error);

    self->granted_ns = clock_now_ns();
    self->shared->result.waited_ms = (self->granted_ns - start_ns) / NS_PER_MS;
    if (code) set_not_acquired(self, code, &error);
    return code == PAWL_OK;
}

/* Returns whether the command must run. */
static bool check_period(struct supervisor *self) {
    struct run_result *result = &self->shared->result;
    if (!self->run->options.period_ms) return true;

    pawl_error error = PAWL_ERROR_INIT;
    int done = 0;
    int code = self->run->options.rerun ? pawl_once_clear(self->lock, &result->period, 0, &error)
                                        : PAWL_OK;
    if (!code) code = pawl_once_check_schedule(self->lock, &result->period, 0, &done, &error);
    if (code) set_not_acquired(self, code, &error);
    if (done) result->outcome = OUTCOME_DONE;
    if (done || code == PAWL_ESKIPPED) grant_record(&self->run->options, self->lock, result);
    return code == PAWL_OK && !done;
}

/* Stores the token in each store of --seal. Returns false at the first failure. */
static bool seal_stores(struct supervisor *self) {
    pawl_error error = PAWL_ERROR_INIT;
    const struct run_options *options = &self->run->options;
    int code = seal_apply(self->run->seal, self->lock, self->child.pid, options->command[0],
                          self->sock, &error);

    /* A stale token ends --repeat, unless it is stale because the lock has passed on. */
    if (code == PAWL_ESTALE && options->repeat && pawl_verify(self->lock, 0, NULL) != PAWL_OK)
        code = PAWL_ELOST;
    if (code) set_not_acquired(self, code, &error);
    return code == PAWL_OK;
}

/* Waits for the frontend to erase the status line before the command writes any output. */
static void wait_for_status_cleared(const struct supervisor *self) {
    struct pollfd poll_fd = {.fd = self->sock, .events = POLLIN};
    int64_t deadline = clock_after_ms(clock_now_ns(), CLEAR_TIMEOUT_MS);
    while (atomic_load(&self->shared->status_shown) &&
           poll(&poll_fd, 1, clock_poll_ms(clock_now_ns(), deadline)) > 0) {
        unsigned char message[2];
        /* A two-byte MESSAGE_CANCEL stays queued for read_frontend. */
        if (recv(self->sock, message, sizeof message, MSG_PEEK | MSG_DONTWAIT) != 1) return;
        if (recv(self->sock, message, 1, MSG_DONTWAIT) < 0) return;
    }
}

/* Records a loss. An earlier reason is not overwritten. */
static void set_lost(struct supervisor *self, int reason, const char *text) {
    struct run_result *result = &self->shared->result;
    result->outcome = OUTCOME_LOST;
    result->code = PAWL_ELOST;
    if (*result->text) return;

    result->lost_reason = reason;
    snprintf(result->text, sizeof result->text, "%s", text);
}

/* Records a failure if so little of the lease remains that the shutdown would begin at once. */
static bool check_time_remaining(struct supervisor *self) {
    int64_t safe_ns = atomic_load(&self->shared->safe_ns);
    pawl_error error = PAWL_ERROR_INIT;
    if (clock_now_ns() < deadlines_shutdown_ns(self->run, safe_ns)) return true;

    snprintf(error.message, sizeof error.message,
             "granted too late: only %lld ms of the %lld ms ttl remain, which is too short to run "
             "and stop the command; use a larger ttl",
             (long long)pawl_assured_ms(self->lock), (long long)self->run->options.common.ttl_ms);
    set_not_acquired(self, PAWL_EUNREACHABLE, &error);
    return false;
}

/* Records a failure if too few descriptors remain to monitor the job and to find its processes. */
static bool check_spare_fds(struct supervisor *self) {
    int fds[SPARE_FDS];
    int count = 0;
    while (count < SPARE_FDS && (fds[count] = fcntl(self->sock, F_DUPFD_CLOEXEC, 0)) >= 0)
        count++;
    for (int i = 0; i < count; i++)
        close(fds[i]);
    if (count == SPARE_FDS) return true;

    pawl_error error = PAWL_ERROR_INIT;
    snprintf(error.message, sizeof error.message,
             "too few file descriptors remain to supervise the command; raise ulimit -n");
    set_not_acquired(self, PAWL_EINTERNAL, &error);
    return false;
}

/* Notifies the frontend of the grant and starts the command. Returns whether it was started. */
static bool start_command(struct supervisor *self) {
    int fds[MAX_LOCK_FDS];
    struct run_result *result = &self->shared->result;
    int n = self->lock ? pawl_holding_fds(self->lock, fds, MAX_LOCK_FDS) : 0;
    if (self->lock) grant_record(&self->run->options, self->lock, result);
    result->command_pid = self->child.pid;
    if (!publish_deadline(self)) { /* --seal took too long */
        pawl_error loss = PAWL_ERROR_INIT;
        pawl_explain(self->lock, &loss);
        set_lost(self, loss.reason, "the lock was lost before the command was started");
        return false;
    }

    if (atomic_load(&self->shared->safe_ns) != INT64_MAX) arm_death_signals(self);
    if (!check_time_remaining(self) || !check_spare_fds(self)) return false;

    atomic_store(&self->shared->command_pid, self->child.pid);
    assert(atomic_load(&self->shared->safe_ns) != 0); /* the frontend enforces it from now on */
    atomic_store(&self->shared->phase, PHASE_HELD);
    for (int i = 0; i == 0 || i < n; i += FDS_PER_MESSAGE)
        send_message(self->sock, MESSAGE_HELD, fds + i, (size_t)min_i64(n - i, FDS_PER_MESSAGE));
    wait_for_status_cleared(self);
    events_report_warning(self);

    int sig = read_frontend(self);
    if (sig) {
        set_cancelled(self, sig);
        return false;
    }

    if (self->lock)
        report_progress(self->run, "held, token %lld, after %lld ms", (long long)result->token,
                        (long long)result->waited_ms);
    child_start(&self->child); /* a dead child is noticed through SIGCHLD */
    return true;
}

/* --- shutting the job down --- */

static bool shutting_down(const struct supervisor *self) {
    return self->kill_ns != INT64_MAX;
}

/* The time of the SIGKILL can only move earlier. */
static void kill_within(struct supervisor *self, int64_t ms) {
    self->kill_ns = min_i64(self->kill_ns, clock_after_ms(clock_now_ns(), ms));
}

static int64_t kill_deadline(const struct supervisor *self, int64_t kill_duration_ns) {
    return deadlines_kill_ns(self->run, atomic_load(&self->shared->safe_ns), kill_duration_ns);
}

/* Sends SIGTERM to the tree, at most once. Returns the result of tree_terminate, or 0. */
static int64_t terminate_tree(struct supervisor *self) {
    if (atomic_exchange(&self->shared->terminated, 1)) return 0;

    self->shared->result.sigterm_wall_ms = clock_wall_us() / 1000;
    return tree_terminate(getpid(), kill_deadline(self, 0));
}

/* Shuts the job down so that it is dead by the safe deadline. */
static void handle_loss(struct supervisor *self, int reason, const char *text) {
    set_lost(self, reason, text);
    self->losing = true;
    if (self->run->options.kill_on_loss) {
        kill_within(self, 0);
        return;
    }

    kill_within(self, self->run->grace_ms);
    int64_t kill_duration_ns = terminate_tree(self);
    self->kill_ns = min_i64(self->kill_ns, kill_deadline(self, kill_duration_ns));
}

/* Tries once to kill the job. The main loop retries, so that it can keep publishing the safe
 * deadline while a process survives. */
static void kill_tree(struct supervisor *self) {
    struct tree_kill_result kill_result;
    struct run_result *result = &self->shared->result;

    atomic_store(&self->shared->command_gone, 1);
    self->killing = true;
    self->tree_dead = tree_kill(self->child.pid, &kill_result);
    if (result->status < 0) result->status = kill_result.leader_status;

    if (kill_result.survivor_pid && !result->survivor_pid && still_held(self))
        report_survivor(self->run, kill_result.survivor_pid);
    result->survivor_pid = kill_result.survivor_pid;
}

static void check_lease(struct supervisor *self) {
    bool held = publish_deadline(self);
    if (self->losing) return;

    char text[560];
    events_report(self);
    events_last_error(text, sizeof text);

    int64_t now = clock_now_ns();
    bool expiring = now >= deadlines_shutdown_ns(self->run, atomic_load(&self->shared->safe_ns));
    bool frontend_gave_up = !shutting_down(self) && atomic_load(&self->shared->terminated);
    pawl_error loss = PAWL_ERROR_INIT;
    if (!held) pawl_explain(self->lock, &loss);

    if (!held && loss.reason == PAWL_LOST_EXPIRED && self->shared->result.stopped_ms) {
        snprintf(text, sizeof text, "the supervisor process (pid %d) was stopped", (int)getpid());
        handle_loss(self, METRICS_LOST_SUPERVISOR, text);
    } else if (!held) {
        handle_loss(self, loss.reason, loss.message + strlen(PAWL_LOST_PREFIX));
    } else if (expiring || frontend_gave_up) {
        handle_loss(self, PAWL_LOST_EXPIRED, *text ? text : "no renewal was confirmed in time");
    } else if (now >= self->max_hold_ns && !shutting_down(self)) {
        set_lost(self, PAWL_LOST_MAX_HOLD, "held for as long as --max-hold allows");
        kill_within(self, self->run->shutdown_ms);
        terminate_tree(self);
    }
}

/* Whether the command's end counts as caused by a signal. Signals such as SIGUSR1 usually request
 * a reload, so they count only if the command exits soon afterwards. */
static bool ended_by_signal(const struct supervisor *self) {
    int status = self->shared->result.status;
    if (WIFSIGNALED(status) || atomic_load(&self->shared->termination_signal)) return true;

    /* A wrapper, such as the shell of -c, exits with 128+n when signal n kills the real job. */
    if (WEXITSTATUS(status) > 128 && WEXITSTATUS(status) <= 128 + SIGRTMAX) return true;

    int64_t signalled_ns = atomic_load(&self->shared->signalled_ns);
    int64_t window_ms = max_i64(self->run->shutdown_ms, DEFAULT_GRACE_MS);
    return signalled_ns && clock_now_ns() < clock_after_ms(signalled_ns, window_ms);
}

/* The command has ended but descendants remain. Returns true if they may be left running. */
static bool handle_descendants(struct supervisor *self) {
    if (!flush_signals(self)) return false;
    if (!ended_by_signal(self)) return true;

    struct job_signal job = {
        .number = atomic_load(&self->shared->termination_signal),
        .group = self->child.group,
        .delivered = atomic_load(&self->shared->group_signalled),
    };
    kill_within(self, self->run->shutdown_ms);
    tree_pass_signal(getpid(), job, kill_deadline(self, 0));
    return false;
}

static int64_t next_wakeup(const struct supervisor *self) {
    int64_t now = clock_now_ns();
    int64_t wakeup_ns = shutting_down(self) ? self->kill_ns : self->max_hold_ns;
    if (self->killing) wakeup_ns = clock_after_ms(now, KILL_RETRY_MS);

    int64_t safe_ns = atomic_load(&self->shared->safe_ns);
    if (safe_ns != INT64_MAX) {
        if (!self->losing)
            wakeup_ns = min_i64(wakeup_ns, deadlines_shutdown_ns(self->run, safe_ns));
        wakeup_ns =
            min_i64(wakeup_ns, clock_after_ms(now, deadlines_poll_ms(self->run, safe_ns - now)));
    }

    if (atomic_load(&self->shared->frontend_stopping))
        wakeup_ns = min_i64(wakeup_ns, clock_after_ms(now, 10));
    return wakeup_ns;
}

/* --- monitoring the command --- */

static void command_ended(struct supervisor *self, const siginfo_t *info) {
    atomic_store(&self->shared->command_gone, 1);
    self->command_ended = true;
    if (self->shared->result.status < 0)
        self->shared->result.status =
            info->si_code == CLD_EXITED ? (info->si_status & 0xff) << 8 : info->si_status;
}

static void command_stopped(struct supervisor *self, const siginfo_t *info) {
    if (info->si_code == CLD_STOPPED) {
        atomic_store(&self->shared->stop_signal, info->si_status);
        send_message(self->sock, MESSAGE_STOPPED, NULL, 0);
    } else if (info->si_code == CLD_CONTINUED) {
        atomic_store(&self->shared->stop_signal, 0);
        if (!self->frontend_dead) kill(self->run->frontend, SIGCONT);
    }
}

/* Handles state changes of child processes.
 *
 * A stop is consumed before it is handled. Otherwise a quick fg and Ctrl-Z could produce a second
 * stop that is mistaken for the first. An exit is handled before the child is reaped, so that the
 * frontend never signals a reused pid. */
static void reap_children(struct supervisor *self) {
    siginfo_t info;
    for (;;) {
        info.si_pid = 0;
        if (waitid(P_ALL, 0, &info, WSTOPPED | WCONTINUED | WNOHANG) || !info.si_pid) break;
        if (info.si_pid == self->child.pid) command_stopped(self, &info);
    }

    for (;;) {
        info.si_pid = 0;
        if (waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT)) self->tree_dead = errno == ECHILD;
        if (info.si_pid == 0) return;
        if (info.si_pid == self->child.pid) command_ended(self, &info);
        waitpid(info.si_pid, NULL, WNOHANG);
    }
}

/* Repeats SIGCONT, because the first one may have arrived before the frontend stopped itself. */
static void wake_frontend(const struct supervisor *self) {
    if (atomic_load(&self->shared->frontend_stopping) && !atomic_load(&self->shared->stop_signal))
        kill(self->run->frontend, SIGCONT);
}

static void frontend_died(struct supervisor *self) {
    set_lost(self, METRICS_LOST_SUPERVISOR, "the main pawl process was killed");
    self->frontend_dead = true;
    atomic_store(&self->shared->frontend_stopping, 0);
    kill_within(self, 0);
}

static void read_socket(struct supervisor *self) {
    int sig = read_frontend(self);
    if (sig < 0) frontend_died(self); /* only its exit closes the socket */
    if (sig > 0 && !atomic_load(&self->shared->command_gone)) kill(self->child.pid, sig);
}

static void drain(int fd) {
    char buffer[sizeof(struct signalfd_siginfo) * 4];
    while (read(fd, buffer, sizeof buffer) > 0)
        continue;
}

static void wait_for_event(struct supervisor *self) {
    enum { CHLD, SOCK, TIMER, EXEC, LOST, N_FDS };
    struct pollfd poll_fds[N_FDS] = {
        [CHLD] = {.fd = self->signal_fd, .events = POLLIN},
        [SOCK] = {.fd = self->frontend_dead ? -1 : self->sock, .events = POLLIN},
        [TIMER] = {.fd = self->timer_fd, .events = POLLIN},
        [EXEC] = {.fd = self->child.exec_fd, .events = POLLIN},
        [LOST] = {.fd = self->losing ? -1 : self->lost_fd, .events = POLLIN},
    };
    arm_timer(self, next_wakeup(self));
    if (poll(poll_fds, N_FDS, -1) < 0) return;

    if (poll_fds[SOCK].revents) read_socket(self);
    if (poll_fds[TIMER].revents) {
        events_record_timer_delay(self);
        drain(self->timer_fd);
    }

    wake_frontend(self);
    if (poll_fds[EXEC].revents) self->shared->result.exec_errno = child_exec_errno(&self->child);
    if (poll_fds[CHLD].revents) {
        drain(self->signal_fd);
        reap_children(self);
    }
}

/* Returns when the tree is dead, when the command has exited by itself, or when the lock is lost
 * and only processes that pawl cannot kill remain. */
static void supervise(struct supervisor *self) {
    struct run_result *result = &self->shared->result;
    while (!self->tree_dead) {
        wait_for_event(self);
        if (self->tree_dead) break;

        check_lease(self);
        if (self->command_ended && !shutting_down(self) && handle_descendants(self)) break;
        if (clock_now_ns() >= self->kill_ns) kill_tree(self);
        if (result->survivor_pid && self->losing && !still_held(self)) break;
    }

    if (self->tree_dead) result->survivor_pid = 0;
    if (self->child.exec_fd >= 0) result->exec_errno = child_exec_errno(&self->child);
}

/* --- finishing the run --- */

/* Returns the signal that asked the job or its remaining descendants to end, or 0. */
static int interrupting_signal(struct supervisor *self) {
    int64_t deadline_ns = clock_after_ms(clock_now_ns(), FLUSH_TIMEOUT_MS);
    while (!flush_signals(self) && clock_wait_fd(self->sock, POLLIN, deadline_ns, -1) == 1)
        if (read_frontend(self) < 0) break;

    int sig = atomic_load(&self->shared->termination_signal);
    return !sig && shutting_down(self) ? SIGTERM : sig;
}

/* Many programs exit with 0 after a graceful shutdown, although their work is unfinished. The
 * period is therefore recorded only if no signal has asked the job to end. */
static void commit_period(struct supervisor *self) {
    struct run_result *result = &self->shared->result;
    result->interrupting_signal = interrupting_signal(self);
    if (result->interrupting_signal) return;

    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_once_commit(self->lock, &result->period, PERIOD_COMMIT_TIMEOUT_MS, &error))
        result->period_error = error;
    else
        result->period_recorded = true;
}

/* Returns how much of --hold-at-least remains. It applies once the command has been started. */
static int64_t remaining_hold_ms(const struct supervisor *self) {
    int64_t held_ms = (clock_now_ns() - self->granted_ns) / NS_PER_MS;
    if (!self->started || self->shared->result.exec_errno) return 0;
    if (!self->lock || pawl_check(self->lock) != PAWL_OK) return 0;
    return max_i64(self->run->options.hold_at_least_ms - held_ms, 0);
}

static bool uses_lease(const struct supervisor *self) {
    pawl_backend_info info = PAWL_BACKEND_INFO_INIT;
    pawl_guarantees(self->client, &info);
    return info.uses_lease;
}

/* Waits until --hold-at-least has elapsed, the lock is lost, or a signal cancels the wait. */
static void hold_minimum_time(struct supervisor *self) {
    enum { SOCK, TIMER, LOST, N_FDS };
    int64_t wakeup_ns = clock_after_ms(self->granted_ns, self->run->options.hold_at_least_ms);
    while (!atomic_load(&self->shared->termination_signal) && clock_now_ns() < wakeup_ns &&
           pawl_check(self->lock) == PAWL_OK) {
        struct pollfd poll_fds[N_FDS] = {[SOCK] = {.fd = self->sock, .events = POLLIN},
                                         [TIMER] = {.fd = self->timer_fd, .events = POLLIN},
                                         [LOST] = {.fd = self->lost_fd, .events = POLLIN}};
        arm_timer(self, wakeup_ns);
        if (poll(poll_fds, N_FDS, -1) <= 0) continue;
        if (poll_fds[LOST].revents || (poll_fds[SOCK].revents && read_frontend(self) != 0)) return;
    }
}

/* Releases the lock. The service keeps it busy for the rest of --hold-at-least, if it can. */
static int release_after_hold(struct supervisor *self, int64_t timeout_ms, pawl_error *error) {
    int64_t delay_ms = remaining_hold_ms(self);
    if (delay_ms > 0 && uses_lease(self)) {
        int code = pawl_release_after(self->lock, delay_ms, timeout_ms, error);
        pawl_lock_unref(self->lock);
        return code;
    }

    if (delay_ms > 0)
        report_warning(self->run, "released before --hold-at-least has passed, because a lock "
                                  "without a lease ends with its process");
    return pawl_release(self->lock, timeout_ms, error);
}

static void release_lock(struct supervisor *self) {
    struct run_result *result = &self->shared->result;
    pawl_error error = PAWL_ERROR_INIT;
    int code = PAWL_OK;
    if (self->lock || self->run->fence_only)
        result->held_ms = (clock_now_ns() - self->granted_ns) / NS_PER_MS;
    if (self->lock) {
        int64_t timeout_ms =
            result->outcome == OUTCOME_LOST ? LOST_RELEASE_TIMEOUT_MS : release_timeout_ms(self);
        code = release_after_hold(self, timeout_ms, &error);
        if (code && result->outcome == OUTCOME_RAN) {
            result->code = code;
            result->lost_reason = code == PAWL_ELOST ? error.reason : PAWL_LOST_REVOKED;
            result->unconfirmed =
                self->run->options.receipt || self->run->options.common.for_correctness;
            snprintf(result->text, sizeof result->text, "%s", error.message);
        }
    }

    /* If the service is unreachable, pawl_close would only retry the release. */
    if (self->client && code != PAWL_EUNREACHABLE) pawl_close(self->client);
}

static void determine_outcome(struct supervisor *self) {
    struct run_result *result = &self->shared->result;
    atomic_store(&self->shared->phase, PHASE_ENDED);

    if (result->outcome == OUTCOME_LOST) {
        result->ended_wall_ms = clock_wall_us() / 1000;
        if (self->client) progress_describe_successor(self->client, self->run);
    } else if (result->exec_errno) {
        result->outcome = OUTCOME_CANNOT_EXEC;
    } else if (atomic_load(&self->shared->terminated)) {
        /* The frontend terminated the job while the supervisor was stopped. */
        set_lost(self, PAWL_LOST_EXPIRED, "no renewal was confirmed in time");
    } else if (!still_held(self)) {
        /* The lock was lost without a shutdown of the job. That happens if both processes were
         * stopped, or if the machine was suspended. */
        set_lost(self, PAWL_LOST_EXPIRED,
                 "the command ran past the lock's last confirmed deadline");
    } else {
        result->outcome = OUTCOME_RAN;
        if (self->killing)
            report_warning(self->run, "killed descendants that did not end in time; see --grace");
        if (!self->tree_dead)
            tree_describe(getpid(), result->left_behind, sizeof result->left_behind);
        if (self->run->options.period_ms && result->status == 0) commit_period(self);
        if (remaining_hold_ms(self) > 0 && !uses_lease(self)) hold_minimum_time(self);
    }
}

static _Noreturn void finish(struct supervisor *self) {
    disarm_death_pipe(self);
    release_lock(self);
    events_report_warning(self);
    bool orphan = self->frontend_dead || getppid() != self->run->frontend;
    if (orphan)
        record_outcome(self->run, &self->shared->result,
                       report_result(self->run, &self->shared->result));
    atomic_store(&self->shared->phase, PHASE_DONE);
    _exit(0);
}

/* Kills and reaps a child that was never started, so that it does not outlive pawl. */
static void discard_child(const struct supervisor *self) {
    assert(self->child.pid > 0); /* kill(2) would signal other processes */
    atomic_store(&self->shared->command_gone, 1);
    kill(self->child.pid, SIGKILL);
    waitpid(self->child.pid, NULL, 0);
}

static void set_up(struct supervisor *self) {
    sigset_t chld;
    prctl(PR_SET_CHILD_SUBREAPER, 1);

    /* The supervisor has its own name, so that `killall pawl` kills only the frontend. */
    prctl(PR_SET_NAME, SUPERVISOR_NAME);
    if (getppid() != self->run->frontend) _exit(0);
    int error = child_fork(self->run, &self->child);
    setpgid(0, 0); /* after the fork, so the command stays in the frontend's group */
    if (error) {
        snprintf(self->shared->result.text, sizeof self->shared->result.text, "cannot fork: %s",
                 strerror(error));
        atomic_store(&self->shared->phase, PHASE_DONE);
        _exit(0);
    }

    silence_stdio();
    int kept[] = {self->sock, self->child.start_fd, self->child.exec_fd, self->run->receipt_fd};
    if (!self->run->fence_only) close_fds_except(kept, sizeof kept / sizeof *kept);

    sigemptyset(&chld);
    sigaddset(&chld, SIGCHLD);
    self->signal_fd = signalfd(-1, &chld, SFD_CLOEXEC | SFD_NONBLOCK);

    /* The library publishes this name as the holder's command, which `pawl who` shows. */
    const char *command = self->run->options.command[0];
    const char *slash = strrchr(command, '/');
    program_invocation_short_name = (char *)(slash && slash[1] ? slash + 1 : command);
}

_Noreturn void supervisor_main(struct run *run, int sock) {
    struct supervisor self = {
        .run = run,
        .shared = run->shared,
        .sock = sock,
        .lost_fd = -1,
        .death_pipe = {-1, -1},
        .timer_fd = -1,
        .max_hold_ns = INT64_MAX,
        .kill_ns = INT64_MAX,
        .granted_ns = clock_now_ns(),
    };
    self.shared->result.period = (pawl_period)PAWL_PERIOD_INIT;
    self.shared->result.min_remaining_ms = INT64_MAX;
    set_up(&self);
    if (!run->fence_only &&
        !(open_and_acquire(&self) && check_period(&self) && seal_stores(&self))) {
        discard_child(&self);
        finish(&self);
    }

    if (run->options.max_hold_ms)
        self.max_hold_ns = clock_after_ms(self.granted_ns, run->options.max_hold_ms);
    self.started = start_command(&self);
    if (self.started) {
        open_event_fds(&self);
        supervise(&self);
        determine_outcome(&self);
    } else {
        discard_child(&self);
    }
    finish(&self);
}
