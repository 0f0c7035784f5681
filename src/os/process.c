#include "os/process.h"
#include "os/layer.h"
#include <fcntl.h>
#include <stdatomic.h>
#include <sys/random.h>
#include <unistd.h>

#define GETENTROPY_LIMIT 256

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

/* For a seccomp profile that denies getrandom. */
static ssize_t read_urandom(void *ret, size_t size) {
    int fd = open("/dev/urandom", O_RDONLY | O_CLOEXEC);
    if (fd < 0) return -1;

    ssize_t n = read(fd, ret, size);
    close(fd);
    return n;
}

void process_read_entropy(void *ret, size_t size) {
    unsigned char *cursor = ret;
    while (size > 0) {
        size_t wanted = size < GETENTROPY_LIMIT ? size : GETENTROPY_LIMIT;
        ssize_t n = getentropy(cursor, wanted) == 0 ? (ssize_t)wanted : read_urandom(cursor, size);
        if (n <= 0) continue;

        cursor += n;
        size -= (size_t)n;
    }
}

static uint64_t generate_nonce(void) {
    uint64_t nonce = 0;
    while (nonce == 0)
        process_read_entropy(&nonce, sizeof nonce);
    return nonce;
}

uint64_t process_nonce(void) {
    struct process_cache *cache = atomic_load_explicit(&process_cache, memory_order_acquire);
    if (!cache)
        return generate_nonce(); /* forks are undetectable, so always report a new process */

    uint64_t nonce = atomic_load_explicit(&cache->nonce, memory_order_acquire);
    if (nonce) return nonce;

    /* If another thread wins the race, the exchange loads its value into `nonce`. */
    uint64_t fresh = generate_nonce();
    return atomic_compare_exchange_strong(&cache->nonce, &nonce, fresh) ? fresh : nonce;
}
