/* The process under test runs in a child. The linker redirects some of its system calls here, and
 * this file takes the place of the modules that it calls. */
#include "tests/command/virtual_run.h"
#include "cli/common/open.h"
#include "cli/supervisor/process_tree.h"
#include "cli/supervisor/supervisor.h"
#include "os/clock.h"
#include "os/poller.h"
#include "pawl_private.h"
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#pragma GCC diagnostic ignored "-Wunused-parameter"

#define START_NS (1000 * NS_PER_S)
#define END_MS 100000
#define MAX_POLLS 1000 /* detects a busy loop */
#define NEVER INT64_MAX
#define TTL_MS 15000
#define RENEWAL_MS (TTL_MS / 3)
#define VALID_MS (TTL_MS - 152)

/* These are above the kernel's limit for pids. */
enum { COMMAND_PID = 5000001, SUPERVISOR_PID, SURVIVOR_PID, COMMAND_GROUP };

/* Declares the replacement of a function, and the original. */
#define WRAP(name) __typeof__(name) __wrap_##name, __real_##name
WRAP(fork);
WRAP(kill);
WRAP(poll);
WRAP(read);
WRAP(signalfd);
WRAP(sigtimedwait);
WRAP(socketpair);
WRAP(waitid);
WRAP(waitpid);

static struct {
    struct run_shared shared;
    char transcript[TRANSCRIPT_SIZE];
} *mapping;

static struct scenario scenario;
static struct run the_run;
static bool tests_frontend;
static int64_t now_ms, noted_ms = -1, timer_ms = NEVER;
static int timer_fd = -1, lost_fd = -1, signal_fd = -1, peer_fd = -1;

static int64_t asked_ms; /* when the lock was last requested or verified */
static int64_t command_ends_ms = NEVER, descendant_ends_ms;
static int command_status;
static bool command_is_reaped, job_end_is_seen, peer_is_dead, peer_is_reaped, peer_is_stopped;
static bool command_is_stopped, stdio_is_silenced, fds_are_closed;
static int pending_signal, cancelling_signal;

/* --- time --- */

__attribute__((format(printf, 1, 2))) static void note(const char *format, ...) {
    char text[300], separator[30] = ", ";
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    size_t length = strlen(mapping->transcript);
    if (now_ms != noted_ms)
        snprintf(separator, sizeof separator, "%s%d: ", length ? "; " : "", (int)now_ms);
    snprintf(mapping->transcript + length, TRANSCRIPT_SIZE - length, "%s%s", separator, text);
    noted_ms = now_ms;
}

static int64_t to_ms(int64_t ns) {
    return ns == INT64_MAX ? NEVER : (ns - START_NS) / NS_PER_MS;
}

static bool has_passed(int64_t ms) {
    return ms && now_ms >= ms;
}

int64_t clock_now_ns(void) {
    return START_NS + now_ms * NS_PER_MS;
}

int64_t clock_wall_us(void) {
    return now_ms * 1000;
}

int clock_poll_ms(int64_t now_ns, int64_t at_ns) {
    return (int)((at_ns - now_ns) / NS_PER_MS);
}

int clock_wait_fd(int fd, short events, int64_t at_ns, int cancel_fd) {
    return __wrap_poll(&(struct pollfd){.fd = fd, .events = events}, 1,
                       (int)max_i64(to_ms(at_ns) - now_ms, 0));
}

int poller_open_timer(void) {
    return timer_fd = open("/dev/null", O_RDONLY);
}

void poller_arm_timer(int fd, int64_t at_ns) {
    timer_ms = to_ms(at_ns);
}

/* --- the library --- */

static int64_t assured_until_ms(void) {
    int64_t last_ms = has_passed(scenario.renewals_fail_ms) ? scenario.renewals_fail_ms : now_ms;
    if (scenario.kind == LOCAL_FILE) return NEVER;
    return max_i64(asked_ms, last_ms / RENEWAL_MS * RENEWAL_MS) + VALID_MS;
}

static bool is_lost(void) {
    return has_passed(scenario.revoked_ms) || now_ms >= assured_until_ms();
}

