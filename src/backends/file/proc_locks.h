/* Reads the flock(2) entries of /proc/locks. */
#ifndef PAWL_BACKENDS_FILE_PROC_LOCKS_H
#define PAWL_BACKENDS_FILE_PROC_LOCKS_H
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

struct proc_lock {
    bool waiting;
    bool shared;
    int64_t pid;
    dev_t dev;
    ino_t ino;
};

struct proc_locks {
    struct proc_lock *items; /* sorted by inode; the caller frees the array */
    size_t count;
    size_t capacity;
    dev_t dev; /* set by the caller, from directory_kernel_dev */
};

/* Fills an empty table with the entries for the device locks->dev. Without /proc it stays empty. */
void proc_locks_read(struct proc_locks *locks);

/* Returns the index of the first entry whose inode is at least `ino`. */
size_t proc_locks_find(const struct proc_locks *locks, ino_t ino);

/* Opens /proc/locks. Tests replace it to simulate skipped entries. */
extern FILE *(*proc_locks_open)(void);
#endif
