/* The process that the user started (see state.h). It forwards signals, stops and continues with
 * the command, and draws the status line. It kills the job if the supervisor dies or hangs.
 *
 * All signals are read from a signalfd, which identifies their sender. Signals from the terminal
 * are not forwarded if the command is in the same process group and has already received them. */
#include "base/metrics.h"
#include "cli/supervisor/process_tree.h"
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include "os/linux/syscalls.h"
#include "os/poller.h"
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    STATUS_DELAY_MS = 2000,    /* waits shorter than this show no status */
    STATUS_POLL_MS = 100,      /* interval between checks for a new status text */
    REPEAT_INTERVAL_MS = 1000, /* minimum time between two starts with --repeat */
    FAILURE_PAUSE_MS = 3000    /* after a failed run; longer than a standby's polling interval */
};

/* How long the supervisor may take to react to a closed connection before the frontend does. */
enum { REACTION_MS = 250 };

struct frontend {
    struct run *run;
    struct run_shared *shared;
    pid_t supervisor;
    int sock;
    int signal_fd;
    int timer_fd;
    int lock_fds[MAX_LOCK_FDS]; /* duplicates of the lock's descriptors */
    size_t n_lock_fds;
    unsigned shown_version; /* version of the status text that was shown last */
    bool stop_requested;    /* a signal has ended --repeat */
    int64_t start_ns;
    int64_t kill_duration_ns; /* grows with the job; 0 until the frontend has sent SIGTERM */

    /* These times are INT64_MAX while unset. */
    int64_t status_ns; /* when to update the status line */
    int64_t closed_ns; /* when the lock's connection closed */
    int64_t resume_ns; /* when to continue a stopped supervisor */
};

static int phase(const struct frontend *frontend) {
    return atomic_load(&frontend->shared->phase);
}

/* --- signals --- */

static void send_cancel(const struct frontend *frontend, int sig) {
    unsigned char message[2] = {MESSAGE_CANCEL, (unsigned char)sig};
    send(frontend->sock, message, sizeof message, MSG_NOSIGNAL | MSG_DONTWAIT);
}

static bool is_termination_signal(int sig) {
    return sig == SIGINT || sig == SIGTERM || sig == SIGHUP || sig == SIGQUIT;
}

static bool is_stop_signal(int sig) {
    return sig == SIGTSTP || sig == SIGTTIN || sig == SIGTTOU;
}

static bool fatal_by_default(int sig) {
    return !is_stop_signal(sig) && sig != SIGCONT && sig != SIGCHLD && sig != SIGURG &&
           sig != SIGWINCH;
}

/* Whether the signal ends pawl while no command is running. Application-defined signals do not:
 * a reload request must not remove a standby from the queue. */
static bool cancels_run(const struct frontend *frontend, int sig) {
    bool application_defined = sig == SIGUSR1 || sig == SIGUSR2 || sig >= SIGRTMIN;
    return fatal_by_default(sig) && !application_defined && sig != SIGPIPE &&
           !sigismember(&frontend->run->ignored, sig);
}

/* Whether the terminal sent this signal to a process group that contains the command. */
static bool reached_command(const struct frontend *frontend, const struct signalfd_siginfo *info) {
    int sig = (int)info->ssi_signo;
    if (info->ssi_code != SI_KERNEL) return false;

    pid_t group = getpgid(atomic_load(&frontend->shared->command_pid));
    if (group > 0 && group != getpgrp()) return false;

    /* On a hangup the kernel signals only the session leader. If that is this process, the command
     * has not received the signal. */
    if (sig == SIGHUP || sig == SIGCONT) return getsid(0) != getpid();
    return sig == SIGINT || sig == SIGQUIT || sig == SIGWINCH || is_stop_signal(sig);
}

