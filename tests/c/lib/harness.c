#include "tests/c/lib/harness.h"
#include <errno.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

char *harness_call(const char *format, ...) {
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    static _Thread_local char text[16384];
    const char *variable = getenv("PAWL_HARNESS_FD");
    if (!variable) {
        puts("Bail out! This program needs servers. Start it with tests/harness/run.");
        exit(1);
    }

    va_list arguments;
    va_start(arguments, format);
    int length = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    int fd = atoi(variable);
    pthread_mutex_lock(&mutex);
    if (length >= (int)sizeof text || write(fd, text, (size_t)length) != length) abort();
    for (size_t used = 0; used == 0 || text[used - 1];) {
        ssize_t n = read(fd, text + used, sizeof text - used);
        if (n > 0)
            used += (size_t)n;
        else if (n == 0 || errno != EINTR)
            abort();
    }
    pthread_mutex_unlock(&mutex);
    return text;
}
