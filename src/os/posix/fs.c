#include "os/posix/fs.h"
#include "os/compat.h"
#include "os/process.h"
#include "os/random.h"
#include <errno.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_SYMLINKS = 40 };

/* --- paths --- */

bool fs_has_drive(const char *path) {
    return fs_traits.has_drives && fs_starts_with_drive(path);
}

int fs_check_drive(const char *setting, const char *path, pawl_error *error) {
    bool is_rooted = path && (*path == '/' || *path == '\\') && path[1] != *path;
    if (!fs_traits.has_drives || !is_rooted) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL, "cannot use the path in %s: " FS_NEEDS_DRIVE,
                     setting);
}

const char *fs_last_component(const char *path) {
    const char *slash = strrchr(path, '/');
    return slash ? slash + 1 : path;
}

/* Interprets `name` relative to `dir`. */
static bool join(const char *dir, const char *name, char ret[PATH_MAX]) {
    int length;
    if (name[0] == '/' || fs_has_drive(name))
        length = snprintf(ret, PATH_MAX, "%s", name);
    else
        length = snprintf(ret, PATH_MAX, "%s/%s", strcmp(dir, "/") == 0 ? "" : dir, name);

    if (length >= PATH_MAX) errno = ENAMETOOLONG;
    return length < PATH_MAX;
}

bool fs_absolute(const char *path, char ret[PATH_MAX]) {
    char cwd[PATH_MAX] = "/";
    if (path[0] != '/' && !getcwd(cwd, sizeof cwd)) return false;

    /* The result must stay valid if the working directory is removed. */
    while (path[0] == '.' && fs_is_path(path)) {
        char *last_slash = strrchr(cwd, '/');
        if (path[1] == '.' && last_slash) *last_slash = 0;
        path += strspn(path, ".");
        path += strspn(path, "/");
    }
    return join(cwd, path, ret);
}

bool fs_parent(const char *path, char ret[PATH_MAX], struct stat *ret_status) {
    const char *slash = strrchr(path, '/');
    if (!slash)
        strcpy(ret, ".");
    else if (slash == path)
        strcpy(ret, "/");
    else
        snprintf(ret, PATH_MAX, "%.*s", (int)(slash - path), path);

    return stat(ret, ret_status) == 0;
}

static bool read_link(const char *path, char ret[PATH_MAX]) {
    ssize_t length = readlink(path, ret, PATH_MAX - 1);
    if (length >= 0) ret[length] = 0;
    return length >= 0;
}

bool fs_resolve(const char *path, char ret[PATH_MAX]) {
    char current[PATH_MAX];
    char parent[PATH_MAX];
    char real_parent[PATH_MAX];
    char target[PATH_MAX];
    struct stat status;
    if (!fs_absolute(path, current)) return false;

    for (int links = 0; links < MAX_SYMLINKS; links++) {
        if (realpath(current, ret)) return true;
        if (errno != ENOENT) return false;
        if (!fs_parent(current, parent, &status) || !realpath(parent, real_parent)) return false;

        if (!read_link(current, target)) return join(real_parent, fs_last_component(current), ret);
        if (!join(real_parent, target, current)) return false;
    }
    errno = ELOOP;
    return false;
}

int fs_default_lock_directory(char ret[PATH_MAX], pawl_error *error) {
    uid_t user = geteuid();
    if (user == 0) {
        strcpy(ret, "/var/lib/pawl");
        return PAWL_OK;
    }

    char buffer[4096];
    struct passwd entry;
    struct passwd *found = NULL;
    errno = getpwuid_r(user, &entry, buffer, sizeof buffer, &found);
    if (errno && errno != ENOENT && errno != ESRCH)
        return error_errno(error, PAWL_EDENIED, NULL,
                           "cannot find the default lock directory (file:DIR selects another): "
                           "cannot look up user %u",
                           (unsigned)user);

    const char *home = process_getenv("HOME");
    if (found) home = found->pw_dir;
    if (!home || *home != '/')
        return error_set(error, PAWL_EDENIED, NULL,
                         "cannot find the default lock directory: user %u has no home directory in "
                         "passwd%s; name a writable directory with file:DIR",
                         (unsigned)user, found ? "" : " or in HOME");

    if (join(home, ".local/state/pawl", ret)) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL, "the path of the home directory is too long");
}

/* --- reading --- */

bool fs_is_readable(const char *path) {
    return access(path, R_OK) == 0;
}

bool fs_is_stream(const char *path) {
    if (strcmp(path, "/dev/stdin") == 0 || fnmatch("/dev/fd/*", path, 0) == 0 ||
        fnmatch("/proc/self/fd/*", path, 0) == 0)
        return true;

    struct stat status;
    return stat(path, &status) == 0 && !S_ISREG(status.st_mode);
}

ssize_t fs_read(const char *path, void *ret, size_t size) {
    int fd = open(path, O_RDONLY | O_NOCTTY | O_CLOEXEC);
    if (fd < 0) return -1;

    size_t used = 0;
    ssize_t n;
    while ((n = TEMP_FAILURE_RETRY(read(fd, (char *)ret + used, size - used))) > 0)
        used += (size_t)n;
    int read_errno = errno;
    close(fd);

    errno = read_errno;
    return n < 0 ? -1 : (ssize_t)used;
}

