/* Converts between lock names and file names.
 *
 * Bytes other than [A-Za-z0-9._-], and a leading dot, are written as %XX. A lock name therefore
 * cannot escape the directory or collide with pawl's own files, which start with a dot. On a system
 * whose file systems ignore case, capital letters are escaped too, so "Job" and "job" stay two
 * locks. The result is ASCII, which no file system normalizes.
 *
 * A result longer than 200 bytes is shortened to its first 128 bytes, "%-", and the SHA-256 of
 * the lock name in hex. Escaping never produces "%-", so shortened and full names cannot
 * collide. */
#ifndef PAWL_BACKENDS_FILE_NAME_H
#define PAWL_BACKENDS_FILE_NAME_H
#include <stdbool.h>
#include <stddef.h>

#define NAME_MAX_LOCK 512 /* the maximum length of a lock name, in bytes */
#define NAME_FILE_SIZE 201

/* Escapes a name without shortening it. `ret` needs 3 * length + 1 bytes. */
void name_escape(const char *name, size_t length, char *ret);

/* Returns false if the name is empty, is longer than NAME_MAX_LOCK, or contains a NUL. */
bool name_encode(const char *name, size_t length, char ret[NAME_FILE_SIZE]);

/* Returns false if `file` is shortened, or if name_encode could not have produced it. */
bool name_decode(const char *file, char ret[NAME_MAX_LOCK + 1]);

/* Returns whether the file name is shortened. The lock name must then be read from the header. */
bool name_is_short(const char *file);
#endif
