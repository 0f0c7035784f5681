/* Stream sockets. All are non-blocking and close-on-exec, and none raises SIGPIPE. A function that
 * fails sets errno.
 *
 * This header also declares socket addresses, getaddrinfo, getnameinfo, inet_ntop and inet_pton,
 * which are alike on all systems. */
#ifndef PAWL_OS_SOCKET_H
#define PAWL_OS_SOCKET_H
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#ifdef _WIN32
#include <ws2tcpip.h>
#else
#include <arpa/inet.h>
#include <netdb.h>
#include <netinet/in.h>
#include <sys/socket.h>
#endif

/* Prepares the process for getaddrinfo. Thread-safe, and may be repeated. */
void socket_init(void);

/* Returns a new socket, or -1. */
int socket_open(int family);
void socket_close(int fd);

/* Starts to connect over TCP. The socket becomes writable when the attempt has ended. */
bool socket_start_connect(int fd, const struct sockaddr *address, socklen_t length);

/* Returns whether that attempt has succeeded. If so, enables TCP_NODELAY and keepalives. */
bool socket_finish_connect(int fd);

/* Returns the longest path of a Unix socket in bytes, or 0 if the system has no such sockets. */
size_t socket_max_path(void);

/* Returns a socket that is connected to a Unix socket, or -1. */
int socket_connect_path(const char *path);

/* Like send(2) and recv(2). They fail with EAGAIN instead of waiting. */
ssize_t socket_send(int fd, const void *data, size_t size);
ssize_t socket_recv(int fd, void *buffer, size_t size);

/* Gets the addresses of both ends. Returns false if the socket is not connected. */
bool socket_addresses(int fd, struct sockaddr_storage *ret_local,
                      struct sockaddr_storage *ret_remote);

/* Makes a later close discard unsent data. */
void socket_abort_on_close(int fd);

/* Ends this process's use of a socket that a library owns. The library must still close `fd`, but
 * what it sends on it reaches nobody. Returns false, and changes nothing, at the descriptor limit.
 */
bool socket_disconnect(int fd);

/* Sets when TCP keepalives start, their interval, and how many may fail. */
void socket_tune_keepalive(int fd, int idle_s, int interval_s, int probes);

/* Sets how long TCP data may stay unacknowledged, if the system has such a limit. */
void socket_set_user_timeout(int fd, int64_t timeout_ms);

/* If a TCP keepalive is unanswered, returns the time since the peer last sent anything. Returns 0
 * otherwise, and if the system does not tell. */
int64_t socket_keepalive_silence_ms(int fd);

/* Returns the events with which poller_wait reports that the peer has closed the connection, even
 * if data is unread. Any result other than POLLER_READ means that it has. The portable layer has to
 * include POLLER_READ, so there, data also ends the poll. */
short socket_hangup_events(void);
#endif
