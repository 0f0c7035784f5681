#include "os/posix/fs.h"
#include <copyfile.h>
#include <errno.h>
#include <fcntl.h>
#include <sys/sysctl.h>
#include <unistd.h>

struct fs_traits fs_traits = {.flock_covers_ranges = true, .may_ignore_case = true};

bool fs_inode(int fd, const char *path, struct fs_inode *ret) {
    return fs_inode_by_stat(fd, path, ret);
}

uint64_t fs_birth_ns(int fd) {
    struct stat status;
    if (fstat(fd, &status) != 0 || status.st_birthtimespec.tv_sec <= 0) return 0;

    return (uint64_t)status.st_birthtimespec.tv_sec * 1000000000u +
           (uint64_t)status.st_birthtimespec.tv_nsec;
}

int64_t fs_kernel_time_us(void) {
    return 0; /* every call goes through libSystem, where a library can replace it */
}

/* fsync leaves the data in the drive's cache. Only a file system without F_FULLFSYNC gets it. */
int fs_sync(int fd) {
    if (fcntl(fd, F_FULLFSYNC) == 0) return 0;
    return errno == ENOTSUP || errno == ENOTTY || errno == EINVAL ? fsync(fd) : -1;
}

int fs_sync_data(int fd) {
    return fs_sync(fd);
}

bool fs_copy_acl(int from_fd, int to_fd, mode_t mode, bool same_group) {
    (void)same_group; /* The ACL has no entry for the file's group. */
    return (fcopyfile(from_fd, to_fd, NULL, COPYFILE_ACL) == 0 || errno == ENOTSUP) &&
           fchmod(to_fd, mode) == 0;
}

int fs_boot_id(char ret[BOOT_ID_LENGTH + 1], pawl_error *error) {
    size_t size = BOOT_ID_LENGTH + 1;
    if (sysctlbyname("kern.bootsessionuuid", ret, &size, NULL, 0) == 0) return PAWL_OK;

    return error_errno(error, PAWL_EUNSAFE, NULL,
                       "cannot detect reboots; allow the sandbox to read kern.bootsessionuuid");
}
