#include "os/linux/mountinfo.h"
#include <linux/magic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/vfs.h>

/* The name is that in mountinfo, and the number that of statfs(2). */
static const struct {
    const char *name;
    uint32_t magic;
    enum mount_kind kind;
} types[] = {
    {"ext4", EXT4_SUPER_MAGIC, MOUNT_DISK},
    {"xfs", XFS_SUPER_MAGIC, MOUNT_DISK},
    {"btrfs", BTRFS_SUPER_MAGIC, MOUNT_DISK},
    {"f2fs", F2FS_SUPER_MAGIC, MOUNT_DISK},
    {"zfs", 0x2FC12FC1, MOUNT_DISK},
    {"bcachefs", 0xCA451A4E, MOUNT_DISK},
    {"tmpfs", TMPFS_MAGIC, MOUNT_MEMORY},
    {"ramfs", RAMFS_MAGIC, MOUNT_MEMORY},
    {"overlay", OVERLAYFS_SUPER_MAGIC, MOUNT_LAYER},

    /* Network */
    {"nfs", NFS_SUPER_MAGIC, MOUNT_REMOTE},
    {"nfs4", NFS_SUPER_MAGIC, MOUNT_REMOTE},
    {"cifs", 0xFF534D42, MOUNT_REMOTE},
    {"smb3", 0xFE534D42, MOUNT_REMOTE},
    {"smbfs", SMB_SUPER_MAGIC, MOUNT_REMOTE},
    {"afs", AFS_SUPER_MAGIC, MOUNT_REMOTE},
    {"afs", 0x6B414653, MOUNT_REMOTE},
    {"coda", CODA_SUPER_MAGIC, MOUNT_REMOTE},
    {"ncpfs", NCP_SUPER_MAGIC, MOUNT_REMOTE},

    /* FUSE */
    {"fuse", 0x65735546, MOUNT_REMOTE},
    {"fuseblk", 0x65735546, MOUNT_REMOTE},

    /* Directories that a virtual machine shares with its host */
    {"9p", V9FS_MAGIC, MOUNT_REMOTE},
    {"virtiofs", 0x65735546, MOUNT_REMOTE},
    {"fakeowner", 0x6A656A63, MOUNT_REMOTE}, /* Docker Desktop */
    {"vboxsf", 0x786F4256, MOUNT_REMOTE},
    {"prl_fs", 0x7C7C6673, MOUNT_REMOTE},
    {"vmhgfs", 0xBACBACBC, MOUNT_REMOTE},

    /* Cluster */
    {"acfs", 0x61636673, MOUNT_REMOTE},
    {"beegfs", 0x19830326, MOUNT_REMOTE},
    {"ceph", 0x00C36400, MOUNT_REMOTE},
    {"cvfs", 0xBEEFDEAD, MOUNT_REMOTE},
    {"gfs2", 0x01161970, MOUNT_REMOTE},
    {"gpfs", 0x47504653, MOUNT_REMOTE},
    {"lustre", 0x0BD00BD0, MOUNT_REMOTE},
    {"ocfs2", OCFS2_SUPER_MAGIC, MOUNT_REMOTE},
    {"panfs", 0xAAD7AAEA, MOUNT_REMOTE},
    {"pvfs2", 0x20030528, MOUNT_REMOTE}, /* OrangeFS */
    {"wekafs", 0x18031977, MOUNT_REMOTE},
};

enum { N_TYPES = sizeof types / sizeof *types };

/* mountinfo writes space, tab, newline and backslash as \ooo. */
static void unescape(char *text) {
    char *to = text;
    for (const char *from = text; *from; from++)
        if (from[0] == '\\' && from[1] && from[2] && from[3]) {
            *to++ = (char)((from[1] - '0') * 64 + (from[2] - '0') * 8 + (from[3] - '0'));
            from += 3;
        } else
            *to++ = *from;
    *to = 0;
}

/* `rest` is the end of a line of mountinfo: the type, the source and the options. */
static void classify(const char *rest, struct mount_info *ret) {
    int length = (int)strcspn(rest, ". \n"); /* ignore a subtype, as in fuse.sshfs */
    snprintf(ret->type, sizeof ret->type, "%.*s", length, rest);

    ret->kind = MOUNT_UNKNOWN;
    for (size_t i = 0; i < N_TYPES; i++)
        if (strcmp(ret->type, types[i].name) == 0) ret->kind = types[i].kind;
    if (strcmp(ret->type, "nfs4") == 0 && strstr(rest, ",local_lock=none"))
        ret->kind = MOUNT_SERVER_LOCKS;
}

bool mountinfo_find(FILE *table, const char *path, struct mount_info *ret) {
    char *line = NULL;
    size_t capacity = 0;
    size_t longest = 0;
    while (getline(&line, &capacity, table) > 0) {
        char point[4096];
        const char *dash = strstr(line, " - ");
        if (!dash || sscanf(line, "%*d %*d %*s %*s %4095s", point) != 1) continue;

        unescape(point);
        if (!mount_contains(point, path) || strlen(point) < longest) continue;

        longest = strlen(point);
        snprintf(ret->point, sizeof ret->point, "%s", point);
        classify(dash + 3, ret);
    }
    free(line);
    return longest > 0;
}

bool mount_find(const char *path, struct mount_info *ret) {
    FILE *table = fopen("/proc/self/mountinfo", "re");
    if (!table) return false;

    bool found = mountinfo_find(table, path, ret);
    fclose(table);
    return found;
}

bool mount_inspect(int fd, const char *path, struct mount_info *ret) {
    struct statfs fs;
    if (fstatfs(fd, &fs) != 0) return false;

    /* Only the mount table shows the version and the options of NFS. */
    char resolved[PATH_MAX];
    if (fs.f_type == NFS_SUPER_MAGIC && realpath(path, resolved) && mount_find(resolved, ret) &&
        ret->kind == MOUNT_SERVER_LOCKS)
        return true;

    *ret->point = 0;
    for (size_t i = 0; i < N_TYPES; i++)
        if ((uint32_t)fs.f_type == types[i].magic) {
            ret->kind = types[i].kind;
            snprintf(ret->type, sizeof ret->type, "%s", types[i].name);
            return true;
        }

    ret->kind = MOUNT_UNKNOWN;
    snprintf(ret->type, sizeof ret->type, "0x%x", (unsigned)fs.f_type);
    return true;
}
