/* /proc/locks is not a snapshot. Each read() returns about one page and resumes by position, so it
 * skips entries if earlier locks were released since the previous read().
 *
 * The table is therefore scanned until two consecutive scans agree. Each scan uses a different read
 * size, so that scans do not skip the same entries. If the table keeps changing, a file counts as
 * locked if any scan showed it. Probing with flock would be exact, but could make another process's
 * non-blocking acquire fail. */
#include "backends/file/proc_locks.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sysmacros.h>

enum {
    MAX_SCANS = 8,
    MAX_LINES = 50000, /* stops further scans, because their cost is quadratic in the table size */
    MAX_READ_SIZE = 4096,
    READ_SIZE_STEP = 256,
};

static FILE *open_table(void) {
    return fopen("/proc/locks", "re");
}

FILE *(*proc_locks_open)(void) = open_table;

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

/* Reads the table once, adds its length to *lines, and returns a hash of its text. */
static uint64_t scan_table(struct proc_locks *locks, size_t read_size, size_t *lines) {
    char buffer[MAX_READ_SIZE];
    FILE *file = proc_locks_open();
    if (!file) return 0;
    setvbuf(file, buffer, _IOFBF, read_size);

    uint64_t hash = 0;
    char line[256];
    while (fgets(line, sizeof line, file)) {
        struct proc_lock lock;
        if (parse_line(line, &lock) && lock.dev == locks->dev) append_lock(locks, &lock);

        for (const char *byte = line; *byte; byte++)
            hash = hash * 131 + (unsigned char)*byte;
        (*lines)++;
    }
    fclose(file);
    sort_unique(locks);
    return hash;
}

/* Copies only the entries of files that `newer` lacks, so a handover does not show two holders. */
static void add_missing_files(struct proc_locks *newer, const struct proc_locks *older) {
    size_t sorted_count = newer->count;
    for (size_t i = 0; i < older->count; i++) {
        const struct proc_lock *lock = &older->items[i];
        struct proc_locks sorted = {.items = newer->items, .count = sorted_count};
        size_t index = proc_locks_find(&sorted, lock->ino);
        if (index == sorted.count || sorted.items[index].ino != lock->ino) append_lock(newer, lock);
    }
    sort_unique(newer);
}

void proc_locks_read(struct proc_locks *locks) {
    size_t lines = 0;
    uint64_t previous_hash = scan_table(locks, MAX_READ_SIZE, &lines);

    bool stable = false;
    for (size_t i = 1; !stable && i < MAX_SCANS && lines < MAX_LINES; i++) {
        struct proc_locks scan = {.dev = locks->dev};
        uint64_t hash = scan_table(&scan, MAX_READ_SIZE - i * READ_SIZE_STEP, &lines);
        stable = hash == previous_hash;
        previous_hash = hash;

        if (!stable) add_missing_files(&scan, locks);
        free(locks->items);
        *locks = scan;
    }
}
