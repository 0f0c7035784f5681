/* The lock directory: locating it, checking that it is safe, and creating files in it.
 *
 * Other users may be able to write to the directory, and pawl writes its files in place. A planted
 * link could therefore make it overwrite another file. So files are opened relative to the checked
 * directory's descriptor, without following symbolic links. Their type, owner and link count are
 * checked on the open descriptor, where they cannot be swapped after the check.
 *
 * A file is created under a temporary name and then linked to its own, which replaces nothing. No
 * process sees it without its content, and two that create it at once end up with the same inode.
 * The temporary name is removed afterwards, so it does not count as a second link. */
#ifndef PAWL_BACKENDS_FILE_DIRECTORY_H
#define PAWL_BACKENDS_FILE_DIRECTORY_H
#include "backends/file/name.h"
#include "base/error.h"
#include "os/posix/fs.h"
#include <stdbool.h>
#include <sys/stat.h>
#include <sys/types.h>

enum {
    COUNTER_SIZE = 224,
    MAX_REOPENS = 100, /* limits retries while another process keeps replacing a file */
};

/* The contents of the token counter (see token.h). The struct is compared with memcmp, so it must
 * have no padding. */
struct counter_state {
    uint64_t last;   /* the last token issued */
    uint64_t since;  /* the value after the last reseed or advance */
    uint64_t bound;  /* the end of the reserved range */
    uint64_t synced; /* the highest bound that is known to be on disk */
    char boot_id[40];
    uint64_t ino; /* the counter file's inode; 0 if the counter was never used */
    uint64_t birth_ns;
};

/* An open counter file. */
struct counter {
    int fd; /* -1 if not open */
    dev_t dev;
    ino_t ino;
    uint64_t birth_ns; /* 0 if the creation time is unknown */
    int64_t path_checked_ns;

    /* The last text written, or "", and its parsed form. An unchanged file is not parsed again. */
    char text[COUNTER_SIZE];
    struct counter_state state;
};

struct file_directory {
    char *path; /* absolute */
    _Atomic unsigned references;
    int fd;
    struct stat status; /* as of the time the directory was opened */
    bool is_default;    /* the directory of the URL `file:` */
    char boot_id[BOOT_ID_LENGTH + 1];
    char counter_file[24 + FS_RANDOM_SUFFIX_SIZE];
    struct counter counter;
};

/* Opens an absolute path. With `create`, creates missing directories with mode 0700 and requires
 * that the current user owns the last one. */
int directory_open(const char *path, bool create, struct file_directory **ret, pawl_error *error);
void directory_close(struct file_directory *dir);

/* A reference keeps `path` valid after directory_close. Both functions are thread-safe. */
struct file_directory *directory_ref(struct file_directory *dir);
void directory_unref(struct file_directory *dir);

/* Reopens the directory if it has been replaced. Recreates a deleted default directory. */
int directory_refresh(struct file_directory *dir, pawl_error *error);

/* Opens a file for reading and writing, without blocking or following symbolic links. Returns a
 * descriptor above 2, or -1 with errno set. */
int directory_openat(const struct file_directory *dir, const char *file, int flags);

/* Sets *error after directory_openat has failed. `what` describes the file, as in "lock file".
 * Returns PAWL_EUNSAFE if it is not a regular file. */
int directory_open_error(const struct file_directory *dir, const char *file, const char *what,
                         pawl_error *error);

/* Returns false if the open file has been deleted. This costs half as much as a path lookup, but
 * does not detect a rename. */
bool fd_is_linked(int fd);

/* Gets the status of the open `file`. Returns PAWL_EUNSAFE unless it is a regular file with one
 * link and a trusted owner. */
int directory_check_file(const struct file_directory *dir, int fd, const char *file,
                         const char *what, struct stat *ret_status, pawl_error *error);

/* Creates `file` atomically. If it already exists, leaves it unchanged and returns PAWL_OK. With
 * `sync`, flushes the file and the directory to disk. `extra_mode` is added to its mode. */
int directory_create_file(struct file_directory *dir, const char *file, const void *content,
                          size_t size, mode_t extra_mode, bool sync, pawl_error *error);

/* Sets *error to "cannot ACTION DIR/FILE: REASON" and returns the code that corresponds to
 * errno. If `dir` is NULL, `file` is a full path. */
int directory_errno(const struct file_directory *dir, const char *file, const char *action,
                    pawl_error *error);

/* A fence is locked only for one write, so it also works on NFSv4 if the server keeps the locks. */
enum directory_use { USE_LOCKS, USE_FENCES };

/* Both functions refuse network and FUSE file systems. The first does not access the absolute
 * path, so it cannot hang. The second also detects a mount that is reached through a symbolic
 * link. */
int directory_check_mount(const char *path, enum directory_use use, pawl_error *error);
int directory_check_filesystem(int fd, const char *path, enum directory_use use, pawl_error *error);
#endif