/* The command's pid is valid until command_gone, which is set before the command is reaped. */
static void forward_signal(struct frontend *frontend, const struct signalfd_siginfo *info) {
    struct process command;
    if (!process_open(atomic_load(&frontend->shared->command_pid), &command)) return;

    siginfo_t queued = {.si_signo = (int)info->ssi_signo, .si_code = SI_QUEUE};
    queued.si_pid = (pid_t)info->ssi_pid;
    queued.si_uid = info->ssi_uid;
    queued.si_ptr = (void *)(uintptr_t)info->ssi_ptr;

    if (!atomic_load(&frontend->shared->command_gone))
        process_signal(command, queued.si_signo, info->ssi_code == SI_QUEUE ? &queued : NULL);
    process_close(command);
}

/* Forwards SIGCONT only if the command is still stopped. The shell's fg continues the whole group,
 * and a second SIGCONT could undo a Ctrl-Z that was typed in between. */
static void handle_continue(struct frontend *frontend) {
    sigset_t set;
    siginfo_t info;
    bool external = false;
    sigemptyset(&set);
    sigaddset(&set, SIGCONT);

    while (sigtimedwait(&set, &info, &(struct timespec){0}) == SIGCONT)
        external = external || info.si_pid != frontend->supervisor;
    if (external && phase(frontend) == PHASE_HELD &&
        process_inspect(atomic_load(&frontend->shared->command_pid)).state == 'T')
        forward_signal(frontend, &(struct signalfd_siginfo){.ssi_signo = SIGCONT});
}

/* Stops this process with `sig`, so that the shell reports the same job state as without pawl. */
static void stop_self(struct frontend *frontend, int sig) {
    sigset_t set;
    atomic_store(&frontend->shared->frontend_stopping, 1);
    if (sigismember(&frontend->run->ignored, sig)) sig = SIGSTOP;
    sigemptyset(&set);
    sigaddset(&set, sig);

    kill(getpid(), sig);
    sigprocmask(SIG_UNBLOCK, &set, NULL);
    sigprocmask(SIG_BLOCK, &set, NULL);
    handle_continue(frontend);
    atomic_store(&frontend->shared->frontend_stopping, 0);
}

/* Handles the supervisor's report that the command has stopped, by stopping this process too. The
 * report can be outdated, because the shell's fg may have continued the command since. */
static void command_stopped(struct frontend *frontend) {
    int sig = atomic_load(&frontend->shared->stop_signal);
    if (!frontend->run->terminal || !sig) return;

    /* Set the flag first, so that the supervisor wakes this process if the command continues after
     * the check. */
    atomic_store(&frontend->shared->frontend_stopping, 1);
    if (process_inspect(atomic_load(&frontend->shared->command_pid)).state == 'T')
        stop_self(frontend, sig);
    atomic_store(&frontend->shared->frontend_stopping, 0);
}

/* Without a deadline nothing takes over from a stopped supervisor, so a removed lock file or
 * --max-hold would go unnoticed. Such a supervisor is continued when a renewal would be due. */
static void schedule_resume(struct frontend *frontend) {
    siginfo_t info = {0};
    if (waitid(P_PID, (id_t)frontend->supervisor, &info, WSTOPPED | WNOHANG) || !info.si_pid)
        return;

    if (atomic_load(&frontend->shared->safe_ns) == INT64_MAX)
        frontend->resume_ns =
            clock_after_ms(clock_now_ns(), frontend->run->options.common.ttl_ms / 3);
}

/* Returns whether a signal that pawl inherited as ignored may still affect the command. The command
 * can install a handler for such a signal, for example for SIGINT in a background job. The
 * terminal's signal may even have ended the command already. That matters for --once-per, because
 * an exit with 0 after a signal must not complete the period. */
static bool command_may_handle(const struct frontend *frontend, int sig) {
    int current = phase(frontend);
    if (current == PHASE_HELD)
        return !process_ignores_signal(atomic_load(&frontend->shared->command_pid), sig);

    return current == PHASE_ENDED && frontend->run->options.period_ms &&
           frontend->shared->result.status == 0 && !atomic_load(&frontend->shared->signals_flushed);
}

