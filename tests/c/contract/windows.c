/* Replaces posix.c, harness.c and shim.c. The harness runs on Linux, and listens on loopback. */
#define clock_now_ns real_clock_now_ns
#include "os/windows/clock.c"
#undef clock_now_ns

#include "net/resolve.h"
#include "os/process.h"
#include "tests/c/contract/contract.h"
#include "tests/c/lib/harness.h"
#include <pthread.h>
#include <stdio.h>

#define SLOWDOWN 10
#define MAX_HANDLE 4096

_Atomic int64_t shim_slow_from_ns = INT64_MAX;

int64_t clock_now_ns(void);
int64_t clock_now_ns(void) {
    int64_t from_ns = shim_slow_from_ns;
    int64_t now_ns = real_clock_now_ns();
    return now_ns <= from_ns ? now_ns : from_ns + (now_ns - from_ns) / SLOWDOWN;
}

char *harness_call(const char *format, ...) {
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    static _Thread_local char text[16384];
    static int fd = -1;

    va_list arguments;
    va_start(arguments, format);
    int length = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    pthread_mutex_lock(&mutex);
    int port = atoi(process_getenv("PAWL_HARNESS_PORT"));
    if (fd < 0 && resolve_connect("127.0.0.1", port, test_deadline(), &fd, NULL) != OP_OK) abort();
    if (socket_send(fd, text, (size_t)length) != length) abort();
    for (size_t used = 0; used == 0 || text[used - 1];) {
        clock_wait_fd(fd, POLLER_READ, INT64_MAX, -1);
        ssize_t n = socket_recv(fd, text + used, sizeof text - used);
        if (n <= 0) abort();
        used += (size_t)n;
    }
    pthread_mutex_unlock(&mutex);
    return text;
}

/* Counts files and sockets. Wine does not implement GetProcessHandleCount. */
int count_open_fds(void) {
    int n = 0;
    for (intptr_t handle = 4; handle < MAX_HANDLE; handle += 4)
        n += GetFileType((HANDLE)handle) != FILE_TYPE_UNKNOWN;
    return n;
}

bool system_is_inherited(int fd) {
    DWORD flags;
    assert_true(GetHandleInformation((HANDLE)(intptr_t)fd, &flags));
    return flags & HANDLE_FLAG_INHERIT;
}

/* The working directory belongs to the test. */
void system_create_directories(void) {
}

void system_remove_directories(void) {
}

const char *system_case_directory(int number) {
    static char path[32];
    snprintf(path, sizeof path, "case%d", number);
    CreateDirectoryA(path, NULL);
    return path;
}

/* The modules are linked in, and the program gets no path of one. */
const struct backend_ops *system_load_module(const char *path) {
    (void)path;
    abort();
}

void system_link_module(const char *module, const char *scheme) {
    (void)module;
    (void)scheme;
    abort();
}
