/* State shared by the three processes of `pawl run`.
 *
 *     frontend      The process that the user started. It handles the terminal, signals, messages
 *        |          and the receipt, and never talks to the lock service.
 *     supervisor    Acquires and renews the lock, and monitors the command. It has its own
 *        |          process group and blocks all signals.
 *     command       Forked before the supervisor has any thread or connection. It waits for the
 *                   token and then calls exec. The command and its descendants form the job.
 *
 * One process would not be enough. It has to stop with the command on Ctrl-Z, so that the shell
 * sees a stopped job, but the renewals must continue. If it were killed, nothing would stop the
 * command's descendants before the lock passed to another client.
 *
 * The frontend and the supervisor are both subreapers and monitor each other. If one dies, the
 * other kills the job. Both keep the lock's descriptors open until the job is dead. They share
 * state through a memory mapping and wake each other through a socket pair.
 *
 * The supervisor may also hang or be stopped. It therefore publishes `safe_ns`, the time until
 * which the lock is certainly held, and moves it after renewals. The frontend ends the job if that
 * time comes near, so it needs no answer from the supervisor. deadlines.c has the schedule.
 *
 * `pawl fence exec` uses the same processes with a fence instead of a lock. */
#ifndef PAWL_CLI_SUPERVISOR_STATE_H
#define PAWL_CLI_SUPERVISOR_STATE_H
#include "cli/common/options.h"
#include "cli/common/seal.h"
#include <limits.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/types.h>

enum {
    MAX_LOCK_FDS = PAWL_MAX_NAMES, /* each name has at most one descriptor */
    FDS_PER_MESSAGE = 128,         /* Linux accepts at most 253 */
    DEFAULT_GRACE_MS = 2000,
    KILL_RETRY_MS = 100 /* between attempts to kill processes that survived SIGKILL */
};

struct run_options {
    struct common_options common;
    const char *name;
    char **command; /* NULL-terminated */
    int64_t wait_ms;
    int64_t grace_ms; /* -1 if unset */
    int64_t hold_at_least_ms;
    int64_t max_hold_ms; /* 0 for no limit */
    int conflict_code;   /* -1 if unset */
    bool shared;
    bool kill_on_loss; /* --on-lost kill */
    bool repeat;
    const char *ticket;      /* may be NULL */
    const char *receipt;     /* may be NULL */
    const char *metrics_dir; /* may be NULL */
    struct option_list seals;
    struct option_list also;
    int64_t slots;     /* 0 without --slots */
    int64_t period_ms; /* 0 without --once-per */
    int64_t period_offset_ms;
    bool rerun;
};

enum run_phase {
    PHASE_WAITING,
    PHASE_HELD,  /* the job is running or shutting down */
    PHASE_ENDED, /* the job has ended; the lock is being released */
    PHASE_DONE   /* the result is complete */
};

enum run_outcome {
    OUTCOME_NONE,
    OUTCOME_RAN,
    OUTCOME_DONE, /* the command has already succeeded in this period */
    OUTCOME_LOST,
    OUTCOME_NOT_ACQUIRED, /* run_result.code has the reason */
    OUTCOME_CANNOT_EXEC,
    OUTCOME_CANCELLED
};

/* The result of a run. The supervisor fills it in, or the frontend if the supervisor has died. */
struct run_result {
    enum run_outcome outcome;
    int code;         /* the PAWL_* result of the acquire, or of the release if the command ran */
    int lost_reason;  /* PAWL_LOST_* or METRICS_LOST_SUPERVISOR */
    char text[640];   /* the error message or the reason for the loss */
    bool unconfirmed; /* the release had to be confirmed, but it failed */
    bool granted;
    int64_t token; /* 0 if the service issues no tokens */
    int64_t also_tokens[PAWL_MAX_NAMES - 1];
    int slot; /* 0 without --slots */
    int64_t waited_ms;
    int64_t held_ms;

    pawl_period period; /* its id is empty without --once-per */
    bool period_recorded;
    pawl_error period_error; /* why a successful command was not recorded */
    int interrupting_signal; /* if not 0, exit status 0 does not complete the period */

    pid_t command_pid;
    int status; /* the wait status, -1 if unknown, or the signal that cancelled the run */
    int exec_errno;
    int64_t sigterm_wall_ms; /* when SIGTERM was sent, or 0 */
    int64_t ended_wall_ms;   /* when the last process of the job ended, or 0 */
    pid_t survivor_pid;      /* a running process that could not be killed, or 0 */
    char left_behind[256];   /* names the descendants that were left running */

    int renewal_failures;     /* how often renewals started to fail */
    int64_t min_remaining_ms; /* the lowest remaining lease time, or INT64_MAX without a lease */
    int64_t timer_delay_ms;   /* the longest timer delay while the supervisor was running */
    int64_t stopped_ms;       /* the longest timer delay while the supervisor was stopped */
};

