/* frontend.c: the process that the user sees: passes signals on, stops and continues as CMD does,
 * draws the waiting line, and kills the tree when the holder is killed or hangs. See state.h for
 * the whole.
 *
 * Every signal is blocked and read from a signalfd, which tells where it came from: what the
 * terminal sent (SI_KERNEL), CMD got as well, being in the same group, and must not get twice. */
#include "base/metrics.h"
#include "cli/supervisor/process_tree.h"
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/pidfd.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <unistd.h>

enum { LINE_AFTER_MS = 2000, TEXT_MS = 100, MOST_FDS = 16, PAUSE_MS = 1000 };

/* How long the supervisor may take to react to a closed connection before the frontend does. */
enum { REACTION_MS = 250 };

struct frontend {
    struct run *run;
    struct run_shared *shared;
    pid_t holder;
    int sock, holder_fd, signal_fd, timer_fd;
    int fds[MOST_FDS]; /* duplicates of the lock's descriptors */
    size_t n_fds;
    int64_t began_ns, line_ns; /* line_ns: when to draw the waiting line; INT64_MAX: never */
    unsigned line_version;     /* of the text that it had last */
    int64_t closed_ns;         /* when the lock's connection closed; INT64_MAX: it has not */
    int64_t resume_ns;         /* when to continue a stopped supervisor; INT64_MAX: never */
    bool stop;                 /* --repeat: the user has had enough */
};

static int phase(const struct frontend *f) {
    return atomic_load(&f->shared->phase);
}

/* --- signals --- */

static void send_cancel(const struct frontend *f, int sig) {
    unsigned char message[2] = {MESSAGE_CANCEL, (unsigned char)sig};
    send(f->sock, message, sizeof message, MSG_NOSIGNAL | MSG_DONTWAIT);
}

static bool ends(int sig) {
    return sig == SIGINT || sig == SIGTERM || sig == SIGHUP || sig == SIGQUIT;
}
static bool stops(int sig) {
    return sig == SIGTSTP || sig == SIGTTIN || sig == SIGTTOU;
}

static bool fatal_by_default(int sig) {
    return !stops(sig) && sig != SIGCONT && sig != SIGCHLD && sig != SIGURG && sig != SIGWINCH;
}

/* Whether the signal ends pawl while no command is running. Application-defined signals do not:
 * a reload request must not remove a standby from the queue. */
static bool cancels(const struct frontend *f, int sig) {
    bool application_defined = sig == SIGUSR1 || sig == SIGUSR2 || sig >= SIGRTMIN;
    return fatal_by_default(sig) && !application_defined && sig != SIGPIPE &&
           !sigismember(&f->run->ignored, sig);
}

/* Whether the terminal sent this signal to a process group that contains the command. */
static bool reached_command(const struct frontend *f, const struct signalfd_siginfo *info) {
    int sig = (int)info->ssi_signo;
    if (info->ssi_code != SI_KERNEL) return false;

    pid_t group = getpgid(atomic_load(&f->shared->cmd));
    if (group > 0 && group != getpgrp()) return false;

    /* On a hangup the kernel signals only the session leader. */
    if (sig == SIGHUP || sig == SIGCONT) return getsid(0) != getpid();
    return sig == SIGINT || sig == SIGQUIT || sig == SIGWINCH || stops(sig);
}

/* The command's pid is valid until cmd_gone, which is set before the command is reaped. */
static void forward(struct frontend *f, const struct signalfd_siginfo *info) {
    int fd = pidfd_open(atomic_load(&f->shared->cmd), 0);
    if (fd < 0) return;

    siginfo_t queued = {.si_signo = (int)info->ssi_signo, .si_code = SI_QUEUE};
    queued.si_pid = (pid_t)info->ssi_pid;
    queued.si_uid = info->ssi_uid;
    queued.si_ptr = (void *)(uintptr_t)info->ssi_ptr;

    if (!atomic_load(&f->shared->cmd_gone))
        pidfd_send_signal(fd, queued.si_signo, info->ssi_code == SI_QUEUE ? &queued : NULL, 0);
    close(fd);
}