static int result(int code, pawl_error *error) {
    if (code && error) *error = (pawl_error){.code = code, .message = "failed on purpose"};
    return code;
}

int pawl_open(const char *url, const pawl_options *options, pawl_client **ret, pawl_error *error) {
    if (options->pid != the_run.frontend || !(options->flags & PAWL_KEEPS_LOST_SETS) ||
        !(options->flags & PAWL_DELAYS_RELEASES) != !scenario.options.hold_at_least_ms ||
        (options->flags & PAWL_FENCED))
        note("wrong options");
    if (!stdio_is_silenced || !fds_are_closed) note("keep the caller's descriptors");
    *ret = (pawl_client *)&scenario;
    return PAWL_OK;
}

static void leave_free_fds(int count) {
    setrlimit(RLIMIT_NOFILE, &(struct rlimit){100, 100});
    while (dup(peer_fd) >= 0)
        continue;
    for (int i = 1; i <= count; i++)
        close(100 - i);
}

int pawl_acquire(pawl_client *client, const char *name, const pawl_acquire_options *options,
                 pawl_lock **ret, pawl_error *error) {
    if (options->wait_ms)
        note("acquire within %lld", (long long)options->wait_ms);
    else
        note("try");
    if (options->cancel_fd <= STDERR_FILENO) note("cannot be cancelled");
    asked_ms = now_ms;
    now_ms += scenario.reply_ms;
    if (scenario.n_free_fds) leave_free_fds(scenario.n_free_fds);
    if (!scenario.acquire_code) *ret = (pawl_lock *)&scenario;
    return result(scenario.acquire_code, error);
}

int pawl_verify(pawl_lock *lock, int64_t wait_ms, pawl_error *error) {
    note("verify");
    asked_ms = now_ms;
    return pawl_check(lock);
}

int pawl_check(const pawl_lock *lock) {
    return is_lost() ? PAWL_ELOST : PAWL_OK;
}

int64_t pawl_assured_ms(const pawl_lock *lock) {
    if (is_lost()) return 0;
    return scenario.kind == LOCAL_FILE ? PAWL_FOREVER : assured_until_ms() - now_ms;
}

int64_t pawl_remaining_ms(const pawl_lock *lock) {
    return scenario.kind == LEASE ? pawl_assured_ms(lock) : PAWL_FOREVER;
}

int pawl_explain(pawl_lock *lock, pawl_error *error) {
    *error = (pawl_error){.message = PAWL_LOST_PREFIX "the library says so"};
    error->reason = has_passed(scenario.revoked_ms) ? PAWL_LOST_REVOKED : PAWL_LOST_EXPIRED;
    return PAWL_ELOST;
}

int pawl_lost_fd(pawl_lock *lock) {
    return lost_fd = open("/dev/null", O_RDONLY);
}

void pawl_guarantees(pawl_client *client, pawl_backend_info *ret) {
    ret->uses_lease = scenario.kind == LEASE;
}

int pawl_release(pawl_lock *lock, int64_t wait_ms, pawl_error *error) {
    note("release within %d", (int)wait_ms);
    if (command_is_reaped && !the_run.shared->command_gone) note("leave a stale pid");
    return result(is_lost() ? PAWL_ELOST : scenario.release_code, error);
}

int pawl_release_after(pawl_lock *lock, int64_t delay_ms, int64_t wait_ms, pawl_error *error) {
    note("release after %d", (int)delay_ms);
    return result(scenario.release_code, error);
}

void pawl_close(pawl_client *client) {
    note("close");
}

int pawl_once_commit(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                     pawl_error *error) {
    note("record the period");
    return result(scenario.commit_code, error);
}

int pawl_once_clear(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                    pawl_error *error) {
    note("clear the period within %d", (int)wait_ms);
    return result(scenario.period_code, error);
}

int pawl_once_check_schedule(pawl_lock *lock, const pawl_period *period, int64_t wait_ms,
                             int *ret_done, pawl_error *error) {
    note("check the period within %d", (int)wait_ms);
    *ret_done = scenario.period_is_done;
    return result(scenario.period_code, error);
}

