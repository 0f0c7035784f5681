#include "os/process.h"
#include "os/posix/layer.h"
#include <pthread.h>
#include <pwd.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static _Atomic(struct process_cache *) process_cache;

/* If the memory is unavailable, nothing is cached. */
__attribute__((constructor)) static void create_cache(void) {
    atomic_store(&process_cache, process_new_cache());
}

pid_t process_id(void) {
    struct process_cache *cache = atomic_load_explicit(&process_cache, memory_order_acquire);
    if (!cache) return getpid();
    pid_t pid = atomic_load_explicit(&cache->pid, memory_order_relaxed);
    if (pid == 0) {
        pid = getpid();
        atomic_store_explicit(&cache->pid, pid, memory_order_relaxed);
    }
    return pid;
}

void process_host_name(char *ret, size_t size) {
    memset(ret, 0, size);
    gethostname(ret, size - 1);
}

void process_user_name(char *ret, size_t size) {
    char buffer[1024];
    struct passwd entry, *found = NULL;
    getpwuid_r(geteuid(), &entry, buffer, sizeof buffer, &found);
    snprintf(ret, size, "%s", found ? found->pw_name : "");
}

const char *process_getenv(const char *name) {
    bool ids_differ = getuid() != geteuid() || getgid() != getegid();
    return ids_differ || process_started_privileged() ? NULL : getenv(name);
}

void process_on_fork(void (*before)(void), void (*in_parent)(void), void (*in_child)(void)) {
    pthread_atfork(before, in_parent, in_child);
}