/* Whoever continued us by fg continued CMD as well, being in the same group: passed on, that CONT
 * could undo a ^Z that CMD got meanwhile. If only we were continued, CMD is still stopped. */
static void take_continue(struct frontend *f) {
    sigset_t set;
    siginfo_t info;
    bool ours = false;
    sigemptyset(&set);
    sigaddset(&set, SIGCONT);
    while (sigtimedwait(&set, &info, &(struct timespec){0}) == SIGCONT)
        ours = ours || info.si_pid != f->holder;
    if (ours && phase(f) == PHASE_HELD &&
        process_state(atomic_load(&f->shared->cmd), NULL, NULL, NULL, NULL) == 'T')
        forward(f, &(struct signalfd_siginfo){.ssi_signo = SIGCONT});
}

/* Stops this process the way CMD was stopped, so that the shell says the same. */
static void stop_self(struct frontend *f, int sig) {
    sigset_t set;
    atomic_store(&f->shared->frontend_stops, 1);
    if (sigismember(&f->run->ignored, sig)) sig = SIGSTOP;
    sigemptyset(&set);
    sigaddset(&set, sig);
    kill(getpid(), sig);
    sigprocmask(SIG_UNBLOCK, &set, NULL);
    sigprocmask(SIG_BLOCK, &set, NULL);
    take_continue(f);
    atomic_store(&f->shared->frontend_stops, 0);
}

/* Only if CMD is stopped now: a stale message would stop us again right after fg. */
static void command_stopped(struct frontend *f) {
    int sig = atomic_load(&f->shared->stop_signal);
    if (!f->run->terminal || !sig) return;
    /* before looking: if CMD continues from here on, the holder wakes us */
    atomic_store(&f->shared->frontend_stops, 1);
    if (process_state(atomic_load(&f->shared->cmd), NULL, NULL, NULL, NULL) == 'T')
        stop_self(f, sig);
    atomic_store(&f->shared->frontend_stops, 0);
}

/* Without a deadline nothing takes over from a stopped supervisor, so a removed lock file or
 * --max-hold would go unnoticed. Such a supervisor is continued when a renewal would be due. */
static void plan_resume(struct frontend *f) {
    siginfo_t info = {0};
    if (waitid(P_PID, (id_t)f->holder, &info, WSTOPPED | WNOHANG) || !info.si_pid) return;

    if (atomic_load(&f->shared->safe_ns) == INT64_MAX)
        f->resume_ns = clock_after_ms(clock_now_ns(), f->run->options.common.ttl_ms / 3);
}

static void handle_signal(struct frontend *f, const struct signalfd_siginfo *info) {
    int sig = (int)info->ssi_signo;
    pid_t sender = (pid_t)info->ssi_pid;
    bool from_process = info->ssi_code <= 0;
    if (from_process && (sender == getpid() || sender == f->holder)) return;
    if (sig == SIGCHLD && !from_process) {
        plan_resume(f);
        return;
    }

    /* Record the signal before the command can react to it. */
    bool ignored = sigismember(&f->run->ignored, sig);
    bool delivered = reached_command(f, info);
    if (ends(sig) && !ignored) {
        f->stop = true;
        atomic_store(&f->shared->group_signalled, delivered);
        atomic_store(&f->shared->asked_to_end, sig);
    }

    int current = phase(f);
    if (current == PHASE_HELD) {
        if (fatal_by_default(sig)) atomic_store(&f->shared->signalled_ns, clock_now_ns());
        if (sig == SIGCONT && from_process && f->run->terminal) return; /* see take_continue */
        if (!delivered) forward(f, info);
    } else if (cancels(f, sig)) {
        f->stop = true;
        send_cancel(f, sig);
    } else if (current == PHASE_WAITING && stops(sig) && !ignored) {
        stop_self(f, sig);
    }
}

/* What commands of earlier rounds left behind. The holder, and CMD after it, are others' to reap:
 * until then their pids are in use. */
