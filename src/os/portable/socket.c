#include "os/socket.h"
#include "os/posix/fd.h"
#include <poll.h>
#include <sys/socket.h>

/* A program that another thread starts before the flags are set inherits the socket. */
int socket_open(int family) {
    int fd = fd_set_flags(socket(family, SOCK_STREAM, 0));
#ifdef SO_NOSIGPIPE /* Older macOS kernels ignore MSG_NOSIGNAL. */
    const int enable = 1;
    if (fd >= 0) setsockopt(fd, SOL_SOCKET, SO_NOSIGPIPE, &enable, sizeof enable);
#endif
    return fd;
}

int64_t socket_keepalive_silence_ms(int fd) {
    (void)fd;
    return 0;
}

/* macOS adds POLLHUP as soon as the peer has closed, but only if input is polled. On Linux,
 * POLLRDHUP has that meaning. */
short socket_hangup_events(void) {
#ifdef POLLRDHUP
    return POLLIN | POLLRDHUP;
#else
    return POLLIN;
#endif
}
