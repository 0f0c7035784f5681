/* Network and FUSE file systems need no check here, because directory_open refuses them. */
#include "backends/file/doctor.h"
#include "os/mount.h"
#include "pawl.h"
#include <stdio.h>
#include <string.h>
#include <unistd.h>

struct doctor_context {
    const struct file_directory *dir;
    struct stat status;
    doctor_report_fn *report;
    void *data;
};

static void report_finding(const struct doctor_context *context, const char *id, int level,
                           const char *subject, const char *observed, const char *reason,
                           const char *fix) {
    bool ok = level == PAWL_CHECK_OK;
    struct doctor_finding finding = {id, level, subject, observed, ok ? "" : reason, ok ? "" : fix};
    context->report(&finding, context->data);
}

/* F01: The directory is in memory or in a container's layer, so its token counter does not last.
 * A layer also hides its locks from other containers.
 * F05: The file system is unknown, so flock(2) may not exclude all of its users. */
static void check_file_system(const struct doctor_context *context) {
    struct mount_info mount;
    if (!mount_inspect(context->dir->fd, context->dir->path, &mount)) return;

    if (mount.kind == MOUNT_DISK) {
        report_finding(context, "F01", PAWL_CHECK_OK, "file system", mount.type, "", "");
    } else if (mount.kind == MOUNT_MEMORY) {
        report_finding(
            context, "F01", PAWL_CHECK_WARNING, "file system", mount.type,
            "a reboot erases the token counter, so token order then depends on the clock",
            "use a directory on disk, such as /var/lib/pawl");
    } else if (mount.kind == MOUNT_LAYER) {
        report_finding(
            context, "F01", PAWL_CHECK_WARNING, "file system", mount.type,
            "locks in a container's layer are invisible outside it and are deleted with it",
            "use a volume or bind mount that all clients share");
    } else {
        char observed[64];
        snprintf(observed, sizeof observed, "unknown type %s", mount.type);
        report_finding(context, "F05", PAWL_CHECK_WARNING, "file system", observed,
                       "pawl does not know whether flock(2) excludes all users of this file system",
                       "use a directory on ext4, XFS, Btrfs, ZFS or APFS, or a lock server");
    }
}

/* F02: The directory's owner or mode lets other users remove lock files, or keeps users from
 * sharing them. */
static void check_permissions(const struct doctor_context *context) {
    mode_t mode = context->status.st_mode & 07777;
    char observed[64];
    snprintf(observed, sizeof observed, "mode %04o, user %d, group %d", (unsigned)mode,
             (int)context->status.st_uid, (int)context->status.st_gid);

    /* A world-writable directory without the sticky bit has already been refused. */
    if (mode & S_IWOTH)
        report_finding(
            context, "F02", PAWL_CHECK_WARNING, "permissions", observed,
            "any user can create a lock file first, and other users then cannot use that lock",
            "use a private directory, or a group directory with mode 2770");
    else if ((mode & S_IWGRP) && !(mode & S_ISGID))
        report_finding(
            context, "F02", PAWL_CHECK_WARNING, "permissions", observed,
            "new lock files are private to their creator, so other group members cannot use them",
            "run chmod g+s on the directory");
    else if (!(mode & S_IWGRP) && context->status.st_uid != geteuid())
        report_finding(context, "F02", PAWL_CHECK_WARNING, "permissions", observed,
                       "the directory belongs to another user, who can remove lock files",
                       "use a private directory, or a group directory with mode 2770");
    else
        report_finding(context, "F02", PAWL_CHECK_OK, "permissions", observed, "", "");
}

/* F04: The directory is temporary. `PrivateTmp=` hides it, and cleanup jobs can remove lock
 * files. */
static void check_location(const struct doctor_context *context) {
    static const char *const temporary[] = {"/tmp", "/var/tmp", "/dev/shm"};
    const char *path = context->dir->path;
    for (size_t i = 0; i < sizeof temporary / sizeof *temporary; i++) {
        if (!mount_contains(temporary[i], path)) continue;
        report_finding(context, "F04", PAWL_CHECK_WARNING, "location", path,
                       "services with PrivateTmp= see a different directory, and cleanup jobs may "
                       "delete lock files",
                       "use a directory under /var/lib, or in a home directory");
        return;
    }
    report_finding(context, "F04", PAWL_CHECK_OK, "location", path, "", "");
}

enum op_result file_check_directory(struct file_directory *dir, doctor_report_fn *report,
                                    void *data, pawl_error *error) {
    struct doctor_context context = {.dir = dir, .report = report, .data = data};
    if (directory_refresh(dir, error)) return OP_FAILED;
    if (fstat(dir->fd, &context.status) != 0) {
        directory_errno(dir, NULL, "inspect the directory", error);
        return OP_FAILED;
    }

    check_file_system(&context);
    check_permissions(&context);
    check_location(&context);
    return OP_OK;
}
