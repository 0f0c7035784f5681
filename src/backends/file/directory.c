/* Network and FUSE mounts are detected in the mount table before the path is accessed. Accessing
 * an unresponsive mount can hang a process so that even SIGKILL does not end it. */
#include "backends/file/directory.h"
#include "backends/file/token.h"
#include "os/compat.h"
#include "os/fd.h"
#include "os/linux/syscalls.h"
#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/magic.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>
#include <unistd.h>

enum { MAX_FILE_SIZE = 256 * 1024 }; /* more than lockfile.c ever writes */

int directory_default(char *ret, size_t size, pawl_error *error) {
    if (geteuid() == 0) {
        snprintf(ret, size, "/var/lib/pawl");
        return PAWL_OK;
    }

    char buffer[4096];
    struct passwd entry;
    struct passwd *found = NULL;
    int errnum = getpwuid_r(geteuid(), &entry, buffer, sizeof buffer, &found);
    if (errnum || !found || found->pw_dir[0] != '/')
        return error_set(error, PAWL_EDENIED, NULL,
                         "cannot find the default lock directory: user %d has no home directory in "
                         "passwd; specify one with file:DIR",
                         (int)geteuid());
    if ((size_t)snprintf(ret, size, "%s/.local/state/pawl", found->pw_dir) >= size)
        return error_set(error, PAWL_EINVALID, NULL, "the home directory in passwd is too long");
    return PAWL_OK;
}

/* --- Mounts --- */

/* File systems whose locks may not exclude other machines, or the host of a virtual machine. The
 * name is that in mountinfo, and the number that of statfs(2). */
static const struct {
    const char *type;
    uint32_t magic;
} unsupported[] = {
    /* Network */
    {"nfs", NFS_SUPER_MAGIC},
    {"nfs4", NFS_SUPER_MAGIC},
    {"cifs", 0xFF534D42},
    {"smb3", 0xFE534D42},
    {"smbfs", SMB_SUPER_MAGIC},
    {"afs", AFS_SUPER_MAGIC},
    {"afs", 0x6B414653},
    {"coda", CODA_SUPER_MAGIC},
    {"ncpfs", NCP_SUPER_MAGIC},

    /* FUSE */
    {"fuse", 0x65735546},
    {"fuseblk", 0x65735546},

    /* Directories that a virtual machine shares with its host */
    {"9p", V9FS_MAGIC},
    {"virtiofs", 0x65735546},
    {"fakeowner", 0x6A656A63}, /* Docker Desktop */
    {"vboxsf", 0x786F4256},
    {"prl_fs", 0x7C7C6673},
    {"vmhgfs", 0xBACBACBC},

    /* Cluster */
    {"acfs", 0x61636673},
    {"beegfs", 0x19830326},
    {"ceph", 0x00C36400},
    {"cvfs", 0xBEEFDEAD},
    {"gfs2", 0x01161970},
    {"gpfs", 0x47504653},
    {"lustre", 0x0BD00BD0},
    {"ocfs2", OCFS2_SUPER_MAGIC},
    {"panfs", 0xAAD7AAEA},
    {"pvfs2", 0x20030528}, /* OrangeFS */
    {"wekafs", 0x18031977},
};

enum { N_UNSUPPORTED = sizeof unsupported / sizeof *unsupported };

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

static bool is_under(const char *path, const char *mount) {
    size_t n = strlen(mount);
    if (strcmp(mount, "/") == 0) return true;
    return strncmp(path, mount, n) == 0 && (path[n] == '/' || path[n] == 0);
}