int pawl_connect(pawl_client *client, int64_t wait_ms, pawl_error *error) {
    note("connect within %d", (int)wait_ms);
    return PAWL_OK;
}

int pawl_holding_fds(pawl_lock *lock, int *ret_fds, int max) {
    for (int i = 0; i < scenario.n_session_fds; i++)
        ret_fds[i] = peer_fd;
    return scenario.n_session_fds;
}

int seal_apply(struct seal *seal, const pawl_lock *lock, pid_t worker, const char *command,
               int cancel_fd, pawl_error *error) {
    return result(scenario.seal_code, error);
}

void grant_record(const struct run_options *options, const pawl_lock *lock,
                  struct run_result *ret) {
    ret->granted = true;
}

/* --- the job --- */

static bool job_has_ended(void) {
    return now_ms >= command_ends_ms && now_ms >= descendant_ends_ms;
}

static bool command_should_be_stopped(void) {
    return has_passed(scenario.stops_ms) && !has_passed(scenario.continues_ms);
}

static void end_job_at(int64_t ms, int sig) {
    if (ms < command_ends_ms) command_status = sig;
    command_ends_ms = min_i64(command_ends_ms, ms);
    descendant_ends_ms = min_i64(descendant_ends_ms, ms);
}

void silence_stdio(void) {
    stdio_is_silenced = true;
}

void close_fds_except(int *keep, size_t n) {
    fds_are_closed = true;
    if (n > 8) note("keep too many descriptors");
}

int child_fork(struct run *run, struct child *ret) {
    *ret =
        (struct child){.pid = COMMAND_PID, .group = COMMAND_GROUP, .start_fd = -1, .exec_fd = -1};
    if (scenario.exec_errno) ret->exec_fd = open("/dev/null", O_RDONLY);
    return scenario.cannot_fork ? EAGAIN : 0;
}

void child_start(struct child *child) {
    note("start");
    command_ends_ms = scenario.exit_ms ? now_ms + scenario.exit_ms : NEVER;
    command_status = scenario.status;
    descendant_ends_ms = scenario.has_descendant ? NEVER : 0;
}

int child_exec_errno(struct child *child) {
    child->exec_fd = -1;
    return scenario.exec_errno;
}

int64_t tree_pass_signal(pid_t root, struct job_signal job, int64_t deadline_ns) {
    char limit[40] = "";
    if (to_ms(deadline_ns) < END_MS)
        snprintf(limit, sizeof limit, " before %d", (int)to_ms(deadline_ns));
    note("%s%s", job.number == SIGINT ? "SIGINT" : "SIGTERM", limit);
    if (job.number && job.group != COMMAND_GROUP) note("to the wrong group");
    if (scenario.cleanup_ms) end_job_at(now_ms + scenario.cleanup_ms, SIGTERM);
    return scenario.kill_duration_ms * NS_PER_MS;
}

int64_t tree_terminate(pid_t root, int64_t deadline_ns) {
    if (!the_run.shared->terminated) note("hide that from the other process");
    return tree_pass_signal(root, (struct job_signal){0}, deadline_ns);
}

bool tree_kill(pid_t leader, struct tree_kill_result *ret) {
    note("SIGKILL");
    peer_is_reaped = peer_is_dead;
    end_job_at(max_i64(now_ms, scenario.killable_ms), SIGKILL);
    *ret = (struct tree_kill_result){.leader_status = -1};
    if (!job_has_ended()) {
        ret->survivor_pid = SURVIVOR_PID;
        return false;
    }

    if (!command_is_reaped && leader == COMMAND_PID) ret->leader_status = command_status;
    command_is_reaped = true;
    return true;
}

void tree_describe(pid_t root, char *ret, size_t size) {
    note("leave the descendant");
}

struct process_info process_inspect(pid_t pid) {
    bool is_stopped = pid == the_run.frontend && now_ms < scenario.peer_stopped_until_ms;
    if (pid == COMMAND_PID) is_stopped = command_should_be_stopped();
    return (struct process_info){.state = is_stopped ? 'T' : 'S'};
}

