#include "os/posix/fd.h"
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

static void close_keeping_errno(int fd) {
    int errnum = errno;
    close(fd);
    errno = errnum;
}

int fd_move_above_stdio(int fd) {
    if (fd < 0 || fd > STDERR_FILENO) return fd;

    int higher = fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    close_keeping_errno(fd);
    return higher;
}

int fd_set_flags(int fd) {
    if (fd < 0) return -1;
    if (fcntl(fd, F_SETFD, FD_CLOEXEC) == 0 && fcntl(fd, F_SETFL, O_NONBLOCK) == 0) return fd;

    close_keeping_errno(fd);
    return -1;
}
