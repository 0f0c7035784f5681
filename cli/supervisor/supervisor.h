/* State of the supervisor process, and its access to library events. */
#ifndef PAWL_CLI_SUPERVISOR_SUPERVISOR_H
#define PAWL_CLI_SUPERVISOR_SUPERVISOR_H
#include "base/metrics.h"
#include "cli/supervisor/state.h"

struct supervisor {
    struct run *run;
    struct run_shared *shared;
    struct child child;
    pawl_client *client;
    pawl_lock *lock;

    int sock;
    int signal_fd;
    int timer_fd;
    int lost_fd;
    int death_pipe[2]; /* continues the frontend if this process dies */

    int64_t granted_ns;
    int64_t armed_ns;    /* when the timer is due */
    int64_t max_hold_ns; /* INT64_MAX without --max-hold */
    int64_t kill_ns;     /* when the tree gets SIGKILL; INT64_MAX until a shutdown begins */
    bool losing;         /* the lock is lost or about to expire */
    bool killing;        /* SIGKILL has been sent at least once */
    bool started;        /* the command has been started */
    bool flush_requested;
    bool command_ended;
    bool tree_dead;
    bool frontend_dead;
    bool error_reported;
};

/* The library's event callback. It saves the state that the functions below read. */
pawl_observer events_observe;

/* Copies the latest reason for a failed request. It is empty after a recovery. */
void events_last_error(char *ret, size_t size);

/* Prints a pending warning. With -v, also logs when renewals start to fail or recover. */
void events_report(struct supervisor *self);

/* Prints the library's pending warning, if there is one, and records the failed renewals. */
void events_report_warning(const struct supervisor *self);

/* Records how late the timer fired. */
void events_record_timer_delay(const struct supervisor *self);
#endif