static void handle_signal(struct frontend *frontend, const struct signalfd_siginfo *info) {
    int sig = (int)info->ssi_signo;
    pid_t sender = (pid_t)info->ssi_pid;
    bool from_process = info->ssi_code <= 0;
    if (from_process && (sender == getpid() || sender == frontend->supervisor)) return;
    if (sig == SIGCHLD && !from_process) {
        schedule_resume(frontend);
        return;
    }

    /* Record the signal before the command can react to it. */
    bool ignored = sigismember(&frontend->run->ignored, sig);
    bool delivered = reached_command(frontend, info);
    if (is_termination_signal(sig) && (!ignored || command_may_handle(frontend, sig))) {
        if (!ignored) frontend->stop_requested = true;
        atomic_store(&frontend->shared->group_signalled, delivered);
        atomic_store(&frontend->shared->termination_signal, sig);
    }

    int current = phase(frontend);
    if (current == PHASE_HELD) {
        if (fatal_by_default(sig)) atomic_store(&frontend->shared->signalled_ns, clock_now_ns());
        /* On a terminal, handle_continue decides whether to forward SIGCONT. */
        if (sig == SIGCONT && from_process && frontend->run->terminal) return;
        if (!delivered) forward_signal(frontend, info);
    } else if (cancels_run(frontend, sig)) {
        frontend->stop_requested = true;
        send_cancel(frontend, sig);
    } else if (current == PHASE_WAITING && is_stop_signal(sig) && !ignored) {
        stop_self(frontend, sig);
    }
}

/* Reaps orphans from earlier rounds. The supervisor and the command are reaped elsewhere, because
 * their pids must stay valid until then. */
static void reap_orphans(const struct frontend *frontend) {
    for (;;) {
        siginfo_t info = {0};
        if (waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) || !info.si_pid) return;
        if (info.si_pid == frontend->supervisor ||
            info.si_pid == atomic_load(&frontend->shared->command_pid))
            return;

        waitpid(info.si_pid, NULL, WNOHANG);
    }
}

static void read_signals(struct frontend *frontend) {
    struct signalfd_siginfo info;
    while (read(frontend->signal_fd, &info, sizeof info) == sizeof info)
        handle_signal(frontend, &info);
    reap_orphans(frontend);
}

/* --- messages from the supervisor --- */

static void receive_lock_fds(struct frontend *frontend, struct msghdr *msg) {
    struct cmsghdr *header = CMSG_FIRSTHDR(msg);
    if (!header || header->cmsg_level != SOL_SOCKET || header->cmsg_type != SCM_RIGHTS) return;

    size_t n = (header->cmsg_len - CMSG_LEN(0)) / sizeof(int);
    assert(frontend->n_lock_fds + n <= MAX_LOCK_FDS);
    memcpy(frontend->lock_fds + frontend->n_lock_fds, CMSG_DATA(header), n * sizeof(int));
    frontend->n_lock_fds += n;
}

static void clear_status(struct frontend *frontend) {
    frontend->status_ns = INT64_MAX;
    if (!atomic_load(&frontend->shared->status_shown)) return;

    report_status(frontend->run, 0, NULL);
    atomic_store(&frontend->shared->status_shown, 0);
    send(frontend->sock, &(char){MESSAGE_CLEARED}, 1, MSG_NOSIGNAL | MSG_DONTWAIT);
}

/* Returns false if the supervisor has closed the socket. */
static bool read_message(struct frontend *frontend) {
    union {
        struct cmsghdr align;
        char space[CMSG_SPACE(FDS_PER_MESSAGE * sizeof(int))];
    } control;
    char message;
    struct iovec iov = {.iov_base = &message, .iov_len = 1};
    struct msghdr msg = {.msg_iov = &iov,
                         .msg_iovlen = 1,
                         .msg_control = &control,
                         .msg_controllen = sizeof control};

    ssize_t n = recvmsg(frontend->sock, &msg, MSG_CMSG_CLOEXEC | MSG_DONTWAIT);
    if (n == 0) return false;
    if (n < 0) return errno == EAGAIN || errno == EINTR;

    receive_lock_fds(frontend, &msg);
    if (message == MESSAGE_HELD) clear_status(frontend);
    if (message == MESSAGE_STOPPED) command_stopped(frontend);
    if (message == MESSAGE_FLUSH) {
        read_signals(frontend);
        atomic_store(&frontend->shared->signals_flushed, 1);
        send(frontend->sock, &message, 1, MSG_NOSIGNAL | MSG_DONTWAIT);
    }
    return true;
}

