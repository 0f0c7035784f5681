/* supervisor.c: the middle process of `pawl run`: takes the lock, keeps it, watches CMD, and sees
 * to it that the tree is dead before anybody else can have the lock. See state.h for the whole.
 *
 * It is in a process group of its own and blocks every signal: what a terminal sends to its
 * foreground group, what kill %1 sends, and SIGTTOU for a message from the background must never
 * stop or end the one who renews. */
#include "cli/supervisor/supervisor.h"
#include "cli/common/open.h"
#include "cli/supervisor/process_tree.h"
#include "os/clock.h"
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/pidfd.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    RELEASE_MS = 2000,     /* for the last question to the service */
    LOST_MS = 200,         /* the same when there is little to hope for */
    CLEAR_MS = 300,        /* for front to erase the waiting line */
    LOOK_MS = 100,         /* whether front continues */
    KILL_EACH_NS = 100000, /* what a large tree needs on top of the kill time, for each process */
    MOST_FDS = 16
};

/* --- to front --- */

static void send_fds(int sock, char message, int *fds, size_t n) {
    union {
        struct cmsghdr align;
        char space[CMSG_SPACE(MOST_FDS * sizeof(int))];
    } control = {0};
    struct iovec iov = {.iov_base = &message, .iov_len = 1};
    struct msghdr msg = {.msg_iov = &iov, .msg_iovlen = 1};
    if (n) {
        msg.msg_control = &control;
        msg.msg_controllen = CMSG_SPACE(n * sizeof(int));
        struct cmsghdr *header = CMSG_FIRSTHDR(&msg);
        header->cmsg_level = SOL_SOCKET;
        header->cmsg_type = SCM_RIGHTS;
        header->cmsg_len = CMSG_LEN(n * sizeof(int));
        memcpy(CMSG_DATA(header), fds, n * sizeof(int));
    }
    while (sendmsg(sock, &msg, MSG_NOSIGNAL) < 0 && errno == EINTR) {
    }
}

/* A message of front: 0: none, -1: front is gone, else the signal with which to leave. */
static int read_frontend(const struct holder *h) {
    unsigned char message[2];
    ssize_t n = recv(h->sock, message, sizeof message, MSG_DONTWAIT);
    if (n <= 0) return n < 0 ? 0 : -1;
    return n == 2 && message[0] == MESSAGE_CANCEL ? message[1] : 0;
}

/* --- the lock --- */

/* A guard (guard exec) cannot be lost. */
static bool still_held(const struct holder *h) {
    return h->run->guard_only || pawl_check(h->lock) == PAWL_OK;
}

/* Publishes the safe deadline. A lost lock keeps its last deadline. */
static bool look_at_lock(struct holder *h) {
    int64_t now = clock_now_ns();
    int64_t left = h->lock ? pawl_assured_ms(h->lock) : PAWL_FOREVER;
    bool held = still_held(h);
    if (held) atomic_store(&h->shared->safe_ns, clock_after_ms(now, left));
    if (held && left != PAWL_FOREVER)
        h->shared->result.least_left_ms = min_i64(h->shared->result.least_left_ms, left);
    return held;
}

static void open_timers(struct holder *h) {
    h->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    /* without a lease as well: a session may end */
    if (h->lock) h->lost_fd = pawl_lost_fd(h->lock);
}

static void arm(struct holder *h, int64_t at_ns) {
    clock_arm_timer(h->timer_fd, at_ns);
    h->armed_ns = at_ns;
}

static void not_taken(struct holder *h, int code, const pawl_error *error) {
    struct run_result *result = &h->shared->result;
    result->outcome = OUTCOME_NOT_TAKEN;
    result->code = code;
    snprintf(result->text, sizeof result->text, "%s",
             *error->message ? error->message : pawl_strerror(code));
    if (code == PAWL_EBUSY || code == PAWL_ETIMEOUT) watch_name_holder(h->client, h->run, code);
    if (code != PAWL_ECANCELLED) return;
    result->outcome = OUTCOME_CANCELLED;
    int sig = read_frontend(h);
    result->status = sig > 0 ? sig : SIGTERM;
}

/* Stopped, and had nothing to say before that. */
static bool frontend_sleeps(const struct holder *h, int wait_ms) {
    struct pollfd p = {.fd = h->sock, .events = POLLIN};
    return poll(&p, 1, wait_ms) == 0 &&
           process_state(h->run->frontend, NULL, NULL, NULL, NULL) == 'T';
}

