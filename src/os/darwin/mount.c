#include "os/mount.h"
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>

static enum mount_kind classify(const struct statfs *fs) {
    const char *type = fs->f_fstypename;

    /* FUSE and the shared directories of a virtual machine may claim to be local. */
    if (!(fs->f_flags & MNT_LOCAL) || strcasestr(type, "fuse") || strcasestr(type, "virtio"))
        return MOUNT_REMOTE;
    if (strcmp(type, "apfs") == 0 || strcmp(type, "hfs") == 0) return MOUNT_DISK;
    return strcmp(type, "tmpfs") == 0 ? MOUNT_MEMORY : MOUNT_UNKNOWN;
}

static void describe(const struct statfs *fs, struct mount_info *ret) {
    ret->kind = classify(fs);
    snprintf(ret->type, sizeof ret->type, "%s", fs->f_fstypename);
    snprintf(ret->point, sizeof ret->point, "%s", fs->f_mntonname);
}

bool mount_find(const char *path, struct mount_info *ret) {
    /* MNT_NOWAIT returns cached data, and asks no server. */
    int count = getfsstat(NULL, 0, MNT_NOWAIT);
    struct statfs *table = count > 0 ? calloc((size_t)count, sizeof *table) : NULL;
    if (!table) return false;

    size_t longest = 0;
    count = getfsstat(table, count * (int)sizeof *table, MNT_NOWAIT);
    for (int i = 0; i < count; i++) {
        const char *point = table[i].f_mntonname;
        if (!mount_contains(point, path) || strlen(point) < longest) continue;

        longest = strlen(point);
        describe(table + i, ret);
    }
    free(table);
    return longest > 0;
}

bool mount_inspect(int fd, const char *path, struct mount_info *ret) {
    (void)path;
    struct statfs fs;
    if (fstatfs(fd, &fs) != 0) return false;

    describe(&fs, ret);
    return true;
}
