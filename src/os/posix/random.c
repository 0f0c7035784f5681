#include "os/random.h"
#include <fcntl.h>
#include <sys/random.h>
#include <unistd.h>

#define GETENTROPY_LIMIT 256

/* For a seccomp profile that denies getrandom. */
static ssize_t read_urandom(void *ret, size_t size) {
    int fd = open("/dev/urandom", O_RDONLY | O_CLOEXEC);
    if (fd < 0) return -1;

    ssize_t n = read(fd, ret, size);
    close(fd);
    return n;
}

void random_bytes(void *ret, size_t size) {
    unsigned char *cursor = ret;
    while (size > 0) {
        size_t wanted = size < GETENTROPY_LIMIT ? size : GETENTROPY_LIMIT;
        ssize_t n = getentropy(cursor, wanted) == 0 ? (ssize_t)wanted : read_urandom(cursor, size);
        if (n <= 0) continue;

        cursor += n;
        size -= (size_t)n;
    }
}