bool process_ignores_signal(pid_t pid, int sig) {
    return scenario.command_ignores_signal;
}

bool process_open(pid_t pid, struct process *ret) {
    return pid == COMMAND_PID;
}

void process_signal(struct process process, int sig, siginfo_t *queued) {
    note("forward signal %d%s", sig, queued ? " with its value" : "");
}

/* --- the other process --- */

static bool peer_is_zombie(void) {
    return peer_is_dead && !peer_is_reaped;
}

/* Returns the next message to the frontend, or 0. */
static char receive_message(void) {
    union {
        struct cmsghdr header;
        char space[CMSG_SPACE(MAX_LOCK_FDS * sizeof(int))];
    } control;
    char type;
    struct msghdr message = {.msg_iov = &(struct iovec){&type, 1},
                             .msg_iovlen = 1,
                             .msg_control = &control,
                             .msg_controllen = sizeof control};
    if (recvmsg(peer_fd, &message, MSG_DONTWAIT) != 1) return 0;

    if (message.msg_controllen)
        note("pass %d descriptors", (int)((control.header.cmsg_len - CMSG_LEN(0)) / sizeof(int)));
    return type;
}

static void emulate_frontend(struct run_shared *shared) {
    if (shared->status_shown && has_passed(scenario.status_erased_ms)) {
        shared->status_shown = 0;
        send(peer_fd, &(char){MESSAGE_CLEARED}, 1, 0);
    }
    if (scenario.has_terminal && command_should_be_stopped()) shared->frontend_stopping = 1;
    if (has_passed(scenario.continues_ms) && now_ms >= scenario.continues_ms + 20)
        shared->frontend_stopping = 0;

    for (char message; (message = receive_message());) {
        if (message == MESSAGE_STOPPED) note("report signal %d", shared->stop_signal);
        if (message != MESSAGE_FLUSH) continue;
        if (scenario.is_unread) shared->termination_signal = scenario.signal;
        shared->signals_flushed = 1;
        send(peer_fd, &message, 1, 0);
    }

    if (now_ms == scenario.signal_ms && scenario.signal && !scenario.is_unread) {
        if (scenario.signal != SIGUSR1) shared->termination_signal = scenario.signal;
        shared->signalled_ns = clock_now_ns();
        if (shared->phase != PHASE_HELD || scenario.status_erased_ms)
            send(peer_fd, (char[]){MESSAGE_CANCEL, (char)scenario.signal}, 2, 0);
        scenario.signal = 0;
    }
}

static void exchange_messages(struct run_shared *shared) {
    for (char message[2]; recv(peer_fd, message, 2, MSG_DONTWAIT) > 0;) {
        if (*message == MESSAGE_CLEARED) note("confirm that");
        if (*message == MESSAGE_FLUSH && shared->signals_flushed) note("confirm the flush");
        if (*message == MESSAGE_CANCEL) cancelling_signal = message[1];
    }

    if (has_passed(scenario.flush_ms)) {
        send(peer_fd, &(char){MESSAGE_FLUSH}, 1, 0);
        scenario.flush_ms = 0;
    }
    if (has_passed(scenario.stops_ms) && !command_is_stopped) {
        command_is_stopped = true;
        shared->stop_signal = SIGTSTP;
        send(peer_fd, &(char){MESSAGE_STOPPED}, 1, 0);
    }
    if (has_passed(scenario.status_text_ms)) {
        strcpy(shared->status_text, "held by a rival");
        shared->status_version = 2;
    }
}