static void reap_left(const struct frontend *f) {
    siginfo_t info;
    while (info.si_pid = 0,
           waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) == 0 && info.si_pid) {
        if (info.si_pid == f->holder || info.si_pid == atomic_load(&f->shared->cmd)) return;
        waitpid(info.si_pid, NULL, WNOHANG);
    }
}

static void read_signals(struct frontend *f) {
    struct signalfd_siginfo info;
    while (read(f->signal_fd, &info, sizeof info) == sizeof info)
        handle_signal(f, &info);
    reap_left(f);
}

/* --- the holder's messages --- */

static void keep_fds(struct frontend *f, struct msghdr *msg) {
    for (struct cmsghdr *header = CMSG_FIRSTHDR(msg); header; header = CMSG_NXTHDR(msg, header)) {
        if (header->cmsg_level != SOL_SOCKET || header->cmsg_type != SCM_RIGHTS) continue;
        f->n_fds = (header->cmsg_len - CMSG_LEN(0)) / sizeof(int);
        memcpy(f->fds, CMSG_DATA(header), f->n_fds * sizeof(int));
    }
}

static void clear_line(struct frontend *f) {
    f->line_ns = INT64_MAX;
    if (!atomic_load(&f->shared->line_shown)) return;
    report_waiting(f->run, 0, NULL);
    atomic_store(&f->shared->line_shown, 0);
    send(f->sock, &(char){MESSAGE_CLEARED}, 1, MSG_NOSIGNAL | MSG_DONTWAIT);
}

/* false: the holder's end is closed. */
static bool read_message(struct frontend *f) {
    union {
        struct cmsghdr align;
        char space[CMSG_SPACE(MOST_FDS * sizeof(int))];
    } control;
    char message;
    struct iovec iov = {.iov_base = &message, .iov_len = 1};
    struct msghdr msg = {.msg_iov = &iov,
                         .msg_iovlen = 1,
                         .msg_control = &control,
                         .msg_controllen = sizeof control};
    ssize_t n = recvmsg(f->sock, &msg, MSG_CMSG_CLOEXEC | MSG_DONTWAIT);
    if (n == 0) return false;
    if (n < 0) return errno == EAGAIN || errno == EINTR;
    keep_fds(f, &msg);
    if (message == MESSAGE_HELD) clear_line(f);
    if (message == MESSAGE_STOPPED) command_stopped(f);
    if (message == MESSAGE_FLUSH) {
        read_signals(f);
        atomic_store(&f->shared->signals_flushed, 1);
        send(f->sock, &message, 1, MSG_NOSIGNAL | MSG_DONTWAIT);
    }
    return true;
}

/* --- deadlines --- */

/* A holder that is alive acts at kill_ms before the safe deadline; half of that is left for us. */
static int64_t kill_at(const struct frontend *f, int64_t safe) {
    return safe - f->run->kill_ms * NS_PER_MS / 2;
}
static int64_t tell_at(const struct frontend *f, int64_t safe) {
    int64_t late = min_i64(f->run->grace_ms / 4, 50);
    return safe - (f->run->kill_ms + f->run->grace_ms - late) * NS_PER_MS;
}

/* Returns whether the job has a deadline. A closed connection leaves it only the grace. */
static bool guarded(const struct frontend *f, int64_t *ret_safe) {
    if (phase(f) != PHASE_HELD) return false;

    *ret_safe = atomic_load(&f->shared->safe_ns);
    if (f->closed_ns != INT64_MAX) {
        int64_t grace_ms = f->run->options.kill_at_once ? 0 : f->run->grace_ms;
        int64_t limit = clock_after_ms(f->closed_ns, REACTION_MS + grace_ms + f->run->kill_ms);
        *ret_safe = min_i64(*ret_safe, limit);
    }
    return *ret_safe != INT64_MAX;
}

/* Whether the tree is still owed a SIGTERM before it is killed. */
static bool tells(const struct frontend *f) {
    return !f->run->options.kill_at_once && !atomic_load(&f->shared->terminated);
}

