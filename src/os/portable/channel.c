#include "os/portable/channel.h"
#include "os/posix/fd.h"
#include <errno.h>
#include <unistd.h>

bool channel_open(int *ret_read_fd, int *ret_write_fd) {
    int ends[2];
    if (pipe(ends) != 0) return false;

    *ret_read_fd = fd_set_flags(fd_move_above_stdio(ends[0]));
    *ret_write_fd = fd_set_flags(fd_move_above_stdio(ends[1]));
    if (*ret_read_fd >= 0 && *ret_write_fd >= 0) return true;

    int errnum = errno;
    if (*ret_read_fd >= 0) close(*ret_read_fd);
    if (*ret_write_fd >= 0) close(*ret_write_fd);
    errno = errnum;
    return false;
}

/* The call neither blocks nor raises SIGPIPE, because the pipe has room and both ends are open. */
void channel_put(int read_fd, int write_fd) {
    (void)read_fd;
    (void)!write(write_fd, "", 1);
}

void channel_take(int read_fd) {
    (void)!read(read_fd, &(char){0}, 1);
}

void channel_close(int fd) {
    close(fd);
}
