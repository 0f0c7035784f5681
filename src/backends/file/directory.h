/* directory.h: the directory that holds the locks: which one, whether it can be trusted, how files
 * come to be in it. A session of the file backend is a place. */
#ifndef PAWL_BACKENDS_FILE_DIRECTORY_H
#define PAWL_BACKENDS_FILE_DIRECTORY_H
#include "backends/file/name.h"
#include "base/error.h"
#include "os/fs.h"
#include <stdbool.h>
#include <sys/stat.h>
#include <sys/types.h>

enum { COUNTER_SIZE = 224 };

struct counter_state {
    uint64_t last, since, bound, synced;
    char boot[40];          /* 37 are used; compared as bytes, so there is no padding */
    uint64_t ino, birth_ns; /* ino 0: never used */
};

struct counter {
    int fd; /* -1: not open */
    dev_t dev;
    ino_t ino;
    uint64_t birth_ns; /* 0: this file system keeps none */
    int64_t looked_ns; /* when its name was looked up */
    /* As it was written last: who comes again before anybody else need not read it digit by digit.
     * "": not yet. */
    char text[COUNTER_SIZE];
    struct counter_state state;
};

struct file_directory {
    char *dir; /* absolute */
    _Atomic unsigned references;
    int fd;
    struct stat status; /* when the directory was opened */
    char boot[37];      /* boot id of the kernel */
    char counter_file[24 + FS_RANDOM_SUFFIX_SIZE];
    struct counter counter;
};

/* The directory that `file:` means for this user, from passwd, never from the environment. */
int directory_default(char *ret, size_t size, pawl_error *error);
/* dir: absolute; make: create it and its parents, 0700, and insist that it is ours. */
int directory_open(const char *dir, bool make, struct file_directory **ret, pawl_error *error);
void directory_close(struct file_directory *place);
/* A reference keeps `dir` valid after directory_close. Both functions are thread-safe. */
struct file_directory *directory_ref(struct file_directory *place);
void directory_unref(struct file_directory *place);
/* Opens the directory again if its path leads to another one now. */
int directory_refresh(struct file_directory *place, pawl_error *error);

/* fd, or what is behind it under a number above 2: who starts without 0, 1 and 2 must not print
 * into what is ours. */
int directory_above_two(int fd);
/* openat for reading and writing, without following links, waiting, or becoming a terminal's; never
 * 0, 1 or 2: who starts without them must not print into a lock file. */
int directory_openat(const struct file_directory *place, const char *file, int flags);
/* Why it could not, from errno; `what`: "lock file". PAWL_EUNSAFE if it is no regular file. */
int directory_unopened(const struct file_directory *place, const char *file, const char *what,
                       pawl_error *error);

/* Device, inode and size of what a path leads to, links not followed; fd AT_FDCWD or a directory.
 * Asks for no times: on kernels with fine-grained time stamps a file whose times were asked for
 * pays for new ones at its next write. */
bool directory_inode(int fd, const char *path, dev_t *ret_dev, ino_t *ret_ino, int64_t *ret_size);
/* Has it a name still? Half the price of a look at the path; one that was moved away has, too. */
bool directory_linked(int fd, int64_t *ret_size);

/* PAWL_EUNSAFE unless it is a regular file, with one link, made by somebody trusted here. `what`:
 * "lock file". */
int directory_trusts(const struct file_directory *place, const char *file, const char *what,
                     const struct stat *st, pawl_error *error);
/* Makes `file` with this content, complete or not at all; one that is there already is left alone
 * and is PAWL_OK. sync: file and directory are on disk when this returns. */
int directory_create(struct file_directory *place, const char *file, const void *content,
                     size_t size, bool sync, pawl_error *error);
/* Fills *error from errno: which PAWL_E... it is follows from errno. Without a place, `file` is a
 * path. */
int directory_errno(const struct file_directory *place, const char *file, const char *attempted,
                    pawl_error *error);

/* The device as the kernel's own tables name it, which is not that of stat on btrfs; 0: not known.
 */
dev_t directory_kernel_dev(int fd);
/* Both refuse network and FUSE file systems. The first does not access the absolute path, so it
 * cannot hang. The second also detects a mount behind a symbolic link. */
int directory_check_mount(const char *path, pawl_error *error);
int directory_check_filesystem(int fd, const char *path, pawl_error *error);
/* The type of a mount that keeps no locks we could trust, or NULL. For the tests: the text of
 * mountinfo is given. On refusal *ret_mount is where it is mounted. */
const char *directory_bad_mount(const char *mountinfo, const char *dir, char *ret_mount,
                                size_t size);
#endif
