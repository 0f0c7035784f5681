/* supervisor.h: the insides of the holder (supervisor.c), shared with what it hears from the
 * library (events.c). */
#ifndef PAWL_CLI_SUPERVISOR_SUPERVISOR_H
#define PAWL_CLI_SUPERVISOR_SUPERVISOR_H
#include "base/metrics.h"
#include "cli/supervisor/state.h"

struct holder {
    struct run *run;
    struct run_shared *shared;
    struct child child;
    pawl_client *client;
    pawl_lock *lock;
    int sock, frontend_fd, signal_fd, timer_fd, lost_fd;
    int64_t granted_ns, armed_ns;
    int64_t max_hold_ns; /* INT64_MAX: none */
    int64_t kill_ns;     /* when the tree gets SIGKILL; INT64_MAX until a shutdown begins */
    bool losing;         /* the lock is lost or about to expire */
    bool killing;        /* SIGKILL has been sent at least once */
    bool flush_requested;
    bool command_ended;
    bool tree_dead;
    bool frontend_dead;
    bool sock_closed;
    bool told_doubt;
};

/* events.c */
pawl_observer holder_observe;
/* Why the lock is in doubt or lost, or who waits has no answer, as the library last said; ""
 * nothing. */
void holder_doubt(char *ret, size_t size);
/* Of the loss that the library told: PAWL_LOST_... */
int holder_lost_reason(int otherwise);
/* What the library remarked about the ttl; with -v: that renewals fail, or work again. */
void holder_tell_doubt(struct holder *h);
void holder_tell_warning(const struct holder *h);
/* The timer has fired: how late, and was it the machine? */
void holder_note_lateness(const struct holder *h);
#endif