/* `rest` is the end of a line of mountinfo: the type, the source and the options. */
static const char *unsupported_type(const char *rest, enum directory_use use) {
    size_t length = strcspn(rest, ". \n"); /* ignore a subtype, as in fuse.sshfs */
    const char *found = NULL;
    for (size_t i = 0; i < N_UNSUPPORTED; i++)
        if (strlen(unsupported[i].type) == length &&
            strncmp(rest, unsupported[i].type, length) == 0)
            found = unsupported[i].type;

    static const char server_locks[] = ",local_lock=none";
    bool is_nfs4 = found && strcmp(found, "nfs4") == 0;
    if (use == USE_GUARD && is_nfs4 &&
        memmem(rest, strcspn(rest, "\n"), server_locks, strlen(server_locks)))
        return NULL;
    return found;
}

const char *directory_find_unsupported_mount(const char *mountinfo, const char *path,
                                             enum directory_use use, char *ret_mount, size_t size) {
    const char *found = NULL;
    size_t longest = 0;
    for (const char *line = mountinfo; *line;) {
        const char *end = strchrnul(line, '\n');
        const char *dash = memmem(line, (size_t)(end - line), " - ", 3);
        char mount[PATH_MAX];
        if (dash && sscanf(line, "%*d %*d %*s %*s %4095s", mount) == 1) {
            unescape(mount);
            if (is_under(path, mount) && strlen(mount) >= longest) {
                longest = strlen(mount);
                found = unsupported_type(dash + 3, use);
                if (found) snprintf(ret_mount, size, "%s", mount);
            }
        }
        line = *end ? end + 1 : end;
    }
    return found;
}

/* Returns the contents of a file as a string that the caller frees, or NULL on failure. */
static char *read_text_file(const char *path) {
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return NULL;

    size_t used = 0;
    size_t capacity = 16384;
    char *text = malloc(capacity);

    for (ssize_t n = 1; text && n > 0; used += (size_t)n) {
        if (capacity - used < 4096) {
            char *grown = realloc(text, capacity *= 2);
            if (!grown) break;
            text = grown;
        }
        n = read(fd, text + used, capacity - used - 1);
        if (n <= 0) break;
    }

    close(fd);
    if (text) text[used] = 0;
    return text;
}

static int refuse_mount(const char *path, const char *type, const char *mount, pawl_error *error) {
    return error_set(
        error, PAWL_EUNSAFE, path,
        "cannot use %s: it is on a %s mount%s%s, where a lock may hang or fail to exclude other "
        "machines; use a local file system or a server (redis://, postgresql://, etcd://)",
        path, type, *mount ? " at " : "", mount);
}

int directory_check_mount(const char *path, enum directory_use use, pawl_error *error) {
    char mount[PATH_MAX] = "";
    char *table = read_text_file("/proc/self/mountinfo");
    /* Without /proc, directory_check_filesystem detects the type after the path is opened. */
    if (!table) return PAWL_OK;
    const char *type = directory_find_unsupported_mount(table, path, use, mount, sizeof mount);
    free(table);
    return type ? refuse_mount(path, type, mount, error) : PAWL_OK;
}

int directory_check_filesystem(int fd, const char *path, enum directory_use use,
                               pawl_error *error) {
    struct statfs fs;
    if (fstatfs(fd, &fs) != 0) return directory_errno(NULL, path, "inspect", error);

    /* Only the mount table shows the version and the options of NFS. */
    char resolved[PATH_MAX];
    if (use == USE_GUARD && fs.f_type == NFS_SUPER_MAGIC && realpath(path, resolved))
        return directory_check_mount(resolved, use, error);

    for (size_t i = 0; i < N_UNSUPPORTED; i++)
        if ((uint32_t)fs.f_type == unsupported[i].magic)
            return refuse_mount(path, unsupported[i].type, "", error);
    return PAWL_OK;
}

/* --- Opening the directory --- */