static void emulate_supervisor(struct run_shared *shared) {
    if (now_ms == scenario.signal_ms && scenario.signal) {
        pending_signal = scenario.signal;
        scenario.signal = 0;
    }
    if (peer_is_dead || peer_is_stopped) return;

    exchange_messages(shared);
    if (shared->phase == PHASE_WAITING && now_ms >= asked_ms + scenario.reply_ms &&
        !scenario.acquire_code) {
        shared->command_pid = COMMAND_PID;
        shared->phase = PHASE_HELD;
        child_start(NULL);
        send(peer_fd, &(char){MESSAGE_HELD}, 1, 0);
    }
    int64_t safe_ms = assured_until_ms();
    shared->safe_ns = safe_ms == NEVER ? INT64_MAX : START_NS + safe_ms * NS_PER_MS;

    if (has_passed(scenario.peer_stops_ms)) {
        peer_is_stopped = true;
        pending_signal = SIGCHLD;
    } else if (now_ms >= command_ends_ms || scenario.acquire_code || cancelling_signal) {
        shared->result.outcome = scenario.acquire_code ? OUTCOME_NOT_ACQUIRED : OUTCOME_RAN;
        shared->result.code = scenario.acquire_code;
        shared->result.status = cancelling_signal ? cancelling_signal : command_status;
        if (cancelling_signal) shared->result.outcome = OUTCOME_CANCELLED;
        shared->phase = PHASE_DONE;
        peer_is_dead = true;
        pending_signal = SIGCHLD;
    }
}

static void emulate_peer(void) {
    if (has_passed(scenario.peer_terminates_ms)) the_run.shared->terminated = 1;
    if (has_passed(scenario.peer_dies_ms) && !peer_is_dead) {
        peer_is_dead = true;
        close(peer_fd);
    }

    if (tests_frontend)
        emulate_supervisor(the_run.shared);
    else if (!peer_is_dead)
        emulate_frontend(the_run.shared);
}

/* Sends the descriptor of a session, which `lost_fd` then hangs up. */
static void send_session(void) {
    int ends[2];
    union {
        struct cmsghdr header;
        char space[CMSG_SPACE(sizeof(int))];
    } control = {.header = {.cmsg_len = CMSG_LEN(sizeof(int)),
                            .cmsg_level = SOL_SOCKET,
                            .cmsg_type = SCM_RIGHTS}};
    if (__real_socketpair(AF_UNIX, SOCK_STREAM, 0, ends)) abort();
    lost_fd = ends[0];
    memcpy(CMSG_DATA(&control.header), &ends[1], sizeof(int));

    struct msghdr message = {.msg_iov = &(struct iovec){&(char){MESSAGE_HELD}, 1},
                             .msg_iovlen = 1,
                             .msg_control = &control,
                             .msg_controllen = sizeof control};
    if (sendmsg(peer_fd, &message, 0) != 1) abort();
}

/* --- system calls --- */

pid_t __wrap_fork(void) {
    note("fork");
    errno = EAGAIN;
    if (scenario.cannot_fork) return -1;

    the_run.terminal = scenario.has_terminal;
    asked_ms = now_ms;
    command_ends_ms = NEVER;
    peer_is_dead = peer_is_reaped = false;
    if (scenario.kind != LEASE) send_session();
    return SUPERVISOR_PID;
}

int __wrap_socketpair(int domain, int type, int protocol, int ends[2]) {
    int status = __real_socketpair(domain, type, protocol, ends);
    peer_fd = dup(ends[1]);
    return status;
}

int __wrap_signalfd(int fd, const sigset_t *set, int flags) {
    return signal_fd = __real_signalfd(fd, set, flags);
}

ssize_t __wrap_read(int fd, void *buffer, size_t size) {
    if (!pending_signal) return -1;

    int origin = scenario.is_from_terminal ? SI_KERNEL : scenario.is_queued ? SI_QUEUE : SI_USER;
    struct signalfd_siginfo info = {.ssi_signo = (unsigned)pending_signal,
                                    .ssi_code = pending_signal == SIGCHLD ? CLD_STOPPED : origin,
                                    .ssi_pid = 1};
    pending_signal = 0;
    memcpy(buffer, &info, sizeof info);
    return sizeof info;
}

int __wrap_kill(pid_t pid, int sig) {
    if (pid == COMMAND_PID) note("signal %d to the command", sig);
    if (pid == SUPERVISOR_PID) note("signal %d to the supervisor", sig);
    if (pid == the_run.frontend) note("signal %d to the frontend", sig);
    if (pid == getpid() && sig != SIGINT && !the_run.shared->frontend_stopping)
        note("the supervisor would not wake it");
    return 0;
}

