/* The shadow directory contains:
 *
 *   files/INODE  The flushed content of a file.
 *   dirs/INODE   The flushed entries of a directory, one "INODE d|f NAME" per line.
 *   keep/INODE   A hard link to a removed file, which prevents reuse of its inode number.
 *   lock         Serializes flushes, so that an older copy never replaces a newer one. */
#include "tests/c/lib/powercut.h"
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#define BLOCK 4096
#define EXPORTED __attribute__((visibility("default")))

static char root_path[PATH_MAX]; /* Empty while the simulation is off. */
static char shadow_path[PATH_MAX - 64];
static int disabled_flushes;

/* Reopens the file only if `fd` is write-only, because closing a second descriptor releases the
 * POSIX locks of the process. */
static int open_for_reading(int fd) {
    char link[64];
    if ((fcntl(fd, F_GETFL) & O_ACCMODE) != O_WRONLY) return fd;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return open(link, O_RDONLY | O_CLOEXEC);
}

static bool save_content(int source, const char *to) {
    char buffer[65536];
    int from = open_for_reading(source);
    int fd = open(to, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0666);
    ssize_t n = -1;
    off_t offset = 0;

    while (from >= 0 && fd >= 0 && (n = pread(from, buffer, sizeof buffer, offset)) > 0) {
        if (write(fd, buffer, (size_t)n) != n) break;
        offset += n;
    }

    if (from >= 0 && from != source) close(from);
    if (fd >= 0) close(fd);
    return n == 0;
}

static bool save_entries(int dir_fd, const char *to) {
    int copy = openat(dir_fd, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = copy < 0 ? NULL : fdopendir(copy);
    FILE *file = dir ? fopen(to, "we") : NULL;
    struct dirent *entry;

    while (file && (entry = readdir(dir)))
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0)
            fprintf(file, "%lu %c %s\n", (unsigned long)entry->d_ino,
                    entry->d_type == DT_DIR ? 'd' : 'f', entry->d_name);
    if (dir) closedir(dir);
    return file && fclose(file) == 0;
}

static void shadow_name(char ret[PATH_MAX], const char *kind, unsigned long inode) {
    snprintf(ret, PATH_MAX, "%s/%s/%lu", shadow_path, kind, inode);
}

static bool is_under_root(int fd) {
    char link[64];
    char path[PATH_MAX];
    size_t length = strlen(root_path);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t n = readlink(link, path, sizeof path - 1);
    if (!*root_path || n < (ssize_t)length) return false;
    path[n] = 0;
    return strncmp(path, root_path, length) == 0 && (path[length] == 0 || path[length] == '/');
}

static int flush(int fd) {
    struct stat info;
    if (fstat(fd, &info) < 0) return -1;
    bool dir = S_ISDIR(info.st_mode);
    if (disabled_flushes & (dir ? POWERCUT_DIRECTORIES_NOT_FLUSHED : POWERCUT_FILES_NOT_FLUSHED))
        return 0;

    char lock_name[PATH_MAX];
    char to[PATH_MAX];
    char temp_path[PATH_MAX];
    snprintf(lock_name, sizeof lock_name, "%s/lock", shadow_path);
    shadow_name(to, dir ? "dirs" : "files", info.st_ino);
    snprintf(temp_path, sizeof temp_path, "%s/fresh", shadow_path);

    int lock = open(lock_name, O_RDWR | O_CREAT | O_CLOEXEC, 0666);
    bool ok = lock >= 0 && flock(lock, LOCK_EX) == 0 &&
              (dir ? save_entries(fd, temp_path) : save_content(fd, temp_path)) &&
              renameat(AT_FDCWD, temp_path, AT_FDCWD, to) == 0;
    if (lock >= 0) close(lock);
    if (!ok) errno = EIO;
    return ok ? 0 : -1;
}

/* --- libc replacements --- */

EXPORTED int fsync(int fd) {
    static int (*real)(int);
    if (!real) *(void **)&real = dlsym(RTLD_NEXT, "fsync");
    return is_under_root(fd) ? flush(fd) : real(fd);
}