int directory_errno(const struct file_directory *dir, const char *file, const char *action,
                    pawl_error *error) {
    const char *advice = error_sandbox_advice(errno);
    int code = PAWL_EUNREACHABLE;
    switch (errno) {
    case EACCES:
    case EPERM:
        code = PAWL_EDENIED;
        if (dir && !fs_is_group(&dir->status))
            advice = "; to share locks between users, use a group directory with mode 2770";
        break;
    case EROFS:
    case ENOSPC:
    case EDQUOT:
    case EFBIG:
    case ELOOP:
    case ENXIO:
    case ENOENT:
    case ENOTDIR:
        code = PAWL_EDENIED;
        break;
    case ENOMEM:
    case EMFILE:
    case ENFILE:
    case EAGAIN:
        code = PAWL_EINTERNAL;
        break;
    case ENAMETOOLONG:
        code = PAWL_EINVALID;
        break;
    default:
        break;
    }

    char path[PATH_MAX], reason[128];
    if (!dir)
        snprintf(path, sizeof path, "%s", file);
    else
        snprintf(path, sizeof path, "%s%s%s", dir->path, file ? "/" : "", file ? file : "");
    return error_set(error, code, path, "cannot %s %s: %s%s", action, path,
                     compat_strerror(errno, reason, sizeof reason), advice);
}

static int create_with_parents(const char *path, pawl_error *error) {
    char prefix[PATH_MAX];
    if ((size_t)snprintf(prefix, sizeof prefix, "%s", path) >= sizeof prefix)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the lock directory is too long");

    for (char *slash = strchr(prefix + 1, '/');; slash = strchr(slash + 1, '/')) {
        if (slash) *slash = 0;
        if (mkdir(prefix, 0700) != 0 && errno != EEXIST)
            return error_errno(
                error, errno == ENOMEM ? PAWL_EINTERNAL : PAWL_EDENIED, path,
                "cannot create the default lock directory %s (file:DIR selects another): mkdir %s",
                path, prefix);
        if (!slash) return PAWL_OK;
        *slash = '/';
    }
}

static int open_and_check(struct file_directory *dir, int *ret_fd, struct stat *ret_status,
                          pawl_error *error) {
    int code = fs_check_symlink(dir->path, error);
    if (code) return code;

    int fd = fd_move_above_stdio(open(dir->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    if (fd < 0) {
        if (errno == ENOENT)
            return error_set(error, PAWL_EDENIED, dir->path,
                             "the directory %s does not exist; create it first", dir->path);
        return directory_errno(dir, NULL, "open the directory", error);
    }

    code = directory_check_filesystem(fd, dir->path, USE_LOCKS, error);
    if (code == PAWL_OK && fstat(fd, ret_status) != 0)
        code = directory_errno(dir, NULL, "inspect", error);
    if (code == PAWL_OK) code = fs_check_directory(dir->path, ret_status, error);
    if (code) {
        close(fd);
        return code;
    }

    *ret_fd = fd;
    return PAWL_OK;
}

static bool is_own_file(const struct file_directory *dir, const char *name) {
    struct stat file;
    return fstatat(dir->fd, name, &file, AT_SYMLINK_NOFOLLOW) == 0 && S_ISREG(file.st_mode) &&
           file.st_uid == geteuid() && file.st_nlink == 1;
}

/* Users of a public directory cannot trust a common counter, so each user has one. The clock orders
 * their tokens. If another user has occupied the usual name, the counter gets a random suffix. */
static void choose_user_counter(struct file_directory *dir) {
    char *name = dir->counter_file;
    size_t size = sizeof dir->counter_file;
    size_t length = (size_t)snprintf(name, size, COUNTER_FILE ".%u", geteuid());
    struct stat existing;
    if (fstatat(dir->fd, name, &existing, AT_SYMLINK_NOFOLLOW) != 0) return;
    if (is_own_file(dir, name)) return;

    fs_append_random(name, size);
    DIR *listing = opendir(dir->path);
    if (!listing) return;

    for (const struct dirent *entry; (entry = readdir(listing));) {
        const char *found = entry->d_name;
        bool matches = strlen(found) == strlen(name) && strncmp(found, name, length + 1) == 0;
        if (matches && is_own_file(dir, found)) memcpy(name, found, strlen(name));
    }
    closedir(listing);
}

static void set_descriptor(struct file_directory *dir, int fd, const struct stat *status) {
    if (dir->fd >= 0) close(dir->fd);
    if (dir->counter.fd >= 0) close(dir->counter.fd);
    dir->counter.fd = -1;
    dir->fd = fd;
    dir->status = *status;
    if (fs_is_public(status))
        choose_user_counter(dir);
    else
        strcpy(dir->counter_file, COUNTER_FILE);
}

/* A write beyond the limit would raise SIGXFSZ, which ends the program. */
static int check_file_size_limit(const char *path, pawl_error *error) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_FSIZE, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY ||
        limit.rlim_cur >= MAX_FILE_SIZE)
        return PAWL_OK;
    return error_set(error, PAWL_EDENIED, path,
                     "cannot use lock files: the file size limit (ulimit -f) is %llu bytes; raise "
                     "it to at least %d",
                     (unsigned long long)limit.rlim_cur, MAX_FILE_SIZE);
}

