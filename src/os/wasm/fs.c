/* What differs between systems. One module serves all of them, so it asks the host. */
#include "os/posix/fs.h"
#include "os/clock.h"
#include "os/wasm/host.h"
#include <sys/xattr.h>

struct fs_traits fs_traits;

__attribute__((constructor)) static void set_traits(void) {
    bool is_macos = host_number(HOST_SYSTEM) == HOST_MACOS;
    fs_traits = (struct fs_traits){.flock_covers_ranges = is_macos,
                                   .may_ignore_case = is_macos,
                                   .has_drives = host_number(HOST_SYSTEM) == HOST_WINDOWS};
}

bool fs_inode(int fd, const char *path, struct fs_inode *ret) {
    return fs_inode_by_stat(fd, path, ret);
}

uint64_t fs_birth_ns(int fd) {
    return (uint64_t)host_birth_ns(fd);
}

/* On Linux, Go reads the time from the kernel, and no preloaded library can change it. */
int64_t fs_kernel_time_us(void) {
    return clock_wall_us();
}

int fs_sync(int fd) {
    return host_result(host_sync(fd, false));
}

int fs_sync_data(int fd) {
    return host_result(host_sync(fd, true));
}

int fs_boot_id(char ret[BOOT_ID_LENGTH + 1], pawl_error *error) {
    int length = host_result(host_text(HOST_BOOT_ID, ret, BOOT_ID_LENGTH + 1));
    if (length == BOOT_ID_LENGTH) return PAWL_OK;

    bool lacks_descriptors = length < 0 && (errno == EMFILE || errno == ENFILE);
    return error_errno(error, lacks_descriptors ? PAWL_EINTERNAL : PAWL_EUNSAFE, NULL,
                       "cannot read the boot ID, which keeps tokens rising after a crash (on "
                       "Linux, mount /proc, and remove ProcSubset=pid from a systemd unit)");
}

/* linux/acl.c uses only the attribute of the ACL. */

ssize_t fgetxattr(int fd, const char *name, void *ret, size_t size) {
    return host_result(host_get_acl(fd, ret, size));
}

int fsetxattr(int fd, const char *name, const void *data, size_t size, int flags) {
    return host_result(host_set_acl(fd, data, size));
}

int fremovexattr(int fd, const char *name) {
    return host_result(host_set_acl(fd, NULL, 0));
}