/* A job that was stopped (^Z) while it waited would keep the lock and run nothing: its turn goes to
 * the next one, and it lines up again when it continues. */
static int acquire(struct holder *h, pawl_acquire_options *how, pawl_error *error) {
    int64_t deadline = clock_after_ms(clock_now_ns(), how->wait_ms);
    for (;;) {
        int code = pawl_acquire(h->client, h->run->options.name, how, &h->lock, error);
        if (code || !frontend_sleeps(h, 0)) return code;
        pawl_release(h->lock, RELEASE_MS, NULL);
        h->lock = NULL;
        while (frontend_sleeps(h, LOOK_MS))
            continue;
        int64_t remaining_ms = (deadline - clock_now_ns()) / NS_PER_MS;
        if (how->wait_ms && deadline != INT64_MAX)
            how->wait_ms = remaining_ms > 0 ? remaining_ms : 1;
    }
}

/* A session lock that was granted after a wait has no usable deadline until it is verified. */
static int confirm_session(const struct holder *h, pawl_error *error) {
    int64_t fresh_ms = h->run->options.common.ttl_ms * 9 / 10 - h->run->margin_ms;
    if (pawl_remaining_ms(h->lock) != PAWL_FOREVER || pawl_assured_ms(h->lock) >= fresh_ms)
        return PAWL_OK;
    return pawl_verify(h->lock, 0, error);
}

static bool take(struct holder *h) {
    pawl_options options;
    pawl_acquire_options how = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    int64_t began = clock_now_ns();
    make_client_options(&h->run->options.common, &options);
    /* A guard provides the safety that the service cannot guarantee. */
    if (h->run->options.seals.count) options.for_correctness = 0;
    options.observe = holder_observe;
    /* whoever is told to kill it must reach the one that passes signals on */
    options.pid = h->run->frontend;
    options.observe_data = h;
    how.wait_ms = h->run->options.wait_ms;
    how.shared = h->run->options.shared;
    how.cancel_fd = h->sock;
    int code = pawl_open(h->run->options.common.url, &options, &h->client, &error);
    if (!code) {
        struct watcher *watcher = NULL;
        if (waiting_each_ms(h->run)) watcher = watch_start(h->client, h->run);
        code = acquire(h, &how, &error);
        watch_stop(watcher);
    }
    if (!code) code = confirm_session(h, &error);
    h->granted_ns = clock_now_ns();
    h->shared->result.waited_ms = (h->granted_ns - began) / NS_PER_MS;
    if (code) not_taken(h, code, &error);
    return code == PAWL_OK;
}

/* The resource learns the token before the command can run; if it refuses, the lock goes back. */
static bool seal(struct holder *h) {
    pawl_error error = PAWL_ERROR_INIT;
    const struct run_options *options = &h->run->options;
    int code = PAWL_OK;

    for (int i = 0; code == PAWL_OK && i < options->seals.count; i++)
        code = seal_raise(h->run->seals[i], pawl_token(h->lock), h->child.pid, options->command[0],
                          h->sock, &error);
    if (code) not_taken(h, code, &error);
    return code == PAWL_OK;
}

/* Front must have erased its line before the command can write. */
static void clear_line(const struct holder *h) {
    struct pollfd p = {.fd = h->sock, .events = POLLIN};
    int64_t deadline = clock_after_ms(clock_now_ns(), CLEAR_MS);
    while (atomic_load(&h->shared->line_shown) &&
           poll(&p, 1, clock_poll_ms(clock_now_ns(), deadline)) > 0) {
        unsigned char message[2];
        /* leave it to others */
        if (recv(h->sock, message, sizeof message, MSG_PEEK | MSG_DONTWAIT) != 1) return;
        if (recv(h->sock, message, 1, MSG_DONTWAIT) < 0) return;
    }
}

/* The first reason counts. */
static void set_lost(struct holder *h, int reason, const char *text) {
    struct run_result *result = &h->shared->result;
    result->outcome = OUTCOME_LOST;
    result->code = PAWL_ELOST;
    if (!*result->text) result->lost_reason = reason;
    if (!*result->text) snprintf(result->text, sizeof result->text, "%s", text);
}

/* A command that would be told to end at once is not started. */
static bool in_time(struct holder *h) {
    int64_t safe = atomic_load(&h->shared->safe_ns);
    pawl_error error = PAWL_ERROR_INIT;
    if (clock_now_ns() < told_at(h->run, safe)) return true;
    snprintf(error.message, sizeof error.message,
             "granted too late: %lld ms are left of a ttl of %lld ms, no more than the command may "
             "need to end; "
             "use a larger ttl",
             (long long)pawl_assured_ms(h->lock), (long long)h->run->options.common.ttl_ms);
    not_taken(h, PAWL_EUNREACHABLE, &error);
    return false;
}

