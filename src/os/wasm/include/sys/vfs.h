/* The part of statfs(2) that linux/mount.c needs. */
#ifndef PAWL_OS_WASM_SYS_VFS_H
#define PAWL_OS_WASM_SYS_VFS_H
#include <stdint.h>

struct statfs {
    int64_t f_type;
};

int fstatfs(int fd, struct statfs *ret);
#endif
