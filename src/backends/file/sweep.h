/* Keeps one-off lock names from filling the directory.
 *
 * A release does not remove the file, because a lock that is used again would pay for creating it
 * each time. Instead, the creation of a file sometimes starts a sweep. The choice is random, so
 * short-lived processes need no shared state. A sweep does nothing in a small directory. Otherwise
 * it visits a limited number of entries from a random position, so files that it cannot remove do
 * not hide the others. It visits more entries than are usually created between two sweeps. */
#ifndef PAWL_BACKENDS_FILE_SWEEP_H
#define PAWL_BACKENDS_FILE_SWEEP_H
#include "backends/file/directory.h"

/* Removes the file if it is the record of a period (period.h) that has expired. */
void sweep_period_record(const struct file_directory *dir, const char *name);

/* Call this before creating a file. An error only leaves files for a later sweep. */
void sweep_sometimes(const struct file_directory *dir,
                     bool (*remove_if_unused)(const struct file_directory *, const char *file));
#endif