/* Granted: tells front, and lets the command go. */
static bool start_command(struct holder *h) {
    int fds[MOST_FDS];
    struct run_result *result = &h->shared->result;
    int n = h->lock ? pawl_holding_fds(h->lock, fds, MOST_FDS) : 0;
    if (h->lock) result->token = pawl_token(h->lock);
    result->cmd = h->child.pid;
    if (!look_at_lock(h)) { /* --seal took too long */
        set_lost(h, holder_lost_reason(PAWL_LOST_EXPIRED),
                 "the lock was lost before the command was started");
        return false;
    }
    if (!in_time(h)) return false;
    atomic_store(&h->shared->cmd, h->child.pid);
    atomic_store(&h->shared->phase, PHASE_HELD);
    send_fds(h->sock, MESSAGE_HELD, fds, n > 0 ? (size_t)n : 0);
    clear_line(h);
    holder_tell_warning(h);
    int sig = read_frontend(h); /* -1 is for the loop, which kills */
    if (sig > 0) {
        result->outcome = OUTCOME_CANCELLED;
        result->status = sig;
        return false;
    }
    if (h->lock)
        report_progress(h->run, "held, token %lld, after %lld ms", (long long)result->token,
                        (long long)result->waited_ms);
    child_go(&h->child, result->token); /* a failure shows as the end of CMD */
    return true;
}

/* --- shutting the job down --- */

static bool shutting_down(const struct holder *h) {
    return h->kill_ns != INT64_MAX;
}

/* The time of the SIGKILL only ever moves closer. */
static void kill_within(struct holder *h, int64_t ms) {
    h->kill_ns = min_i64(h->kill_ns, clock_after_ms(clock_now_ns(), ms));
}

/* Sends SIGTERM to the tree, at most once. Returns the number of processes signalled. */
static size_t terminate_tree(struct holder *h) {
    if (atomic_exchange(&h->shared->terminated, 1)) return 0;

    h->shared->result.told_wall_ms = clock_wall_us() / 1000;
    return tree_terminate(getpid());
}

/* Shuts the job down so that it is dead by the safe deadline. */
static void handle_loss(struct holder *h, int reason, const char *text) {
    set_lost(h, reason, text);
    h->losing = true;
    if (h->run->options.kill_at_once) {
        kill_within(h, 0);
        return;
    }

    kill_within(h, h->run->grace_ms);
    int64_t processes = (int64_t)terminate_tree(h);
    int64_t needed_ns = h->run->kill_ms * NS_PER_MS + processes * KILL_EACH_NS;
    h->kill_ns = min_i64(h->kill_ns, atomic_load(&h->shared->safe_ns) - needed_ns);
}

/* One attempt. The main loop retries, so that renewals are published while a process survives. */
static void kill_tree(struct holder *h) {
    struct tree_death death;
    struct run_result *result = &h->shared->result;

    atomic_store(&h->shared->cmd_gone, 1);
    h->killing = true;
    h->tree_dead = tree_kill(h->child.pid, &death);
    if (result->status < 0) result->status = death.leader_status;

    if (death.spared_pid && !result->spared_pid && still_held(h))
        report_survivor(h->run, death.spared_pid);
    result->spared_pid = death.spared_pid;
}

static void check_lease(struct holder *h) {
    bool held = look_at_lock(h);
    if (h->losing) return;

    char text[560];
    holder_tell_doubt(h);
    holder_doubt(text, sizeof text);

    int64_t now = clock_now_ns();
    bool expiring = now >= told_at(h->run, atomic_load(&h->shared->safe_ns));
    bool frontend_gave_up = !shutting_down(h) && atomic_load(&h->shared->terminated);
    if (!held && h->shared->result.stopped_ms) {
        snprintf(text, sizeof text, "the process that renews (pid %d) was stopped", (int)getpid());
        handle_loss(h, METRICS_LOST_SUPERVISOR, text);
    } else if (!held) {
        handle_loss(h, holder_lost_reason(PAWL_LOST_REVOKED),
                    *text ? text : "the service no longer lists this client as the holder");
    } else if (expiring || frontend_gave_up) {
        handle_loss(h, PAWL_LOST_EXPIRED, *text ? text : "no renewal was confirmed in time");
    } else if (now >= h->max_hold_ns && !shutting_down(h)) {
        set_lost(h, PAWL_LOST_MAX_HOLD, "held for as long as --max-hold allows");
        kill_within(h, h->run->shutdown_ms);
        terminate_tree(h);
    }
}