static int initialize(struct file_directory *dir, bool create, pawl_error *error) {
    struct stat status;
    int fd;
    int code = directory_check_mount(dir->path, USE_LOCKS, error);
    if (code == PAWL_OK) code = check_file_size_limit(dir->path, error);
    if (code == PAWL_OK && create) code = create_with_parents(dir->path, error);
    if (code == PAWL_OK) code = open_and_check(dir, &fd, &status, error);
    if (code) return code;

    set_descriptor(dir, fd, &status);
    if (create && status.st_uid != geteuid())
        return error_set(error, PAWL_EUNSAFE, dir->path,
                         "cannot use %s: it belongs to user %d, but pawl runs as user %d",
                         dir->path, (int)status.st_uid, (int)geteuid());

    char *boot_id = read_text_file("/proc/sys/kernel/random/boot_id");
    if (!boot_id || strlen(boot_id) < BOOT_ID_LENGTH) {
        free(boot_id);
        return error_set(error, PAWL_EUNSAFE, "/proc/sys/kernel/random/boot_id",
                         "cannot read /proc/sys/kernel/random/boot_id; mount /proc, and in a "
                         "systemd unit remove ProcSubset=pid");
    }

    memcpy(dir->boot_id, boot_id, BOOT_ID_LENGTH);
    free(boot_id);
    return PAWL_OK;
}

