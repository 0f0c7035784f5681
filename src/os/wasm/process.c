#include "os/process.h"
#include "os/library.h"
#include "os/posix/layer.h"
#include "os/wasm/host.h"
#include <pwd.h>
#include <string.h>

/* The module never forks. */
struct process_cache *process_new_cache(void) {
    static struct process_cache cache;
    return &cache;
}

int pthread_atfork(void (*before)(void), void (*in_parent)(void), void (*in_child)(void)) {
    return 0;
}

bool process_started_privileged(void) {
    return host_number(HOST_PRIVILEGED);
}

const char *process_name(void) {
    static char name[256];
    if (!*name) host_text(HOST_PROGRAM, name, sizeof name);
    return name;
}

int gethostname(char *ret, size_t size) {
    return host_result(host_text(HOST_NAME, ret, size)) < 0 ? -1 : 0;
}

/* The application can change its environment at any time, and libpq keeps the results. So each
 * distinct value stays in memory. */
char *getenv(const char *name) {
    static struct value {
        struct value *next;
        char text[];
    } *values;

    struct value *value = NULL;
    for (int size = 0, length = 0; length >= size;) {
        size = length + 256;
        free(value);
        if (!(value = malloc(sizeof *value + (size_t)size))) abort(); /* NULL would mean unset */
        length = host_variable(name, value->text, (size_t)size);
        if (length < 0) return free(value), NULL;
    }

    for (struct value *known = values; known; known = known->next)
        if (strcmp(known->text, value->text) == 0) return free(value), known->text;
    value->next = values;
    values = value;
    return value->text;
}

/* --- users --- */

pid_t getpid(void) {
    return host_number(HOST_PID);
}

uid_t getuid(void) {
    return (uid_t)host_number(HOST_UID);
}

uid_t geteuid(void) {
    return (uid_t)host_number(HOST_EUID);
}

gid_t getgid(void) {
    return (gid_t)host_number(HOST_GID);
}

gid_t getegid(void) {
    return (gid_t)host_number(HOST_EGID);
}

int getpwuid_r(uid_t user, struct passwd *entry, char *buffer, size_t size, struct passwd **ret) {
    int length = host_user(user, buffer, size);
    *ret = NULL;
    if (length < 0) return length == -ENOENT ? 0 : -length;
    if ((size_t)length >= size) return ERANGE;

    *entry = (struct passwd){.pw_name = buffer, .pw_dir = buffer + strlen(buffer) + 1};
    *ret = entry;
    return 0;
}

/* --- signals --- */

int sigemptyset(sigset_t *set) {
    return 0;
}

int sigaddset(sigset_t *set, int number) {
    return 0;
}

int sigismember(const sigset_t *set, int number) {
    return 0;
}

int sigpending(sigset_t *set) {
    return 0;
}

int sigwait(const sigset_t *set, int *ret) {
    return EINVAL;
}

int pthread_sigmask(int how, const sigset_t *set, sigset_t *ret) {
    return 0;
}

/* --- backends --- */

/* The host reports a missing driver for MySQL when a client connects. */
const char *library_obstacle(void) {
    return NULL;
}
