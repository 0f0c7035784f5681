/* An LD_PRELOAD library that reports the file system type $FAKE_FS_TYPE for every descriptor. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

__attribute__((visibility("default"))) int fstatfs(int fd, struct statfs *ret) {
    const char *type = getenv("FAKE_FS_TYPE");
    if (syscall(SYS_fstatfs, fd, ret) != 0) return -1;

    if (type) ret->f_type = strtol(type, NULL, 0);
    return 0;
}