/* --- deadlines --- */

static int64_t sigkill_time(const struct frontend *frontend, int64_t safe_ns) {
    return deadlines_frontend_kill_ns(frontend->run, safe_ns, frontend->kill_duration_ns);
}

/* Returns whether the job has a deadline. A closed connection leaves it only the grace. */
static bool get_deadline(const struct frontend *frontend, int64_t *ret_safe_ns) {
    if (phase(frontend) != PHASE_HELD) return false;

    *ret_safe_ns = atomic_load(&frontend->shared->safe_ns);
    if (frontend->closed_ns != INT64_MAX) {
        int64_t shutdown_ns = clock_after_ms(frontend->closed_ns, REACTION_MS);
        *ret_safe_ns = min_i64(*ret_safe_ns, deadlines_safe_ns(frontend->run, shutdown_ns));
    }
    return *ret_safe_ns != INT64_MAX;
}

/* Returns whether SIGTERM must still be sent before the job is killed. */
static bool needs_sigterm(const struct frontend *frontend) {
    return !frontend->run->options.kill_on_loss && !atomic_load(&frontend->shared->terminated);
}

static void arm_timer(struct frontend *frontend) {
    int64_t safe_ns, wakeup_ns = min_i64(frontend->status_ns, frontend->resume_ns);
    if (get_deadline(frontend, &safe_ns)) {
        wakeup_ns = min_i64(wakeup_ns, sigkill_time(frontend, safe_ns));
        if (needs_sigterm(frontend))
            wakeup_ns = min_i64(wakeup_ns, deadlines_frontend_term_ns(frontend->run, safe_ns));
    }
    poller_arm_timer(frontend->timer_fd, wakeup_ns);
}

static void show_status(struct frontend *frontend, int64_t now) {
    char text[sizeof frontend->shared->status_text];
    unsigned version = atomic_load(&frontend->shared->status_version);
    memcpy(text, frontend->shared->status_text, sizeof text);
    text[sizeof text - 1] = 0;
    bool consistent = version % 2 == 0 && atomic_load(&frontend->shared->status_version) == version;
    if (!report_uses_status_line(frontend->run) &&
        (!consistent || version == frontend->shown_version)) {
        /* A log line cannot be redrawn, so wait for the new text. */
        frontend->status_ns = clock_after_ms(now, STATUS_POLL_MS);
        return;
    }

    if (!consistent) *text = 0;
    frontend->shown_version = version;
    atomic_store(&frontend->shared->status_shown, 1);
    if (phase(frontend) == PHASE_WAITING)
        report_status(frontend->run, (now - frontend->start_ns) / NS_PER_MS, text);
    frontend->status_ns = clock_after_ms(now, report_status_interval_ms(frontend->run));
}

/* Returns true if the supervisor has missed its deadline and must be killed with the job. */
static bool handle_timer(struct frontend *frontend) {
    int64_t safe_ns, now = clock_now_ns();
    if (phase(frontend) != PHASE_WAITING)
        frontend->status_ns = INT64_MAX;
    else if (now >= frontend->status_ns)
        show_status(frontend, now);
    if (now >= frontend->resume_ns) {
        frontend->resume_ns = INT64_MAX;
        kill(frontend->supervisor, SIGCONT);
    }

    if (!get_deadline(frontend, &safe_ns)) return false;
    if (now >= sigkill_time(frontend, safe_ns)) return true;
    if (needs_sigterm(frontend) && now >= deadlines_frontend_term_ns(frontend->run, safe_ns) &&
        !atomic_exchange(&frontend->shared->terminated, 1)) {
        frontend->shared->result.sigterm_wall_ms = clock_wall_us() / 1000;
        frontend->kill_duration_ns =
            tree_terminate(frontend->supervisor, sigkill_time(frontend, safe_ns));
    }
    return false;
}