/* Printed once per run. If the retries fail too, the message about the loss gives the cause. */
#define RENEWAL_RECOVERED_FORMAT "a renewal failed, but a retry kept the lock: %.400s"

/* The shared mapping. Times are CLOCK_BOOTTIME nanoseconds. */
struct run_shared {
    /* The lock cannot expire before this time, the safe deadline. It is 0 before the grant, and
     * INT64_MAX for a lock that never expires. */
    _Atomic int64_t safe_ns;
    _Atomic int phase;

    _Atomic int command_pid;
    _Atomic int command_gone;      /* set before the command is reaped and its pid can be reused */
    _Atomic int stop_signal;       /* the signal that stopped the command, or 0 */
    _Atomic int frontend_stopping; /* the frontend is stopping itself to mirror the command */

    _Atomic int termination_signal; /* the last SIGINT, SIGTERM, SIGHUP or SIGQUIT received */
    _Atomic int group_signalled;    /* the terminal sent that signal to the command's group */
    _Atomic int64_t signalled_ns;   /* arrival of the last signal that is fatal by default */
    _Atomic int signals_flushed;    /* the frontend has handled MESSAGE_FLUSH */
    _Atomic int terminated;         /* one of the two processes has sent SIGTERM to the job */

    _Atomic int status_shown;        /* the status line is visible on the terminal */
    _Atomic unsigned status_version; /* odd while status_text is being written */
    char status_text[576];           /* the queue position and the current holder */

    struct run_result result; /* complete in PHASE_DONE */
};

struct run {
    struct run_options options;
    struct run_shared *shared;
    int64_t margin_ms;   /* the library's safety margin before a lease expires */
    int64_t grace_ms;    /* time between SIGTERM and SIGKILL after a loss */
    int64_t shutdown_ms; /* time between SIGTERM and SIGKILL while the lock is still held */
    int64_t kill_ms;     /* time reserved for killing the job */
    bool fence_only;     /* for fence exec, which has passed a fence and holds no lock */
    bool terminal; /* with a controlling terminal, the command stays in the frontend's group */
    bool stderr_terminal;
    sigset_t mask;    /* signals that were blocked at startup */
    sigset_t ignored; /* signals that were ignored at startup */
    pid_t frontend;
    int receipt_fd;    /* -1 without --receipt */
    struct seal *seal; /* NULL without --seal */
};

/* The first byte of a message between the frontend and the supervisor. */
enum {
    MESSAGE_HELD = 'H',    /* the lock was granted; repeats until all descriptors are sent */
    MESSAGE_STOPPED = 'S', /* the command has stopped */
    MESSAGE_CLEARED = 'L', /* the frontend has erased the status line */
    MESSAGE_CANCEL = 'C',  /* a signal cancels the run; the second byte is its number */
    MESSAGE_FLUSH = 'F'    /* the frontend handles its pending signals, then echoes the message */
};

/* --- frontend.c and supervisor.c --- */

/* Returns 0, or logs an error and returns the exit code if /proc cannot list descendants. */
int frontend_check_proc(const struct run_options *options);

/* Runs the command under supervision and returns the exit code. If SIGINT killed the command,
 * this process dies of SIGINT too. */
int frontend_run(struct run *run);

/* The entry point of the supervisor process. `sock` is connected to the frontend. */
_Noreturn void supervisor_main(struct run *run, int sock);

/* --- child.c --- */

struct child {
    pid_t pid;
    pid_t group;
    int start_fd; /* writing to this pipe starts the command */
    int exec_fd;  /* yields an errno, or EOF if exec succeeded */
};

/* Forks the process that will execute the command. Returns 0 or an errno. */
int child_fork(struct run *run, struct child *ret);

/* Starts the command with the grant in the shared result. */
void child_start(struct child *child);

/* Waits for the child's exec. Returns its errno, or 0 if it succeeded. */
int child_exec_errno(struct child *child);

/* Closes all descriptors above 2 that are not in `keep`. Otherwise pawl would hold the command's
 * pipes open, and their readers would not see EOF. Sorts `keep` and ignores entries of -1. */
void close_fds_except(int *keep, size_t n);

/* Redirects stdin and stdout to /dev/null, so that only the command holds them open. */
void silence_stdio(void);

/* --- grant.c --- */

/* Returns 0, or logs an error and returns the exit code if the options cannot be combined. */
int grant_check_options(const struct run_options *options, const char *subcommand);

/* Sets the wait, mode, slots, names and ticket. *acquire then points into *options. */
void grant_set_acquire_options(const struct run_options *options, pawl_acquire_options *acquire);

/* Index 0 is NAME or its slot, and the names of --also follow. A name has the spelling that fences
 * use, and may be stored in `buffer`. */