/* The shell continues a frontend that has stopped itself, unless the command does so first. */
int __wrap_sigtimedwait(const sigset_t *set, siginfo_t *info, const struct timespec *timeout) {
    static bool was_continued;
    if (tests_frontend && sigismember(set, SIGCONT) && !was_continued) {
        was_continued = true;
        info->si_pid = scenario.continues_ms ? SUPERVISOR_PID : 1;
        return SIGCONT;
    }

    now_ms += timeout->tv_nsec / NS_PER_MS;
    return -1;
}

static void describe_status(int status, siginfo_t *ret) {
    ret->si_code = WIFEXITED(status) ? CLD_EXITED : CLD_KILLED;
    ret->si_status = WIFEXITED(status) ? WEXITSTATUS(status) : status;
}

int __wrap_waitid(idtype_t type, id_t id, siginfo_t *info, int options) {
    bool exits = options & WEXITED;
    if (tests_frontend) {
        info->si_pid = (exits ? peer_is_zombie() : peer_is_stopped) ? SUPERVISOR_PID : 0;
        describe_status(scenario.peer_status ? scenario.peer_status : SIGKILL, info);
    } else if (!exits && command_is_stopped != command_should_be_stopped()) {
        command_is_stopped = !command_is_stopped;
        info->si_pid = COMMAND_PID;
        info->si_code = command_is_stopped ? CLD_STOPPED : CLD_CONTINUED;
        info->si_status = command_is_stopped ? SIGTSTP : SIGCONT;
    } else if (exits && now_ms >= command_ends_ms && !command_is_reaped) {
        info->si_pid = COMMAND_PID;
        describe_status(command_status, info);
    } else if (exits && job_has_ended()) {
        job_end_is_seen = true;
        errno = ECHILD;
        return -1;
    }
    return 0;
}

pid_t __wrap_waitpid(pid_t pid, int *status, int options) {
    command_is_reaped |= pid == COMMAND_PID;
    peer_is_reaped |= pid == SUPERVISOR_PID;
    return pid;
}

static bool is_readable(struct pollfd *entry) {
    if (entry->fd < 0) return false;
    if (entry->fd == timer_fd) return now_ms >= timer_ms;
    if (entry->fd == lost_fd) return is_lost();
    if (entry->fd != signal_fd) return __real_poll(entry, 1, 0) == 1;
    if (tests_frontend) return pending_signal || peer_is_zombie();
    if (command_is_stopped != command_should_be_stopped()) return true;
    return (now_ms >= command_ends_ms && !command_is_reaped) ||
           (job_has_ended() && !job_end_is_seen);
}

/* Returns the next time at which anything can change. */
static int64_t next_event_ms(int64_t timeout_at_ms) {
    const int64_t times_ms[] = {
        timeout_at_ms,
        timer_ms,
        command_ends_ms,
        descendant_ends_ms,
        assured_until_ms(),
        asked_ms + scenario.reply_ms,
        scenario.revoked_ms,
        scenario.signal_ms,
        scenario.peer_dies_ms,
        scenario.peer_stops_ms,
        scenario.peer_terminates_ms,
        scenario.stops_ms,
        scenario.continues_ms,
        scenario.flush_ms,
        scenario.status_erased_ms,
    };

    int64_t next_ms = (now_ms / RENEWAL_MS + 1) * RENEWAL_MS;
    for (size_t i = 0; i < sizeof times_ms / sizeof *times_ms; i++)
        if (times_ms[i] > now_ms) next_ms = min_i64(next_ms, times_ms[i]);
    return next_ms;
}