/* --- running the command once --- */

/* Kills the job, and optionally waits for processes that pawl has no permission to kill. */
static void kill_tree(struct frontend *frontend, bool wait_for_survivors) {
    struct run_result *result = &frontend->shared->result;
    bool reported = false;
    sigset_t chld;
    sigemptyset(&chld);
    sigaddset(&chld, SIGCHLD);

    for (;;) {
        struct tree_kill_result kill_result;
        bool dead = tree_kill(atomic_load(&frontend->shared->command_pid), &kill_result);
        if (result->status < 0) result->status = kill_result.leader_status;
        result->survivor_pid = kill_result.survivor_pid;
        if (dead || (kill_result.survivor_pid && !wait_for_survivors)) return;

        if (kill_result.survivor_pid && !reported) {
            report_survivor(frontend->run, kill_result.survivor_pid);
            reported = true;
        }
        sigtimedwait(&chld, NULL, &(struct timespec){.tv_nsec = KILL_RETRY_MS * NS_PER_MS});
    }
}

/* Ends the job in place of a supervisor that is dead or unresponsive. */
static void take_over(struct frontend *frontend, const char *reason) {
    struct run_result *result = &frontend->shared->result;
    int last_phase = phase(frontend);
    bool holds_lock =
        frontend->run->fence_only || (frontend->n_lock_fds > 0 && frontend->closed_ns == INT64_MAX);
    assert(frontend->supervisor > 0); /* kill(2) would signal other processes */
    kill(frontend->supervisor, SIGKILL);
    kill_tree(frontend, holds_lock);

    if (result->outcome != OUTCOME_LOST) { /* otherwise the supervisor recorded the first cause */
        snprintf(result->text, sizeof result->text, "%s", reason);
        result->lost_reason = METRICS_LOST_SUPERVISOR;
    }

    if (last_phase == PHASE_WAITING) {
        result->outcome = OUTCOME_NONE;
        return;
    }

    result->outcome = OUTCOME_LOST;
    result->code = PAWL_ELOST;
    result->held_ms = (clock_now_ns() - frontend->start_ns) / NS_PER_MS - result->waited_ms;
    result->ended_wall_ms = clock_wall_us() / 1000;
}

/* Leaves the process unreaped, so that its pid stays reserved. */
static bool has_ended(pid_t child, siginfo_t *ret) {
    ret->si_pid = 0;
    return waitid(P_PID, (id_t)child, ret, WEXITED | WNOHANG | WNOWAIT) == 0 && ret->si_pid;
}

static void describe_death(siginfo_t info, char *ret, size_t size) {
    if (info.si_code == CLD_EXITED) {
        snprintf(ret, size, "the supervisor process (pid %d) exited with status %d",
                 (int)info.si_pid, info.si_status);
        return;
    }

    const char *advice = "";
    if (info.si_status == SIGSYS)
        advice = "; a seccomp filter, such as systemd's SystemCallFilter=, forbids a call that "
                 "pawl needs";
    snprintf(ret, size, "the supervisor process (pid %d) was killed by signal %d (%s)%s",
             (int)info.si_pid, info.si_status, strsignal(info.si_status), advice);
}