static void arm(struct frontend *f) {
    int64_t safe, at = min_i64(f->line_ns, f->resume_ns);
    if (guarded(f, &safe)) {
        at = min_i64(at, kill_at(f, safe));
        if (tells(f)) at = min_i64(at, tell_at(f, safe));
    }
    clock_arm_timer(f->timer_fd, at);
}

static void draw_line(struct frontend *f, int64_t now) {
    char text[sizeof f->shared->waiting];
    unsigned version = atomic_load(&f->shared->waiting_version);
    memcpy(text, f->shared->waiting, sizeof text);
    text[sizeof text - 1] = 0;
    bool whole = version % 2 == 0 && atomic_load(&f->shared->waiting_version) == version;
    if (!waiting_draws(f->run) &&
        (!whole || version == f->line_version)) { /* a line of a log waits for its text */
        f->line_ns = clock_after_ms(now, TEXT_MS);
        return;
    }
    if (!whole) *text = 0;
    f->line_version = version;
    atomic_store(&f->shared->line_shown, 1);
    if (phase(f) == PHASE_WAITING) report_waiting(f->run, (now - f->began_ns) / NS_PER_MS, text);
    f->line_ns = clock_after_ms(now, waiting_each_ms(f->run));
}

/* true: the holder let the time go by (it is stopped, or hangs), and must die with the tree. */
static bool look_at_clock(struct frontend *f) {
    int64_t safe, now = clock_now_ns();
    if (phase(f) != PHASE_WAITING)
        f->line_ns = INT64_MAX;
    else if (now >= f->line_ns)
        draw_line(f, now);
    if (now >= f->resume_ns) {
        f->resume_ns = INT64_MAX;
        kill(f->holder, SIGCONT);
    }
    if (!guarded(f, &safe)) return false;
    if (now >= kill_at(f, safe)) return true;
    if (tells(f) && now >= tell_at(f, safe) && !atomic_exchange(&f->shared->terminated, 1)) {
        f->shared->result.told_wall_ms = clock_wall_us() / 1000;
        tree_terminate(f->holder);
    }
    return false;
}

/* --- one round: one holder, one command --- */

/* Kills the tree. If `outwait` is set, also waits for processes that we may not kill. */
static void kill_tree(struct frontend *f, bool outwait) {
    struct run_result *result = &f->shared->result;
    bool reported = false;
    sigset_t chld;
    sigemptyset(&chld);
    sigaddset(&chld, SIGCHLD);

    for (;;) {
        struct tree_death death;
        bool dead = tree_kill(atomic_load(&f->shared->cmd), &death);
        if (result->status < 0) result->status = death.leader_status;
        result->spared_pid = death.spared_pid;
        if (dead || (death.spared_pid && !outwait)) return;

        if (death.spared_pid && !reported) {
            report_survivor(f->run, death.spared_pid);
            reported = true;
        }
        sigtimedwait(&chld, NULL, &(struct timespec){.tv_nsec = KILL_RETRY_MS * NS_PER_MS});
    }
}

/* Ends the job in place of a supervisor that is dead or unresponsive. */
static void take_over(struct frontend *f, const char *reason) {
    struct run_result *result = &f->shared->result;
    int was = phase(f);
    bool holds_lock = f->run->guard_only || (f->n_fds > 0 && f->closed_ns == INT64_MAX);
    kill(f->holder, SIGKILL);
    kill_tree(f, holds_lock);

    if (result->outcome != OUTCOME_LOST) { /* otherwise the supervisor recorded the first cause */
        snprintf(result->text, sizeof result->text, "%s", reason);
        result->lost_reason = METRICS_LOST_SUPERVISOR;
    }
    if (was == PHASE_WAITING) {
        result->outcome = OUTCOME_NONE;
        return;
    }
    result->outcome = OUTCOME_LOST;
    result->code = PAWL_ELOST;
    result->held_ms = (clock_now_ns() - f->began_ns) / NS_PER_MS - result->waited_ms;
    result->gone_wall_ms = clock_wall_us() / 1000;
}