EXPORTED int fdatasync(int fd) {
    static int (*real)(int);
    if (!real) *(void **)&real = dlsym(RTLD_NEXT, "fdatasync");
    return is_under_root(fd) ? flush(fd) : real(fd);
}

/* Links a file that is about to be removed, so that its inode number is not reused. */
static void preserve_inode(int dir_fd, const char *path) {
    struct stat info;
    char to[PATH_MAX];
    int saved_errno = errno;

    if (!*root_path || fstatat(dir_fd, path, &info, AT_SYMLINK_NOFOLLOW) < 0 ||
        !S_ISREG(info.st_mode))
        return;
    int fd = openat(dir_fd, path, O_PATH | O_NOFOLLOW | O_CLOEXEC);
    if (fd >= 0 && is_under_root(fd)) {
        shadow_name(to, "keep", info.st_ino);
        (void)!linkat(dir_fd, path, AT_FDCWD, to, 0); /* EEXIST is harmless. */
    }

    if (fd >= 0) close(fd);
    errno = saved_errno;
}

EXPORTED int unlinkat(int dir_fd, const char *path, int flags) {
    static int (*real)(int, const char *, int);
    if (!real) *(void **)&real = dlsym(RTLD_NEXT, "unlinkat");
    if (!(flags & AT_REMOVEDIR)) preserve_inode(dir_fd, path);
    return real(dir_fd, path, flags);
}

EXPORTED int unlink(const char *path) {
    return unlinkat(AT_FDCWD, path, 0);
}

EXPORTED int renameat(int from_fd, const char *from, int to_fd, const char *to) {
    static int (*real)(int, const char *, int, const char *);
    if (!real) *(void **)&real = dlsym(RTLD_NEXT, "renameat");
    preserve_inode(to_fd, to);
    return real(from_fd, from, to_fd, to);
}

EXPORTED int rename(const char *from, const char *to) {
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

/* --- control --- */

static void flush_tree(const char *path) {
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    struct stat info;

    if (fd < 0) return;
    DIR *dir = fstat(fd, &info) == 0 && S_ISDIR(info.st_mode) ? fdopendir(dup(fd)) : NULL;
    struct dirent *entry;

    while (dir && (entry = readdir(dir))) {
        char name[PATH_MAX];
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0) continue;
        if (snprintf(name, sizeof name, "%s/%s", path, entry->d_name) < (int)sizeof name)
            flush_tree(name);
    }

    if (dir) closedir(dir);
    flush(fd);
    close(fd);
}

static void set_paths(const char *root, const char *shadow) {
    if (!realpath(root, root_path)) *root_path = 0;
    snprintf(shadow_path, sizeof shadow_path, "%s", shadow);
}

void powercut_begin(const char *root, const char *shadow) {
    static const char *const parts[] = {"files", "dirs", "keep"};

    for (int i = 0; i < 3; i++) {
        char path[PATH_MAX];
        snprintf(path, sizeof path, "%s/%s", shadow, parts[i]);
        mkdir(path, 0777);
    }

    disabled_flushes = 0;
    set_paths(root, shadow);
    flush_tree(root_path);
}

void powercut_end(void) {
    *root_path = 0;
}

void powercut_disable_flushes(int flags) {
    disabled_flushes = flags;
}

__attribute__((constructor)) static void init_from_environment(void) {
    const char *root = getenv("POWERCUT_ROOT");
    const char *shadow = getenv("POWERCUT_SHADOW");
    if (root && shadow) set_paths(root, shadow);
}

/* --- restoring the tree after a power cut --- */

static uint64_t random_state;

/* Decides at random (xorshift64) whether an unflushed change survives. With seed 0, none does. */
static bool unflushed_survives(void) {
    if (!random_state) return false;
    random_state ^= random_state << 13;
    random_state ^= random_state >> 7;
    random_state ^= random_state << 17;
    return random_state >> 40 & 1;
}