int __wrap_poll(struct pollfd fds[], nfds_t n, int timeout_ms) {
    static int n_calls;
    for (int64_t end_ms = now_ms + timeout_ms;; now_ms = next_event_ms(end_ms)) {
        if (now_ms > END_MS || ++n_calls > MAX_POLLS) {
            note("hangs");
            _exit(0);
        }
        emulate_peer();
        if (tests_frontend && has_passed(scenario.revoked_ms)) shutdown(lost_fd, SHUT_RDWR);

        int n_ready = 0;
        for (nfds_t i = 0; i < n; i++) {
            fds[i].revents = is_readable(&fds[i]) ? POLLIN : 0;
            n_ready += fds[i].revents != 0;
        }
        if (n_ready || now_ms == end_ms) return n_ready;
    }
}

/* With _FORTIFY_SOURCE, a compiler may call this instead of poll. */
int __wrap___poll_chk(struct pollfd fds[], nfds_t n, int timeout_ms, size_t size);
int __wrap___poll_chk(struct pollfd fds[], nfds_t n, int timeout_ms, size_t size) {
    return __wrap_poll(fds, n, timeout_ms);
}

/* --- reports --- */

static void note_result(const struct run_result *result) {
    static const char *const outcomes[] = {"no outcome",   "ran",         "done",     "lost",
                                           "not acquired", "cannot exec", "cancelled"};
    static const char *const reasons[] = {
        [PAWL_LOST_EXPIRED] = "expired",
        [PAWL_LOST_REVOKED] = "revoked",
        [PAWL_LOST_MAX_HOLD] = "max hold",
        [METRICS_LOST_SUPERVISOR] = "supervision",
    };

    note("%s", outcomes[result->outcome]);
    if (result->outcome == OUTCOME_LOST) note("%s", reasons[result->lost_reason]);
    if (result->code != (result->outcome == OUTCOME_LOST ? PAWL_ELOST : PAWL_OK))
        note("code %d", result->code);
    if (result->status > 0) note("status 0x%x", result->status);
    if (result->waited_ms) note("waited %d", (int)result->waited_ms);
    if (result->held_ms) note("held %d", (int)result->held_ms);
    if (result->sigterm_wall_ms) note("terminated at %d", (int)result->sigterm_wall_ms);
    if (result->ended_wall_ms) note("ended at %d", (int)result->ended_wall_ms);
    if (scenario.notes_reports && result->granted)
        note("at least %d remained", (int)result->min_remaining_ms);
    if (result->survivor_pid) note("has a survivor");
    if (result->unconfirmed) note("unconfirmed");
    if (result->period_recorded) note("recorded");
    if (result->period_error.code) note("not recorded");
    if (result->interrupting_signal) note("interrupted by %d", result->interrupting_signal);
    if (result->granted && result->outcome != OUTCOME_RAN && result->outcome != OUTCOME_LOST)
        note("was granted");
    if (*result->text) note("'%s'", result->text);
}

int report_result(const struct run *run, const struct run_result *result) {
    const struct run_shared *shared = run->shared;
    if (!tests_frontend) {
        note("report");
        return 0;
    }

    note_result(result);
    if (shared->signalled_ns) note("signalled at %d", (int)to_ms(shared->signalled_ns));
    if (shared->termination_signal)
        note("%s by %d", shared->group_signalled ? "group ended" : "ended",
             shared->termination_signal);
    if (shared->frontend_stopping) note("still stopping");
    if (peer_is_zombie()) note("leave a zombie");
    return result->status == SIGINT || result->status == (128 + SIGINT) << 8 ? 128 + SIGINT : 0;
}

void report_status(const struct run *run, int64_t waited_ms, const char *text) {
    if (text)
        note("show '%s' after %d", text, (int)waited_ms);
    else
        note("erase the status");
}

int report_status_interval_ms(const struct run *run) {
    return scenario.status_kind == NO_STATUS ? 0 : 1000;
}

bool report_uses_status_line(const struct run *run) {
    return scenario.status_kind == STATUS_LINE;
}

int log_error(int code, const char *name, const char *format, ...) {
    char text[200];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    note("error '%s'", text);
    return code;
}

void report_survivor(const struct run *run, pid_t pid) {
    note("warn of a survivor");
}

void report_warning(const struct run *run, const char *text) {
    note("warn '%s'", text);
}

void report_failed_run(const struct run *run, const struct run_result *result, int pause_ms) {
    note("report the failure");
}