static void watch(struct frontend *f) {
    enum { SIGNAL, SOCK, HOLDER, TIMER, N };
    bool open = true;
    char reason[120];
    for (;;) {
        arm(f);
        struct pollfd p[N + MOST_FDS] = {
            [SIGNAL] = {.fd = f->signal_fd, .events = POLLIN},
            [SOCK] = {.fd = open ? f->sock : -1, .events = POLLIN},
            [HOLDER] = {.fd = f->holder_fd, .events = POLLIN},
            [TIMER] = {.fd = f->timer_fd, .events = POLLIN},
        };
        size_t watched = f->closed_ns == INT64_MAX ? f->n_fds : 0;
        for (size_t i = 0; i < watched; i++)
            p[N + i] = (struct pollfd){.fd = f->fds[i], .events = POLLRDHUP};
        if (poll(p, N + watched, -1) < 0) continue;

        for (size_t i = 0; i < watched; i++)
            if (p[N + i].revents) f->closed_ns = clock_now_ns();
        if (p[SOCK].revents) open = read_message(f);
        if (p[SIGNAL].revents) read_signals(f);
        if (p[HOLDER].revents) break;
        if (p[TIMER].revents && look_at_clock(f)) {
            snprintf(reason, sizeof reason, "the process that renews (pid %d) was stopped or hung",
                     (int)f->holder);
            take_over(f, reason);
            return;
        }
    }
    if (phase(f) == PHASE_DONE) {
        waitpid(f->holder, NULL, 0);
        return;
    }
    snprintf(reason, sizeof reason, "the process that renews (pid %d) was killed", (int)f->holder);
    take_over(f, reason);
}

/* Like fork, but both processes share one descriptor table. SQLite's record locks belong to that
 * table and cannot be passed on with a descriptor. This way they last until both have exited. */
static pid_t fork_sharing_descriptors(void) {
#ifdef __s390__
    return (pid_t)syscall(SYS_clone, NULL, (long)(CLONE_FILES | SIGCHLD), NULL, NULL, NULL);
#else
    return (pid_t)syscall(SYS_clone, (long)(CLONE_FILES | SIGCHLD), NULL, NULL, NULL, NULL);
#endif
}

static int start_holder(struct frontend *f) {
    int pair[2];
    *f->shared = (struct run_shared){0};
    f->shared->result.status = -1;
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair)) return errno;
    bool shared_table = f->run->guard_only;
    f->holder = shared_table ? fork_sharing_descriptors() : fork();
    if (f->holder == 0) {
        if (!shared_table) close(pair[0]); /* or front's death would not be seen */
        holder_main(f->run, pair[1]);
    }
    int error = errno;
    if (!shared_table) close(pair[1]);
    f->sock = pair[0];
    if (f->holder > 0 && (f->holder_fd = pidfd_open(f->holder, 0)) >= 0) return 0;
    if (f->holder > 0) {
        error = errno;
        kill(f->holder, SIGKILL);
        waitpid(f->holder, NULL, 0);
    }
    close(f->sock);
    return error;
}

static int round_of(struct frontend *f, struct run_result *ret) {
    struct run *run = f->run;
    f->began_ns = clock_now_ns();
    f->line_ns = waiting_each_ms(run) ? clock_after_ms(f->began_ns, LINE_AFTER_MS) : INT64_MAX;
    f->closed_ns = INT64_MAX;
    f->resume_ns = INT64_MAX;
    f->n_fds = 0;
    f->line_version = 0;
    atomic_store(&f->shared->waiting_version, 0);
    int error = start_holder(f);
    if (error)
        return log_error(EXIT_FAILED, run->options.name, "cannot start: %s", strerror(error));
    if (!run->options.repeat && !run->guard_only) {
        int kept[] = {f->sock, f->holder_fd, f->signal_fd, f->timer_fd, run->receipt_fd};
        drop_stdio();
        keep_only(kept, sizeof kept / sizeof *kept);
    }
    watch(f);
    clear_line(f);
    *ret = f->shared->result;
    /* the tree is dead, or the lock was released */
    for (size_t i = 0; i < f->n_fds; i++)
        close(f->fds[i]);
    close(f->sock);
    close(f->holder_fd);
    int code = report_end(run, ret);
    record_outcome(run, ret, code);
    return code;
}