int grant_count_names(const struct run_options *options);
const char *grant_name(const struct run_options *options, int slot, int index,
                       char buffer[PATH_MAX]);
int64_t grant_token(const struct run_result *result, int index);

/* Copies the tokens and the slot of a held lock. */
void grant_record(const struct run_options *options, const pawl_lock *lock,
                  struct run_result *result);

/* Adds the fields "slot" and "also" where they apply. */
void grant_add_to_json(const struct run_options *options, const struct run_result *result,
                       json_t *object);

/* --- nested.c --- */

/* Returns true and the token if an ancestor holds one of the names in a conflicting mode, or if
 * ancestors hold all slots. */
bool nested_conflict(const struct run_options *options, int64_t *ret_token);

/* Returns 0, or logs an error and returns the exit code if nested_conflict finds a conflict.
 * Limits the wait for a shared lock that an ancestor holds too. */
int nested_check(struct run_options *options);

/* Returns the value of PAWL_ENCLOSING with this grant appended. The caller frees the result, which
 * is NULL if memory is exhausted. */
char *nested_chain(const struct run_options *options, pid_t supervisor,
                   const struct run_result *result);

/* --- deadlines.c --- */

/* Computes the durations in `run`. Returns 0, or logs an error and returns the exit code. */
int deadlines_init(struct run *run);

/* Returns when the shutdown must begin for the job to be dead by `safe_ns`. */
int64_t deadlines_shutdown_ns(const struct run *run, int64_t safe_ns);

/* The inverse: returns when the job is dead if its shutdown begins at `shutdown_ns`. */
int64_t deadlines_safe_ns(const struct run *run, int64_t shutdown_ns);

/* Returns the latest time for the supervisor's SIGKILL. `kill_duration_ns` is the additional time
 * that a job with many processes needs. */
int64_t deadlines_kill_ns(const struct run *run, int64_t safe_ns, int64_t kill_duration_ns);

/* The frontend's times are slightly later than the supervisor's, so it acts only if the supervisor
 * has failed to. `safe_ns` must not be INT64_MAX. */
int64_t deadlines_frontend_term_ns(const struct run *run, int64_t safe_ns);
int64_t deadlines_frontend_kill_ns(const struct run *run, int64_t safe_ns,
                                   int64_t kill_duration_ns);

/* Returns the interval between lease checks, which is shorter once a renewal is overdue. */
int64_t deadlines_poll_ms(const struct run *run, int64_t remaining_ns);

/* --- report.c --- */

/* Logs the result and returns the exit code. It may block on stderr, so call it only after the job
 * has ended. */
int report_result(const struct run *run, const struct run_result *result);

/* For --repeat, whose exit status does not show that a run has failed. */
void report_failed_run(const struct run *, const struct run_result *, int pause_ms);

/* Returns whether PAWL_EBUSY, PAWL_ETIMEOUT or PAWL_ESKIPPED is logged. */
bool report_prints_conflict(const struct run *run, int code);

/* Warns that pawl is waiting for a process that it cannot kill. */
void report_survivor(const struct run *run, pid_t pid);

/* These two drop the message if stderr would block. report_progress logs only with -v. */
void report_warning(const struct run *run, const char *text);
void report_progress(const struct run *run, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* Returns the interval between status updates during a wait, or 0 if they are disabled. */
int report_status_interval_ms(const struct run *run);

/* Returns true if status updates redraw one line on a terminal, and false if they are logged. */
bool report_uses_status_line(const struct run *run);

/* Shows a status update, or erases the status line if `text` is NULL. */
void report_status(const struct run *run, int64_t waited_ms, const char *text);

/* --- receipt.c and metrics.c --- */

/* Opens the --receipt file. Returns 0, or logs an error and returns the exit code. */
int receipt_open(struct run *run);

/* Appends the result to the receipt and adds it to the metrics. */
void record_outcome(const struct run *run, const struct run_result *result, int exit_code);

/* Warns and disables metrics if their directory is not writable. */
void metrics_check_dir(struct run_options *options);

void metrics_add_run(const struct run *run, const struct run_result *result, int exit_code);

/* --- progress.c --- */

struct progress;

/* Starts the thread that updates the status text. Returns NULL on failure. */
struct progress *progress_start(pawl_client *client, struct run *run);
void progress_stop(struct progress *progress); /* accepts NULL */

/* Sets the result text to, for example, "busy, held by backup.sh (pid 4711, root@db1) for 12 s".
 * Keeps the library's message if it finds no holder. */
void progress_describe_holder(pawl_client *client, const struct run_options *options,
                              struct run_result *result);

/* Appends the new holder to the result text if the lock was revoked. */
void progress_describe_successor(pawl_client *client, const struct run *run);
#endif
