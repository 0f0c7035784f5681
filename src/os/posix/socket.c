#include "os/socket.h"
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#ifdef __APPLE__
#define TCP_KEEPIDLE TCP_KEEPALIVE
#endif

void socket_init(void) {
}

void socket_close(int fd) {
    close(fd);
}

bool socket_start_connect(int fd, const struct sockaddr *address, socklen_t length) {
    return connect(fd, address, length) == 0 || errno == EINPROGRESS;
}

bool socket_finish_connect(int fd) {
    const int enable = 1;
    int failure = 0;
    socklen_t size = sizeof failure;
    if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &failure, &size) != 0) return false;
    if (failure) {
        errno = failure;
        return false;
    }

    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &enable, sizeof enable);
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &enable, sizeof enable);
    return true;
}

size_t socket_max_path(void) {
    return sizeof((struct sockaddr_un){0}.sun_path) - 1;
}

int socket_connect_path(const char *path) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    assert(strlen(path) <= socket_max_path());
    memcpy(address.sun_path, path, strnlen(path, socket_max_path()));

    int fd = socket_open(AF_UNIX);
    if (fd < 0 || connect(fd, (const struct sockaddr *)&address, sizeof address) == 0) return fd;

    int errnum = errno;
    close(fd);
    errno = errnum;
    return -1;
}

ssize_t socket_send(int fd, const void *data, size_t size) {
    return send(fd, data, size, MSG_NOSIGNAL | MSG_DONTWAIT);
}

ssize_t socket_recv(int fd, void *buffer, size_t size) {
    return recv(fd, buffer, size, MSG_DONTWAIT);
}

bool socket_addresses(int fd, struct sockaddr_storage *ret_local,
                      struct sockaddr_storage *ret_remote) {
    return getpeername(fd, (struct sockaddr *)ret_remote, &(socklen_t){sizeof *ret_remote}) == 0 &&
           getsockname(fd, (struct sockaddr *)ret_local, &(socklen_t){sizeof *ret_local}) == 0;
}

void socket_abort_on_close(int fd) {
    const struct linger discard = {.l_onoff = 1};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &discard, sizeof discard);
}

/* shutdown(2) would also end the connection for other processes that have inherited it. */
bool socket_disconnect(int fd) {
    int null_fd = open("/dev/null", O_RDWR | O_CLOEXEC);
    if (null_fd < 0) return false;

    bool replaced = dup2(null_fd, fd) >= 0;
    close(null_fd);
    return replaced;
}

void socket_tune_keepalive(int fd, int idle_s, int interval_s, int probes) {
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof probes);
}

void socket_set_user_timeout(int fd, int64_t timeout_ms) {
#ifdef TCP_USER_TIMEOUT
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &(int){(int)timeout_ms}, sizeof(int));
#else
    (void)fd;
    (void)timeout_ms;
#endif
}