/* Whether the command's end counts as caused by a signal. Signals such as SIGUSR1 usually request
 * a reload, so they count only if the command exits soon afterwards. */
static bool ended_by_signal(const struct holder *h) {
    int status = h->shared->result.status;
    if (WIFSIGNALED(status) || atomic_load(&h->shared->asked_to_end)) return true;

    /* A wrapper, such as the shell of -c, exits with 128+n when signal n kills the real job. */
    if (WEXITSTATUS(status) > 128 && WEXITSTATUS(status) <= 128 + SIGRTMAX) return true;

    int64_t signalled_ns = atomic_load(&h->shared->signalled_ns);
    int64_t window_ms = max_i64(h->run->shutdown_ms, DEFAULT_GRACE_MS);
    return signalled_ns && clock_now_ns() < clock_after_ms(signalled_ns, window_ms);
}

/* The command has ended but descendants remain. Returns true if they may be left running. */
static bool settle_descendants(struct holder *h) {
    /* The command can react to Ctrl-C before the frontend has seen the same signal. */
    if (!h->flush_requested) {
        h->flush_requested = true;
        send_fds(h->sock, MESSAGE_FLUSH, NULL, 0);
        kill(h->run->frontend, SIGCONT);
    }
    if (!atomic_load(&h->shared->signals_flushed)) return false;
    if (!ended_by_signal(h)) return true;

    struct job_signal job = {
        .number = atomic_load(&h->shared->asked_to_end),
        .group = h->child.group,
        .delivered = atomic_load(&h->shared->group_signalled),
    };
    kill_within(h, h->run->shutdown_ms);
    tree_pass_signal(getpid(), job);
    return false;
}

static int64_t next_wakeup(const struct holder *h) {
    int64_t now = clock_now_ns();
    int64_t at = shutting_down(h) ? h->kill_ns : h->max_hold_ns;
    if (h->killing) at = clock_after_ms(now, KILL_RETRY_MS);

    int64_t safe = atomic_load(&h->shared->safe_ns);
    if (safe != INT64_MAX) {
        if (!h->losing) at = min_i64(at, told_at(h->run, safe));
        at = min_i64(at, clock_after_ms(now, look_each_ms(h->run, safe - now)));
    }

    if (atomic_load(&h->shared->frontend_stops)) at = min_i64(at, clock_after_ms(now, 10));
    return at;
}

/* --- CMD and its tree --- */

static void command_ended(struct holder *h, const siginfo_t *info) {
    atomic_store(&h->shared->cmd_gone, 1);
    h->command_ended = true;
    if (h->shared->result.status < 0)
        h->shared->result.status =
            info->si_code == CLD_EXITED ? (info->si_status & 0xff) << 8 : info->si_status;
}

static void command_stopped(struct holder *h, const siginfo_t *info) {
    if (info->si_code == CLD_STOPPED) {
        atomic_store(&h->shared->stop_signal, info->si_status);
        send_fds(h->sock, MESSAGE_STOPPED, NULL, 0);
    } else if (info->si_code == CLD_CONTINUED) {
        atomic_store(&h->shared->stop_signal, 0);
        if (!h->frontend_dead) kill(h->run->frontend, SIGCONT);
    }
}

/* A stop is taken before anything is done about it, or the next one could be taken for it: the
 * message wakes front, and fg and another ^Z may come before we run again. The dead are looked at
 * before they are reaped: until then front may signal CMD by its pid. */
static void reap(struct holder *h) {
    siginfo_t info;
    while (info.si_pid = 0,
           waitid(P_ALL, 0, &info, WSTOPPED | WCONTINUED | WNOHANG) == 0 && info.si_pid)
        if (info.si_pid == h->child.pid) command_stopped(h, &info);
    for (;;) {
        info.si_pid = 0;
        if (waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT)) h->tree_dead = errno == ECHILD;
        if (info.si_pid == 0) return;
        if (info.si_pid == h->child.pid) command_ended(h, &info);
        waitpid(info.si_pid, NULL, WNOHANG);
    }
}

