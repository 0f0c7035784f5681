#include "backends/file/proc_locks.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sysmacros.h>

static int compare_locks(const void *a, const void *b) {
    const struct proc_lock *left = a;
    const struct proc_lock *right = b;
    if (left->ino != right->ino) return left->ino < right->ino ? -1 : 1;
    if (left->pid != right->pid) return left->pid < right->pid ? -1 : 1;
    if (left->waiting != right->waiting) return left->waiting - right->waiting;
    return left->shared - right->shared;
}

/* The kernel may repeat an entry if other processes acquire locks between two reads. */
static void sort_unique(struct proc_locks *locks) {
    if (locks->count == 0) return;
    qsort(locks->items, locks->count, sizeof *locks->items, compare_locks);

    size_t n = 1;
    for (size_t i = 1; i < locks->count; i++)
        if (compare_locks(&locks->items[n - 1], &locks->items[i]) != 0)
            locks->items[n++] = locks->items[i];
    locks->count = n;
}

size_t proc_locks_find(const struct proc_locks *locks, ino_t ino) {
    size_t low = 0;
    size_t high = locks->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (locks->items[middle].ino < ino)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static bool parse_line(const char *line, struct proc_lock *ret) {
    unsigned major, minor;
    uint64_t ino;
    char mode[16];

    const char *entry = strstr(line, "FLOCK");
    if (!entry || sscanf(entry, "FLOCK %*s %15s %" SCNd64 " %x:%x:%" SCNu64, mode, &ret->pid,
                         &major, &minor, &ino) != 5)
        return false;

    ret->waiting = strstr(line, "->") != NULL;
    ret->shared = strcmp(mode, "READ") == 0;
    ret->dev = makedev(major, minor);
    ret->ino = ino;
    return true;
}

static void append_lock(struct proc_locks *locks, const struct proc_lock *lock) {
    if (locks->count == locks->capacity) {
        size_t capacity = 2 * locks->capacity + 64;
        struct proc_lock *grown = realloc(locks->items, capacity * sizeof *grown);
        if (!grown) return;
        locks->items = grown;
        locks->capacity = capacity;
    }
    locks->items[locks->count++] = *lock;
}

void proc_locks_read(struct proc_locks *locks) {
    FILE *file = fopen("/proc/locks", "re");
    if (!file) return;
    setvbuf(file, NULL, _IOFBF, 65536); /* each read walks the kernel's list from the start */

    char line[256];
    struct proc_lock lock;
    while (fgets(line, sizeof line, file))
        if (parse_line(line, &lock) && lock.dev == locks->dev) append_lock(locks, &lock);
    fclose(file);
    sort_unique(locks);
}
