/* A pair of descriptors that holds at most one byte. poller.c builds its objects from these. */
#ifndef PAWL_OS_PORTABLE_CHANNEL_H
#define PAWL_OS_PORTABLE_CHANNEL_H
#include <stdbool.h>

/* Both ends are non-blocking, close-on-exec and above 2. Sets errno on failure. */
bool channel_open(int *ret_read_fd, int *ret_write_fd);

/* Makes an empty channel readable before it returns. */
void channel_put(int read_fd, int write_fd);
void channel_take(int read_fd);

/* Closes one end, or any other descriptor that can be polled. */
void channel_close(int fd);
#endif
