/* The socket calls and options that differ between systems. */
#ifndef PAWL_OS_SOCKET_H
#define PAWL_OS_SOCKET_H
#include <stdint.h>

/* Opens a non-blocking, close-on-exec stream socket. Returns -1 and sets errno on failure. Send
 * with MSG_NOSIGNAL. */
int socket_open(int family);

/* Sets when TCP keepalives start, their interval, and how many may fail. */
void socket_tune_keepalive(int fd, int idle_s, int interval_s, int probes);

/* Sets how long TCP data may stay unacknowledged, if the system has such a limit. */
void socket_set_user_timeout(int fd, int64_t timeout_ms);

/* If a TCP keepalive is unanswered, returns the time since the peer last sent anything. Returns 0
 * otherwise, and if the system does not tell. */
int64_t socket_keepalive_silence_ms(int fd);

/* Returns the events with which poll(2) reports that the peer has closed the connection, even if
 * data is unread. Any result other than POLLIN means that it has. The portable layer has to include
 * POLLIN, so there, data also ends the poll. */
short socket_hangup_events(void);
#endif