/* CMD continued while front was on its way to stop itself: the signal may have come too early. */
static void wake_frontend(const struct holder *h) {
    if (atomic_load(&h->shared->frontend_stops) && !atomic_load(&h->shared->stop_signal))
        kill(h->run->frontend, SIGCONT);
}

static void frontend_died(struct holder *h) {
    set_lost(h, METRICS_LOST_SUPERVISOR, "the process that you started was killed");
    h->frontend_dead = true;
    atomic_store(&h->shared->frontend_stops, 0);
    kill_within(h, 0);
}

static void read_socket(struct holder *h) {
    int sig = read_frontend(h);
    if (sig < 0) h->sock_closed = true; /* the pidfd follows */
    if (sig > 0 && !atomic_load(&h->shared->cmd_gone)) kill(h->child.pid, sig);
}

static void drain(int fd) {
    char buffer[sizeof(struct signalfd_siginfo) * 4];
    while (read(fd, buffer, sizeof buffer) > 0)
        continue;
}

static void wait_for_event(struct holder *h) {
    enum { CHLD, SOCK, FRONTEND, TIMER, EXEC, LOST, N };
    struct pollfd p[N] = {
        [CHLD] = {.fd = h->signal_fd, .events = POLLIN},
        [SOCK] = {.fd = h->sock_closed ? -1 : h->sock, .events = POLLIN},
        [FRONTEND] = {.fd = h->frontend_dead ? -1 : h->frontend_fd, .events = POLLIN},
        [TIMER] = {.fd = h->timer_fd, .events = POLLIN},
        [EXEC] = {.fd = h->child.exec, .events = POLLIN},
        [LOST] = {.fd = h->losing ? -1 : h->lost_fd, .events = POLLIN},
    };
    arm(h, next_wakeup(h));
    if (poll(p, N, -1) < 0) return;

    if (p[FRONTEND].revents) frontend_died(h);
    if (p[TIMER].revents) {
        holder_note_lateness(h);
        drain(h->timer_fd);
    }
    wake_frontend(h);
    if (p[EXEC].revents) h->shared->result.exec_errno = child_exec_errno(&h->child);
    if (p[SOCK].revents) read_socket(h);
    if (p[CHLD].revents) {
        drain(h->signal_fd);
        reap(h);
    }
}

/* Returns when the tree is dead, when the command has exited by itself, or when the lock is lost
 * and only processes that we may not kill remain. */
static void supervise(struct holder *h) {
    struct run_result *result = &h->shared->result;
    while (!h->tree_dead) {
        wait_for_event(h);
        if (h->tree_dead) break;

        check_lease(h);
        if (h->command_ended && !shutting_down(h) && settle_descendants(h)) break;
        if (clock_now_ns() >= h->kill_ns) kill_tree(h);
        if (result->spared_pid && h->losing && !still_held(h)) break;
    }

    if (h->tree_dead) result->spared_pid = 0;
    if (h->child.exec >= 0) result->exec_errno = child_exec_errno(&h->child);
}

/* --- the end --- */

/* --hold-at-least: until then, until the lock is lost, or until front says that the user has had
 * enough. */
static void hold_on(struct holder *h) {
    enum { SOCK, FRONTEND, TIMER, LOST, N };
    int64_t at = clock_after_ms(h->granted_ns, h->run->options.hold_at_least_ms);
    while (!atomic_load(&h->shared->asked_to_end) && clock_now_ns() < at &&
           pawl_check(h->lock) == PAWL_OK) {
        struct pollfd p[N] = {[SOCK] = {.fd = h->sock_closed ? -1 : h->sock, .events = POLLIN},
                              [FRONTEND] = {.fd = h->frontend_fd, .events = POLLIN},
                              [TIMER] = {.fd = h->timer_fd, .events = POLLIN},
                              [LOST] = {.fd = h->lost_fd, .events = POLLIN}};
        arm(h, at);
        if (poll(p, N, -1) <= 0) continue;
        if (p[FRONTEND].revents || p[LOST].revents || (p[SOCK].revents && read_frontend(h) != 0))
            return;
    }
}

static void let_go(struct holder *h) {
    struct run_result *result = &h->shared->result;
    pawl_error error = PAWL_ERROR_INIT;
    int code = PAWL_OK;
    if (h->lock || h->run->guard_only)
        result->held_ms = (clock_now_ns() - h->granted_ns) / NS_PER_MS;
    if (h->lock) {
        code =
            pawl_release(h->lock, result->outcome == OUTCOME_LOST ? LOST_MS : RELEASE_MS, &error);
        if (code && result->outcome == OUTCOME_RAN) {
            result->code = code;
            result->lost_reason = holder_lost_reason(PAWL_LOST_REVOKED);
            result->unproven = h->run->options.receipt || h->run->options.common.for_correctness;
            snprintf(result->text, sizeof result->text, "%s", error.message);
        }
    }
    /* else it would only try once more */
    if (h->client && code != PAWL_EUNREACHABLE) pawl_close(h->client);
}