/* --- all of it --- */

static int set_up(struct frontend *f) {
    sigset_t all;
    f->run->frontend = getpid();
    signal(SIGCHLD, SIG_DFL); /* ignored, it would hide how the command ended */
    sigemptyset(&f->run->ignored);
    for (int sig = 1; sig < NSIG; sig++) {
        struct sigaction action;
        if (sigaction(sig, NULL, &action) == 0 && action.sa_handler == SIG_IGN)
            sigaddset(&f->run->ignored, sig);
    }
    sigfillset(&all); /* a real fault or abort() is fatal even while its signal is blocked */
    sigprocmask(SIG_SETMASK, &all, &f->run->mask);
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    int terminal = open("/dev/tty", O_RDONLY | O_CLOEXEC | O_NOCTTY | O_NONBLOCK);
    f->run->terminal = terminal >= 0;
    if (terminal >= 0) close(terminal);
    f->shared = f->run->shared =
        mmap(NULL, sizeof *f->shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    f->signal_fd = signalfd(-1, &all, SFD_CLOEXEC | SFD_NONBLOCK);
    f->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    if (f->shared == MAP_FAILED || f->signal_fd < 0 || f->timer_fd < 0)
        return log_error(EXIT_FAILED, f->run->options.name, "cannot start: %s", strerror(errno));
    return 0;
}

/* Between two rounds of --repeat: at least PAUSE_MS from start to start, and no end of waiting
 * after a signal. */
static void pause_before_next(struct frontend *f) {
    int64_t deadline = clock_after_ms(f->began_ns, PAUSE_MS);
    f->holder = 0;
    atomic_store(&f->shared->cmd, 0); /* both are reaped */
    reap_left(f);
    while (!f->stop && clock_wait_fd(f->signal_fd, POLLIN, deadline, -1) == 1) {
        struct signalfd_siginfo info;
        while (read(f->signal_fd, &info, sizeof info) == sizeof info)
            if (cancels(f, (int)info.ssi_signo)) f->stop = true;
        reap_left(f);
    }
}

static bool again(const struct frontend *f, const struct run_result *result) {
    if (!f->run->options.repeat || f->stop) return false;
    switch (result->outcome) {
    case OUTCOME_RAN:
    case OUTCOME_LOST:
        return true;
    case OUTCOME_NOT_TAKEN:
        return result->code == PAWL_EBUSY || result->code == PAWL_ETIMEOUT ||
               result->code == PAWL_EUNREACHABLE || result->code == PAWL_ELOST;
    default:
        return false;
    }
}

/* A shell must see that it was INT, or its loop would go on with the next round. */
static void die_of_interrupt(const struct run_result *result) {
    sigset_t set;
    bool command = result->outcome == OUTCOME_RAN && WIFSIGNALED(result->status) &&
                   WTERMSIG(result->status) == SIGINT;
    if (!command && !(result->outcome == OUTCOME_CANCELLED && result->status == SIGINT)) return;
    sigemptyset(&set);
    sigaddset(&set, SIGINT);
    signal(SIGINT, SIG_DFL);
    kill(getpid(), SIGINT);
    sigprocmask(SIG_UNBLOCK, &set, NULL);
}

int frontend_run(struct run *run) {
    struct frontend f = {.run = run};
    struct run_result result = {0};
    int code = set_up(&f);
    if (code) return code;
    for (;;) {
        code = round_of(&f, &result);
        if (!again(&f, &result)) break;
        if (result.spared_pid) kill_tree(&f, true); /* two rounds must not overlap */
        pause_before_next(&f);
        if (f.stop) break;
    }
    if (code == 128 + SIGINT) die_of_interrupt(&result);
    return code;
}
