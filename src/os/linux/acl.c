#include "os/posix/fs.h"
#include <errno.h>
#include <sys/xattr.h>

#define ACL_ATTRIBUTE "system.posix_acl_access"

/* The attribute's format, from linux/posix_acl_xattr.h. Its numbers are little-endian. */
enum { ACL_HEADER_SIZE = 4, ACL_ENTRY_SIZE = 8, ACL_PERMISSIONS_OFFSET = 2, ACL_TAG_GROUP = 4 };

/* An ACL includes the mode. chmod would then change its mask, which limits the named users too. */
bool fs_copy_acl(int from_fd, int to_fd, mode_t mode, bool same_group) {
    unsigned char acl[4096];
    ssize_t size = fgetxattr(from_fd, ACL_ATTRIBUTE, acl, sizeof acl);
    if (size < 0) {
        if (errno != ENODATA && errno != ENOTSUP) return false;
        fremovexattr(to_fd, ACL_ATTRIBUTE); /* inherited from the directory, if there is one */
        return fchmod(to_fd, mode) == 0;
    }

    for (ssize_t at = ACL_HEADER_SIZE; !same_group && at < size; at += ACL_ENTRY_SIZE)
        if (acl[at] == ACL_TAG_GROUP) acl[at + ACL_PERMISSIONS_OFFSET] = (mode & S_IRWXG) >> 3;
    return fsetxattr(to_fd, ACL_ATTRIBUTE, acl, (size_t)size, 0) == 0;
}