static void conclude(struct holder *h) {
    struct run_result *result = &h->shared->result;
    bool interrupted = result->outcome == OUTCOME_LOST;
    atomic_store(&h->shared->phase, PHASE_ENDED);

    if (interrupted) {
        result->gone_wall_ms = clock_wall_us() / 1000;
        if (h->client) watch_name_successor(h->client, h->run);
    } else if (result->exec_errno) {
        result->outcome = OUTCOME_CANNOT_EXEC;
    } else if (atomic_load(&h->shared->terminated)) { /* by the frontend, while we were stopped */
        set_lost(h, PAWL_LOST_EXPIRED, "no renewal was confirmed in time");
    } else if (!still_held(h)) { /* both processes were stopped, or the machine slept */
        set_lost(h, PAWL_LOST_EXPIRED,
                 "the command ran past the time for which the lock was proven");
    } else {
        result->outcome = OUTCOME_RAN;
        if (h->killing)
            report_warning(h->run, "killed descendants that did not end in time; see --grace");
        if (!h->tree_dead) tree_names(getpid(), result->left_behind, sizeof result->left_behind);
        if (h->run->options.hold_at_least_ms) hold_on(h);
    }
}

static _Noreturn void finish(struct holder *h) {
    let_go(h);
    holder_tell_warning(h);
    bool orphan = h->frontend_dead || getppid() != h->run->frontend;
    if (orphan) record_outcome(h->run, &h->shared->result, report_end(h->run, &h->shared->result));
    atomic_store(&h->shared->phase, PHASE_DONE);
    _exit(0);
}

/* It was never told to go; whoever waits for us must not find it left behind. */
static void drop_command(const struct holder *h) {
    kill(h->child.pid, SIGKILL);
    waitpid(h->child.pid, NULL, 0);
}

static void set_up(struct holder *h) {
    sigset_t chld;
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    prctl(PR_SET_NAME, SUPERVISOR_NAME); /* killall of one name should not hit both watchers */
    h->frontend_fd = pidfd_open(h->run->frontend, 0);
    if (h->frontend_fd < 0 || getppid() != h->run->frontend) _exit(0);
    int error = child_fork(h->run, &h->child);
    setpgid(0, 0); /* not earlier: CMD stays in front's group */
    if (error) {
        snprintf(h->shared->result.text, sizeof h->shared->result.text, "cannot fork: %s",
                 strerror(error));
        atomic_store(&h->shared->phase, PHASE_DONE);
        _exit(0);
    }
    drop_stdio();
    int kept[] = {h->sock, h->frontend_fd, h->child.go, h->child.exec, h->run->receipt_fd};
    if (!h->run->guard_only) keep_only(kept, sizeof kept / sizeof *kept);
    sigemptyset(&chld);
    sigaddset(&chld, SIGCHLD);
    h->signal_fd = signalfd(-1, &chld, SFD_CLOEXEC | SFD_NONBLOCK);
    const char *command = h->run->options.command[0], *slash = strrchr(command, '/');
    /* what who shows */
    program_invocation_short_name = (char *)(slash && slash[1] ? slash + 1 : command);
}

_Noreturn void holder_main(struct run *run, int sock) {
    struct holder h = {
        .run = run,
        .shared = run->shared,
        .sock = sock,
        .lost_fd = -1,
        .timer_fd = -1,
        .max_hold_ns = INT64_MAX,
        .kill_ns = INT64_MAX,
        .granted_ns = clock_now_ns(),
    };
    h.shared->result.status = -1;
    h.shared->result.least_left_ms = INT64_MAX;
    set_up(&h);
    if (!run->guard_only && !(take(&h) && seal(&h))) {
        drop_command(&h);
        finish(&h);
    }
    if (run->options.max_hold_ms)
        h.max_hold_ns = clock_after_ms(h.granted_ns, run->options.max_hold_ms);
    if (start_command(&h)) {
        open_timers(&h);
        supervise(&h);
        conclude(&h);
    } else {
        drop_command(&h);
    }
    finish(&h);
}