static void monitor_supervisor(struct frontend *frontend) {
    enum { SIGNAL, SOCK, TIMER, N_FDS };
    siginfo_t death;
    bool sock_open = true;
    char reason[256];
    for (;;) {
        arm_timer(frontend);
        struct pollfd poll_fds[N_FDS + MAX_LOCK_FDS] = {
            [SIGNAL] = {.fd = frontend->signal_fd, .events = POLLIN},
            [SOCK] = {.fd = sock_open ? frontend->sock : -1, .events = POLLIN},
            [TIMER] = {.fd = frontend->timer_fd, .events = POLLIN},
        };
        size_t watched = frontend->closed_ns == INT64_MAX ? frontend->n_lock_fds : 0;
        for (size_t i = 0; i < watched; i++)
            poll_fds[N_FDS + i] = (struct pollfd){.fd = frontend->lock_fds[i], .events = POLLRDHUP};
        if (poll(poll_fds, N_FDS + watched, -1) < 0) continue;

        for (size_t i = 0; i < watched; i++)
            if (poll_fds[N_FDS + i].revents) frontend->closed_ns = clock_now_ns();
        if (poll_fds[SOCK].revents) sock_open = read_message(frontend);
        if (poll_fds[SIGNAL].revents) read_signals(frontend);
        if (has_ended(frontend->supervisor, &death)) break;
        if (poll_fds[TIMER].revents && handle_timer(frontend)) {
            snprintf(reason, sizeof reason, "the supervisor process (pid %d) was stopped or hung",
                     (int)frontend->supervisor);
            take_over(frontend, reason);
            return;
        }
    }

    if (phase(frontend) == PHASE_DONE) {
        waitpid(frontend->supervisor, NULL, 0);
        return;
    }

    describe_death(death, reason, sizeof reason);
    take_over(frontend, reason);
}

static int start_supervisor(struct frontend *frontend) {
    int pair[2];
    *frontend->shared = (struct run_shared){0};
    frontend->shared->result.status = -1;
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair)) return errno;

    frontend->supervisor = fork();
    if (frontend->supervisor == 0) {
        close(pair[0]); /* so that the frontend's exit causes EOF */
        supervisor_main(frontend->run, pair[1]);
    }

    int error = errno;
    close(pair[1]);
    frontend->sock = pair[0];
    if (frontend->supervisor > 0) return 0;

    close(frontend->sock);
    return error;
}

static int run_once(struct frontend *frontend, struct run_result *ret) {
    struct run *run = frontend->run;
    frontend->start_ns = clock_now_ns();
    frontend->status_ns = INT64_MAX;
    if (report_status_interval_ms(run))
        frontend->status_ns = clock_after_ms(frontend->start_ns, STATUS_DELAY_MS);
    frontend->closed_ns = INT64_MAX;
    frontend->resume_ns = INT64_MAX;
    frontend->kill_duration_ns = 0;
    frontend->n_lock_fds = 0;
    frontend->shown_version = 0;

    int error = start_supervisor(frontend);
    if (error)
        return log_error(EXIT_FAILED, run->options.name, "cannot start the supervisor: %s",
                         strerror(error));
    if (!run->options.repeat && !run->fence_only) {
        int kept[] = {frontend->sock, frontend->signal_fd, frontend->timer_fd, run->receipt_fd};
        silence_stdio();
        close_fds_except(kept, sizeof kept / sizeof *kept);
    }

    monitor_supervisor(frontend);
    clear_status(frontend);
    *ret = frontend->shared->result;

    /* Closing the descriptors is safe now, because the job is dead or the lock was released. */
    for (size_t i = 0; i < frontend->n_lock_fds; i++)
        close(frontend->lock_fds[i]);
    close(frontend->sock);

    int code = report_result(run, ret);
    record_outcome(run, ret, code);
    return code;
}

/* --- setup and --repeat --- */

