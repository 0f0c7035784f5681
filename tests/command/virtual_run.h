/* Runs the supervisor or the frontend of `pawl run` in virtual time. The other process, the job and
 * the library are emulated, and follow a scenario. */
#ifndef PAWL_TESTS_COMMAND_VIRTUAL_RUN_H
#define PAWL_TESTS_COMMAND_VIRTUAL_RUN_H
#include "cli/supervisor/state.h"

#define TRANSCRIPT_SIZE 2000

/* The TTL is 15 s. Times are milliseconds from the start, and 0 means never. */
struct scenario {
    struct run_options options; /* A grace_ms of 0 stands for the default. */

    /* The lock. It is renewed every 5 s. */
    enum { LEASE, SESSION, LOCAL_FILE } kind;
    int64_t reply_ms; /* how long an acquire takes; the lease counts from its start */
    int64_t renewals_fail_ms;
    int64_t revoked_ms;
    int acquire_code;
    int release_code;
    int seal_code;
    int period_code; /* of the check */
    bool period_is_done;
    int commit_code;
    int n_session_fds; /* that the supervisor passes on */

    /* The job. */
    int64_t exit_ms;
    int status; /* a wait status */
    int exec_errno;
    bool has_descendant;
    int64_t cleanup_ms;       /* from a signal until the job exits; 0 ignores the signal */
    int64_t kill_duration_ms; /* the estimate of tree_terminate */
    int64_t killable_ms;      /* the job survives SIGKILL until then */
    int64_t stops_ms;
    int64_t continues_ms;
    bool command_ignores_signal;

    /* The other process. */
    int64_t peer_dies_ms;
    int64_t peer_stopped_until_ms; /* the frontend, from the start */
    int64_t peer_stops_ms;         /* the supervisor, for good */
    int64_t peer_terminates_ms;    /* it sends SIGTERM to the job */
    int peer_status;               /* the wait status of a dead supervisor; 0 stands for SIGKILL */
    bool is_unread;                /* the frontend reads the signal only when it is asked to */
    int64_t flush_ms;              /* the supervisor asks the frontend to handle its signals */
    bool cannot_fork;
    int n_free_fds; /* after the acquire; 0 stands for many */

    /* The user's terminal, and the status of a wait. */
    bool has_terminal;
    enum { NO_STATUS, STATUS_LINE, STATUS_LOG } status_kind;
    int64_t status_text_ms;   /* when the supervisor publishes its text */
    int64_t status_erased_ms; /* the frontend shows the status from the start until then */
    bool notes_reports;       /* the transcript includes progress messages and lookups of holders */

    /* A signal to the frontend. */
    int64_t signal_ms;
    int signal;
    bool is_from_terminal;
    bool is_queued;  /* it comes from sigqueue */
    bool is_ignored; /* pawl has inherited it as ignored */
};

/* These write what the process has done and when, and then its result. */
void virtual_run_supervisor(const struct scenario *, char ret[TRANSCRIPT_SIZE]);
void virtual_run_frontend(const struct scenario *, char ret[TRANSCRIPT_SIZE]);
#endif