int directory_open(const char *path, bool create, struct file_directory **ret, pawl_error *error) {
    if (strlen(path) >= PATH_MAX - NAME_FILE_SIZE - 1)
        return error_set(error, PAWL_EINVALID, NULL, "the path of the lock directory is too long");

    struct file_directory *dir = calloc(1, sizeof *dir);
    if (!dir || !(dir->path = strdup(path))) {
        free(dir);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    dir->references = 1;
    dir->is_default = create;
    dir->fd = dir->counter.fd = -1;
    int code = initialize(dir, create, error);
    if (code) {
        directory_close(dir);
        return code;
    }

    *ret = dir;
    return PAWL_OK;
}

void directory_close(struct file_directory *dir) {
    if (dir->fd >= 0) close(dir->fd);
    if (dir->counter.fd >= 0) close(dir->counter.fd);
    directory_unref(dir);
}

struct file_directory *directory_ref(struct file_directory *dir) {
    dir->references++;
    return dir;
}

void directory_unref(struct file_directory *dir) {
    assert(dir->references > 0);
    if (--dir->references > 0) return;
    free(dir->path);
    free(dir);
}

int directory_refresh(struct file_directory *dir, pawl_error *error) {
    struct stat status;
    if (stat(dir->path, &status) == 0 && status.st_dev == dir->status.st_dev &&
        status.st_ino == dir->status.st_ino)
        return PAWL_OK;

    /* After a change of user, the new directory would have the wrong owner. */
    bool create = dir->is_default && dir->status.st_uid == geteuid();
    int fd;
    int code = create ? create_with_parents(dir->path, error) : PAWL_OK;
    if (code == PAWL_OK) code = open_and_check(dir, &fd, &status, error);
    if (code) return code;

    set_descriptor(dir, fd, &status);
    return PAWL_OK;
}

/* --- Files in the directory --- */

int directory_openat(const struct file_directory *dir, const char *file, int flags) {
    return fd_move_above_stdio(openat(
        dir->fd, file, O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC | flags, 0600));
}

int directory_open_error(const struct file_directory *dir, const char *file, const char *what,
                         pawl_error *error) {
    const char *reason = NULL;
    if (errno == ELOOP) reason = "is a symbolic link";
    if (errno == EISDIR) reason = "is a directory";
    if (errno == ENXIO || errno == ENODEV) reason = "is not a regular file";
    if (errno == ETXTBSY) reason = "is a running program";
    if (reason)
        return error_set(error, PAWL_EUNSAFE, file, "cannot use the %s %s/%s: it %s", what,
                         dir->path, file, reason);

    char action[64];
    snprintf(action, sizeof action, "open the %s", what);
    return directory_errno(dir, file, action, error);
}

bool directory_stat_inode(const char *path, dev_t *ret_dev, ino_t *ret_ino, int64_t *ret_size) {
    struct statx status;
    if (statx(AT_FDCWD, path, AT_SYMLINK_NOFOLLOW, STATX_INO | STATX_SIZE, &status) != 0)
        return false;
    *ret_dev = makedev(status.stx_dev_major, status.stx_dev_minor);
    *ret_ino = status.stx_ino;
    *ret_size = (int64_t)status.stx_size;
    return true;
}

bool fd_is_linked(int fd) {
    struct statx status;
    return statx(fd, "", AT_EMPTY_PATH, STATX_NLINK, &status) == 0 && status.stx_nlink > 0;
}

int directory_check_file(const struct file_directory *dir, const char *file, const char *what,
                         const struct stat *status, pawl_error *error) {
    /* These files are written in place, so a hard link is unsafe in any directory. */
    if (S_ISREG(status->st_mode) && status->st_nlink > 1)
        return error_set(error, PAWL_EUNSAFE, file,
                         "cannot use the %s %s/%s: it has more than one link", what, dir->path,
                         file);
    return fs_check_file(what, dir->path, file, &dir->status, status, error);
}

static int write_new_file(const struct file_directory *dir, int fd, const void *content,
                          size_t size, mode_t extra_mode, bool sync) {
    /* Set the mode explicitly, because the umask may have removed the group's permissions. */
    if (fchmod(fd, extra_mode | (fs_is_group(&dir->status) ? 0660 : 0600)) != 0) return -1;
    fs_give_to_directory_owner(fd, &dir->status);

    ssize_t n = pwrite(fd, content, size, 0);
    if (n >= 0 && (size_t)n < size) errno = ENOSPC;
    if (n < 0 || (size_t)n < size) return -1;
    return sync ? fsync(fd) : 0;
}

int directory_create_file(struct file_directory *dir, const char *file, const void *content,
                          size_t size, mode_t extra_mode, bool sync, pawl_error *error) {
    char temporary[32] = ".pawl.new";
    fs_append_random(temporary, sizeof temporary);
    int fd = directory_openat(dir, temporary, O_CREAT | O_EXCL);
    if (fd < 0) return directory_errno(dir, file, "create", error);

    int result = write_new_file(dir, fd, content, size, extra_mode, sync);
    if (result == 0) result = renameat2(dir->fd, temporary, dir->fd, file, RENAME_NOREPLACE);
    int code = PAWL_OK;
    if (result != 0) {
        if (errno != EEXIST) code = directory_errno(dir, file, "create", error);
        unlinkat(dir->fd, temporary, 0);
    } else if (sync && fsync(dir->fd) != 0)
        code = directory_errno(dir, file, "sync the directory of", error);
    close(fd);
    return code;
}
