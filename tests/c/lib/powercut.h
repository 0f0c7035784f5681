/* Simulates a power failure. Killing a process does not test durability, because the kernel still
 * has its unflushed writes.
 *
 * powercut.c replaces fsync, fdatasync, unlink and rename. Link it with export_dynamic so that
 * shared libraries use it too, or preload it and set POWERCUT_ROOT and POWERCUT_SHADOW. A flush
 * copies the file's content or the directory's entries to a shadow directory instead of syncing.
 * After all writers are killed, powercut_restore builds a tree that the disk could have held.
 *
 * The model does not cover O_SYNC, sync_file_range, mmap writes during a flush, or renamed
 * directories. */
#ifndef PAWL_TESTS_LIB_POWERCUT_H
#define PAWL_TESTS_LIB_POWERCUT_H
#include <stdbool.h>
#include <stdint.h>

/* Starts recording flushes under `root`, in this process and its children. The current content
 * counts as durable. Both directories must exist on the same file system, and neither may contain
 * the other. */
void powercut_begin(const char *root, const char *shadow);
void powercut_end(void);

/* Turns flushes into no-ops, to check that a test detects the resulting data loss. */
enum { POWERCUT_FILES_NOT_FLUSHED = 1, POWERCUT_DIRECTORIES_NOT_FLUSHED = 2 };
void powercut_disable_flushes(int flags);

/* Creates `out` as a copy of `root` after a power cut. With seed 0, all unflushed changes are lost.
 * With any other seed, a random subset survives. Returns false and sets errno on failure. */
bool powercut_restore(const char *root, const char *shadow, const char *out, uint64_t seed);
#endif
