/* statx is optional, because seccomp profiles that are older than Linux 4.11 deny it. */
#include "os/posix/fs.h"
#include "os/linux/syscalls.h"
#include <errno.h>
#include <fcntl.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#define BOOT_ID_PATH "/proc/sys/kernel/random/boot_id"

struct fs_traits fs_traits = {.flock_covers_ranges = false, .may_ignore_case = false};

/* Timestamps are not requested, because on kernels with fine-grained timestamps that slows down
 * the next write. */
bool fs_inode(int fd, const char *path, struct fs_inode *ret) {
    const unsigned mask = STATX_INO | STATX_SIZE | STATX_NLINK;
    struct statx status;
    if (sys_statx(fd, path, *path ? AT_SYMLINK_NOFOLLOW : AT_EMPTY_PATH, mask, &status) != 0)
        return fs_inode_by_stat(fd, path, ret);

    *ret = (struct fs_inode){.dev = makedev(status.stx_dev_major, status.stx_dev_minor),
                             .ino = status.stx_ino,
                             .size = (int64_t)status.stx_size,
                             .is_linked = status.stx_nlink > 0};
    return true;
}

uint64_t fs_birth_ns(int fd) {
    struct statx status;
    if (sys_statx(fd, "", AT_EMPTY_PATH, STATX_BTIME, &status) != 0) return 0;
    if (!(status.stx_mask & STATX_BTIME)) return 0;

    return (uint64_t)status.stx_btime.tv_sec * 1000000000u + status.stx_btime.tv_nsec;
}

/* Returns the creation time of a new pipe. A regular file's time might be rounded to seconds. */
int64_t fs_kernel_time_us(void) {
    struct statx status;
    int fds[2];
    if (pipe2(fds, O_CLOEXEC) != 0) return 0;

    bool known = sys_statx(fds[0], "", AT_EMPTY_PATH, STATX_CTIME, &status) == 0;
    close(fds[0]);
    close(fds[1]);
    return known ? status.stx_ctime.tv_sec * 1000000 + status.stx_ctime.tv_nsec / 1000 : 0;
}

int fs_sync(int fd) {
    return fsync(fd);
}

int fs_sync_data(int fd) {
    return fdatasync(fd);
}

int fs_boot_id(char ret[BOOT_ID_LENGTH + 1], pawl_error *error) {
    int fd = open(BOOT_ID_PATH, O_RDONLY | O_CLOEXEC);
    if (fd < 0 && (errno == EMFILE || errno == ENFILE))
        return error_errno(error, PAWL_EINTERNAL, BOOT_ID_PATH, "cannot read " BOOT_ID_PATH);

    bool complete = fd >= 0 && read(fd, ret, BOOT_ID_LENGTH) == BOOT_ID_LENGTH;
    if (fd >= 0) close(fd);
    ret[BOOT_ID_LENGTH] = 0;
    if (complete) return PAWL_OK;

    return error_set(error, PAWL_EUNSAFE, BOOT_ID_PATH,
                     "cannot read " BOOT_ID_PATH ", which keeps tokens rising after a crash; "
                     "mount /proc, remove ProcSubset=pid from a systemd unit, or update gVisor");
}
