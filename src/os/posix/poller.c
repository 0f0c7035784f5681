#include "os/poller.h"
#include <fcntl.h>
#include <poll.h>

_Static_assert(POLLER_READ == POLLIN && POLLER_WRITE == POLLOUT && POLLER_ERROR == POLLERR &&
                   POLLER_HANGUP == POLLHUP && POLLER_INVALID == POLLNVAL,
               "the events are passed unchanged");
_Static_assert(sizeof(struct poll_entry) == sizeof(struct pollfd) &&
                   offsetof(struct poll_entry, events) == offsetof(struct pollfd, events) &&
                   offsetof(struct poll_entry, revents) == offsetof(struct pollfd, revents),
               "the entries are passed unchanged");

int poller_wait(struct poll_entry *entries, size_t n, int timeout_ms) {
    return poll((struct pollfd *)entries, (nfds_t)n, timeout_ms);
}

bool poller_accepts(int fd) {
    return fcntl(fd, F_GETFD) >= 0;
}