static int set_up(struct frontend *frontend) {
    sigset_t all;
    frontend->run->frontend = getpid();
    signal(SIGCHLD, SIG_DFL); /* SIG_IGN would discard the command's exit status */
    sigemptyset(&frontend->run->ignored);
    for (int sig = 1; sig < NSIG; sig++) {
        struct sigaction action;
        if (sigaction(sig, NULL, &action) == 0 && action.sa_handler == SIG_IGN)
            sigaddset(&frontend->run->ignored, sig);
    }

    sigfillset(&all); /* a real fault or abort() is fatal even while its signal is blocked */
    sigprocmask(SIG_SETMASK, &all, &frontend->run->mask);

    int is_subreaper = 0;
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    prctl(PR_GET_CHILD_SUBREAPER, &is_subreaper);
    if (!is_subreaper)
        return log_error(EXIT_REFUSED, frontend->run->options.name,
                         "cannot supervise the command: without PR_SET_CHILD_SUBREAPER, its "
                         "children could outlive the lock; allow prctl, or update gVisor or QEMU");

    int terminal = open("/dev/tty", O_RDONLY | O_CLOEXEC | O_NOCTTY | O_NONBLOCK);
    frontend->run->terminal = terminal >= 0;
    if (terminal >= 0) close(terminal);

    frontend->shared = frontend->run->shared = mmap(
        NULL, sizeof *frontend->shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    frontend->signal_fd = signalfd(-1, &all, SFD_CLOEXEC | SFD_NONBLOCK);
    frontend->timer_fd = poller_open_timer();
    if (frontend->shared == MAP_FAILED || frontend->signal_fd < 0 || frontend->timer_fd < 0)
        return log_error(EXIT_FAILED, frontend->run->options.name,
                         "cannot start the supervisor: %s", strerror(errno));
    return 0;
}

/* Limits the rate of --repeat, and lets a standby replace a failing job. A terminating signal ends
 * the pause early. */
static void pause_before_next(struct frontend *frontend, const struct run_result *result) {
    int64_t deadline = clock_after_ms(frontend->start_ns, REPEAT_INTERVAL_MS);
    if (result->outcome == OUTCOME_RAN && result->status != 0) {
        report_failed_run(frontend->run, result, FAILURE_PAUSE_MS);
        deadline = clock_after_ms(clock_now_ns(), FAILURE_PAUSE_MS);
    }

    frontend->supervisor = 0;
    atomic_store(&frontend->shared->command_pid, 0); /* both processes have been reaped */
    reap_orphans(frontend);

    while (!frontend->stop_requested &&
           clock_wait_fd(frontend->signal_fd, POLLIN, deadline, -1) == 1) {
        struct signalfd_siginfo info;
        while (read(frontend->signal_fd, &info, sizeof info) == sizeof info)
            if (cancels_run(frontend, (int)info.ssi_signo)) frontend->stop_requested = true;
        reap_orphans(frontend);
    }
}

static bool should_repeat(const struct frontend *frontend, const struct run_result *result,
                          bool is_first) {
    if (!frontend->run->options.repeat || frontend->stop_requested) return false;

    switch (result->outcome) {
    case OUTCOME_RAN:
    case OUTCOME_LOST:
        return true;
    case OUTCOME_NOT_ACQUIRED:
        if (result->code == PAWL_EDENIED) return !is_first; /* the credentials may be rotating */
        return result->code == PAWL_EBUSY || result->code == PAWL_ETIMEOUT ||
               result->code == PAWL_EUNREACHABLE || result->code == PAWL_ELOST;
    default:
        return false;
    }
}

/* Dies of SIGINT if that signal ended the run. A shell aborts a loop only in that case, and not for
 * exit status 130. */
static void reraise_sigint(const struct run_result *result) {
    sigset_t set;
    bool interrupted = result->outcome == OUTCOME_RAN && WIFSIGNALED(result->status) &&
                       WTERMSIG(result->status) == SIGINT;
    if (!interrupted && !(result->outcome == OUTCOME_CANCELLED && result->status == SIGINT)) return;

    sigemptyset(&set);
    sigaddset(&set, SIGINT);
    signal(SIGINT, SIG_DFL);
    kill(getpid(), SIGINT);
    sigprocmask(SIG_UNBLOCK, &set, NULL);
}

int frontend_check_proc(const struct run_options *options) {
    if (tree_visible()) return 0;

    return log_error(EXIT_REFUSED, options->name,
                     "cannot supervise the command: /proc does not show the processes of this pid "
                     "namespace; run: mount -t proc proc /proc");
}

int frontend_run(struct run *run) {
    struct frontend frontend = {.run = run};
    struct run_result result = {0};
    int code = set_up(&frontend);
    if (code) return code;

    for (bool is_first = true;; is_first = false) {
        code = run_once(&frontend, &result);
        if (!should_repeat(&frontend, &result, is_first)) break;
        if (result.survivor_pid) kill_tree(&frontend, true); /* two rounds must not overlap */
        pause_before_next(&frontend, &result);
        if (frontend.stop_requested) break;
    }

    if (code == 128 + SIGINT) reraise_sigint(&result);
    return code;
}
