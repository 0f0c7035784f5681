/* Functions on strings and dates that the C library of Windows lacks. The build includes this
 * header in every file. Nothing here imitates a call on descriptors, files or processes. */
#ifndef PAWL_OS_WINDOWS_LIBC_H
#define PAWL_OS_WINDOWS_LIBC_H
#define _POSIX_THREAD_SAFE_FUNCTIONS 200112L /* declares gmtime_r */
#define WIN32_LEAN_AND_MEAN
#define NOMINMAX
#include "os/portable/gnu.h"
#include <limits.h>
#include <time.h>

/* The system's limit of 260 does not apply to the paths of wide_path. */
#undef PATH_MAX
#define PATH_MAX 4096

#define timegm _mkgmtime

char *stpcpy(char *to, const char *from);
char *strndup(const char *text, size_t size);
char *strsep(char **rest, const char *separators);
void *memmem(const void *data, size_t size, const void *part, size_t part_size);

/* Supports *, ?, and sets with ranges, negation and [:blank:]. */
enum { FNM_CASEFOLD = 1 };
int fnmatch(const char *pattern, const char *text, int flags);

const char *compat_strerror(int errnum, char *buffer, size_t size);
#endif
