#include "os/process.h"
#include "os/layer.h"
#include <stdatomic.h>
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
