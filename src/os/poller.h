/* Descriptors for poll(2): wakeups, timers and sets of other descriptors. All are close-on-exec.
 * The open functions return -1 and set errno on failure. */
#ifndef PAWL_OS_POLLER_H
#define PAWL_OS_POLLER_H
#include <stdbool.h>
#include <stdint.h>

/* Closes *fd unless it is -1, and sets it to -1. */
void poller_close(int *fd);

/* A wakeup is readable from poller_signal until poller_drain. */
int poller_open_wakeup(void);
void poller_signal(int wakeup_fd);
void poller_drain(int wakeup_fd);

/* Opens a timer for clock_arm_timer. */
int poller_open_timer(void);

/* Makes the timer readable before it returns. A readable timer stays readable throughout. */
void poller_fire_timer(int timer_fd);

/* A set is readable while one of its members has something to report. */
int poller_open_set(void);
bool poller_add_input(int set_fd, int fd);

/* Reports once that the peer has closed the socket. Incoming data is not reported. */
bool poller_add_hangup(int set_fd, int socket_fd, uint64_t id);

/* Returns the ID of a socket that has hung up, or 0 if there is none. */
uint64_t poller_next_hangup(int set_fd);
#endif