/* --- checks --- */

/* Root and the directory's owner can replace any file there, so refusing theirs gains nothing. */
static bool has_trusted_owner(const struct stat *dir, const struct stat *file) {
    uid_t owner = file->st_uid;
    return !fs_is_public(dir) || owner == 0 || owner == dir->st_uid || owner == geteuid();
}

int fs_check_directory(const char *path, const struct stat *dir, pawl_error *error) {
    if (!fs_is_public(dir) || (dir->st_mode & S_ISVTX)) return PAWL_OK;
    return error_set(error, PAWL_EUNSAFE, path,
                     "any user can remove files in %s (mode %04o); chmod o-w or +t it, or use a "
                     "subdirectory of your own",
                     path, (unsigned)dir->st_mode & 07777);
}

int fs_check_file(const char *what, const char *dir_path, const char *name, const struct stat *dir,
                  const struct stat *file, pawl_error *error) {
    const char *problem = NULL;
    if (S_ISLNK(file->st_mode))
        problem = "is a symbolic link";
    else if (!S_ISREG(file->st_mode))
        problem = "is not a regular file";
    else if (fs_is_public(dir) && file->st_nlink > 1)
        problem = "has more than one link";
    if (problem)
        return error_set(error, PAWL_EUNSAFE, name, "cannot use the %s %s/%s: it %s", what,
                         dir_path, name, problem);

    if (has_trusted_owner(dir, file)) return PAWL_OK;
    return error_set(
        error, PAWL_EUNSAFE, name,
        "cannot use the %s %s/%s: it was made by user %u in a world-writable directory; to share "
        "files between users, use a group directory with mode 2770",
        what, dir_path, name, (unsigned)file->st_uid);
}

int fs_check_symlink(const char *path, pawl_error *error) {
    char current[PATH_MAX];
    char parent[PATH_MAX];
    char target[PATH_MAX];
    struct stat link;
    struct stat dir;
    snprintf(current, sizeof current, "%s", path);

    for (int links = 0; links < MAX_SYMLINKS; links++) {
        /* A trailing slash would make lstat follow the link. */
        for (size_t n = strlen(current); n > 1 && current[n - 1] == '/'; n--)
            current[n - 1] = 0;
        if (lstat(current, &link) != 0 || !S_ISLNK(link.st_mode)) break;

        if (!fs_parent(current, parent, &dir) || !has_trusted_owner(&dir, &link))
            return error_set(error, PAWL_EUNSAFE, path,
                             "%s is a symbolic link that user %u made in a world-writable "
                             "directory; remove it, or name its target",
                             current, (unsigned)link.st_uid);
        if (!read_link(current, target) || !join(parent, target, current)) break;
    }
    return PAWL_OK;
}

int fs_check_not_replaced(const char *path, const struct stat *opened, pawl_error *error) {
    struct stat found;
    if (stat(path, &found) == 0) {
        if (found.st_dev == opened->st_dev && found.st_ino == opened->st_ino) return PAWL_OK;
    } else if (errno == EACCES) {
        return PAWL_OK; /* The process may have dropped its privileges. */
    }

    return error_set(error, PAWL_EUNSAFE, path,
                     "%s was removed, renamed or replaced while it was in use; open it again",
                     path);
}

/* --- creating files --- */

bool fs_share_with_group(int fd, const struct stat *dir) {
    struct stat file;
    if (!fs_is_group(dir)) return true;
    if (fstat(fd, &file) != 0) return false;

    mode_t shared = file.st_mode | (file.st_mode & S_IRWXU) >> 3;
    return shared == file.st_mode || fchmod(fd, shared & 07777) == 0;
}

/* A seccomp filter may kill a process that calls fchown, so the call is avoided where it would fail
 * or change nothing. */
static void give_away(int fd, uid_t owner) {
    struct stat file;
    if (geteuid() != 0 || fstat(fd, &file) != 0 || file.st_uid == owner) return;

    if (fchown(fd, owner, (gid_t)-1) != 0) {
        /* Root in a container may lack CAP_CHOWN. The file is still usable for root itself. */
    }
}

void fs_give_to_directory_owner(int fd, const struct stat *dir) {
    if (!fs_is_public(dir)) give_away(fd, dir->st_uid);
}

bool fs_copy_access(int from_fd, int to_fd) {
    struct stat from, to;
    if (fstat(from_fd, &from) != 0 || fstat(to_fd, &to) != 0) return false;

    mode_t mode = from.st_mode & 0777;
    bool same_group = to.st_gid == from.st_gid || fchown(to_fd, (uid_t)-1, from.st_gid) == 0;
    give_away(to_fd, from.st_uid);

    /* A different group gets only the access that its members had before, as "others". */
    if (!same_group) mode = (mode_t)((mode & 0707) | (mode & S_IRWXO) << 3);

    return fs_copy_acl(from_fd, to_fd, mode, same_group);
}

void fs_append_random(char *name, size_t size) {
    unsigned char bytes[8];
    char digits[2 * sizeof bytes + 1];
    size_t length = strlen(name);

    random_bytes(bytes, sizeof bytes);
    hex_encode(bytes, sizeof bytes, digits);
    snprintf(name + length, size - length, ".%s", digits);
}