void report_progress(const struct run *run, const char *format, ...) {
    char text[200];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    if (scenario.notes_reports) note("say '%s'", text);
}

bool report_prints_conflict(const struct run *run, int code) {
    return scenario.status_kind != NO_STATUS;
}

void record_outcome(const struct run *run, const struct run_result *result, int exit_code) {
    if (scenario.notes_reports) note("record the outcome");
}

struct progress *progress_start(pawl_client *client, struct run *run) {
    note("start the progress");
    return (struct progress *)&scenario;
}

void progress_stop(struct progress *progress) {
    if (progress) note("stop the progress");
}

void progress_describe_holder(pawl_client *client, const struct run_options *options,
                              struct run_result *result) {
    note("look up the holder");
}

void progress_describe_successor(pawl_client *client, const struct run *run) {
    if (scenario.notes_reports) note("look up the successor");
}

/* --- the remaining functions do nothing --- */

/* clang-format off */
void format_duration_option(int64_t ms, char *ret, size_t size) {}
void grant_set_acquire_options(const struct run_options *options, pawl_acquire_options *ret) { *ret = (pawl_acquire_options){.wait_ms = options->wait_ms, .ticket = options->ticket}; }
void make_client_options(const struct common_options *common, pawl_options *ret) { *ret = (pawl_options){0}; }
void pawl_lock_unref(pawl_lock *lock) {}
int pawl_once_period(pawl_client *client, int64_t period_ms, int64_t offset_ms, pawl_period *ret, pawl_error *error) { return PAWL_OK; }
const char *pawl_strerror(int code) { return ""; }
void process_close(struct process process) {}
bool tree_visible(void) { return true; }
/* clang-format on */

/* --- running --- */

static _Noreturn void run_process(void) {
    setrlimit(RLIMIT_CPU, &(struct rlimit){2, 2}); /* ends a loop that never polls */

    the_run = (struct run){.options = scenario.options, .receipt_fd = -1};
    the_run.options.common.url = scenario.kind == LOCAL_FILE ? "file:" : "redis:";
    if (!the_run.options.common.ttl_ms) the_run.options.common.ttl_ms = TTL_MS;
    the_run.options.command = (char *[]){(char *)"job", NULL};
    if (!the_run.options.grace_ms) the_run.options.grace_ms = -1;
    deadlines_init(&the_run);

    if (tests_frontend) {
        signal(SIGTSTP, SIG_DFL);
        signal(scenario.signal, scenario.is_ignored ? SIG_IGN : SIG_DFL);
        _exit(frontend_run(&the_run));
    }

    int ends[2];
    if (__wrap_socketpair(AF_UNIX, SOCK_SEQPACKET, 0, ends)) abort();
    close(ends[1]);
    the_run.frontend = getppid();
    the_run.shared = &mapping->shared;
    the_run.shared->result.status = -1;
    the_run.shared->status_shown = scenario.status_erased_ms != 0;
    supervisor_main(&the_run, ends[0]);
}

static void run_in_child(const struct scenario *given, char ret[TRANSCRIPT_SIZE]) {
    mapping =
        mmap(NULL, sizeof *mapping, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (mapping == MAP_FAILED) abort();
    scenario = *given;

    int status;
    pid_t pid = __real_fork();
    if (pid == 0) run_process();
    if (__real_waitpid(pid, &status, 0) != pid) abort();

    noted_ms = *mapping->transcript ? now_ms : -1;
    if (status) note("exit status 0x%x", status);
    if (mapping->shared.phase == PHASE_DONE) note_result(&mapping->shared.result);
    noted_ms = -1;
    strcpy(ret, mapping->transcript);
    munmap(mapping, sizeof *mapping);
}

void virtual_run_supervisor(const struct scenario *given, char ret[TRANSCRIPT_SIZE]) {
    tests_frontend = false;
    run_in_child(given, ret);
}

void virtual_run_frontend(const struct scenario *given, char ret[TRANSCRIPT_SIZE]) {
    tests_frontend = true;
    run_in_child(given, ret);
}