/* Writes a random mix of flushed and current blocks to `out`. `live` is a descriptor of the current
 * file, or -1 if that file no longer exists. */
static bool restore_file(unsigned long inode, int live, const char *out) {
    char name[PATH_MAX];
    char block[BLOCK];
    struct stat info;

    shadow_name(name, "files", inode);
    int durable = open(name, O_RDONLY | O_CLOEXEC);
    int to = open(out, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0666);
    bool ok = to >= 0;
    bool use_live_length = live >= 0 && unflushed_survives();
    off_t length = durable >= 0 && fstat(durable, &info) == 0 ? info.st_size : 0;
    if (use_live_length && fstat(live, &info) == 0) length = info.st_size;

    for (off_t offset = 0; ok && offset < length; offset += BLOCK) {
        bool use_live_block = live >= 0 && unflushed_survives();
        ssize_t n = use_live_block || durable < 0 ? -1 : pread(durable, block, BLOCK, offset);
        if (n <= 0) n = live < 0 || !use_live_block ? 0 : pread(live, block, BLOCK, offset);
        if (n > 0)
            ok = pwrite(to, block, (size_t)(offset + n > length ? length - offset : n), offset) > 0;
    }

    ok = ok && ftruncate(to, length) == 0; /* Blocks that did not survive read as zeros. */
    if (durable >= 0) close(durable);
    if (to >= 0) close(to);
    return ok;
}

/* Opens the current content of a file, either in the tree or in keep/. */
static int open_live(int dir_fd, const char *name, unsigned long inode) {
    char kept[PATH_MAX];
    struct stat info;
    int fd = dir_fd < 0 ? -1 : openat(dir_fd, name, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    if (fd >= 0 && fstat(fd, &info) == 0 && info.st_ino == inode) return fd;
    if (fd >= 0) close(fd);
    shadow_name(kept, "keep", inode);
    return open(kept, O_RDONLY | O_CLOEXEC);
}

static bool restore_dir(unsigned long inode, int live_fd, const char *out) {
    char list[PATH_MAX];
    char line[PATH_MAX];
    char name[NAME_MAX + 1];
    char kind;
    unsigned long entry;

    if (mkdir(out, 0777) < 0) return false;
    shadow_name(list, "dirs", inode);
    if (live_fd >= 0 && unflushed_survives()) {
        snprintf(list, sizeof list, "%s/fresh", shadow_path);
        save_entries(live_fd, list);
    }

    FILE *file = fopen(list, "re");
    bool ok = true;

    /* Read all lines first, because the recursion overwrites the temporary file. */
    char(*lines)[PATH_MAX] = NULL;
    size_t n = 0;

    while (file && fgets(line, sizeof line, file)) {
        lines = realloc(lines, (n + 1) * sizeof *lines);
        if (!lines) abort();
        strcpy(lines[n++], line);
    }

    if (file) fclose(file);

    for (size_t i = 0; i < n && ok; i++) {
        char path[PATH_MAX];
        if (sscanf(lines[i], "%lu %c %255[^\n]", &entry, &kind, name) != 3) continue;
        snprintf(path, sizeof path, "%.*s/%s", PATH_MAX - NAME_MAX - 2, out, name);

        int live = -1;
        if (kind != 'd')
            live = open_live(live_fd, name, entry);
        else if (live_fd >= 0)
            live = openat(live_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        ok = kind == 'd' ? restore_dir(entry, live, path) : restore_file(entry, live, path);
        if (live >= 0) close(live);
    }

    free(lines);
    return ok;
}

bool powercut_restore(const char *root, const char *shadow, const char *out, uint64_t seed) {
    struct stat info;
    snprintf(shadow_path, sizeof shadow_path, "%s", shadow);
    random_state = seed;
    int fd = open(root, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    bool ok = fd >= 0 && fstat(fd, &info) == 0 && restore_dir(info.st_ino, fd, out);
    if (fd >= 0) close(fd);
    return ok;
}
