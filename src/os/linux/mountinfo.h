/* The parser of /proc/self/mountinfo, which is declared for its test. */
#ifndef PAWL_OS_LINUX_MOUNTINFO_H
#define PAWL_OS_LINUX_MOUNTINFO_H
#include "os/mount.h"
#include <stdio.h>

/* Like mount_find, but reads the table from a stream. */
bool mountinfo_find(FILE *table, const char *path, struct mount_info *ret);
#endif
