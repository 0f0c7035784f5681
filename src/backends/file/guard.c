/* guard.c: guard in a directory: one file a resource, mark and data together, replaced by rename.
 *
 *   NAME.record   the record, described in record_codec.h; never changed in place
 *   NAME.new      the next record, until it is renamed over the old one; with a random suffix in a
 * sticky directory NAME.lock     locked (open file description lock) during a step; empty, never
 * removed by pawl .pawl-guard   the rule of the set
 *
 * NAME is the resource with everything but [A-Za-z0-9._-] as %XX, a leading dot too, so no name
 * leaves the directory. A step is durable when commit returns: the file is flushed before the
 * rename, the directory after it. */
#include "base/sha256.h"
#include "guard/record_codec.h"
#include "guard/store.h"
#include "guard/wait_queue.h"
#include "os/clock.h"
#include "os/fs.h"
#include "os/random.h"
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define NAME_LONGEST 200 /* bytes of an encoded name; what is longer ends in a digest instead */
#define SET_FILE ".pawl-guard"
#define SHARE_WAIT_MS 1000 /* for the creator of a lock file to share it with the group */

struct guard_store {
    char *path;
    int dir_fd; /* -1: not opened yet */
    struct stat dir_status;
    int lock_fd; /* -1: no step */
    char resource[GUARD_NAME_MAX + 1];
    char encoded[NAME_LONGEST + 1];
};

static void free_bytes(char **bytes) {
    free(*bytes);
}
static void close_fd(int *fd) {
    if (*fd >= 0) close(*fd);
}
#define AUTO_FREE __attribute__((cleanup(free_bytes)))
#define AUTO_CLOSE __attribute__((cleanup(close_fd)))

static int dir_open(const struct url *url, struct guard_store **ret, pawl_error *error) {
    if (url->authority || !*url->path)
        return error_set(error, PAWL_EINVALID, NULL, "url %s: write dir:DIRECTORY", url->redacted);
    struct guard_store *store = calloc(1, sizeof *store);
    if (!store || !(store->path = strdup(url->path))) {
        free(store);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }
    store->dir_fd = store->lock_fd = -1;
    *ret = store;
    return PAWL_OK;
}

static void dir_close(struct guard_store *store) {
    if (store->dir_fd >= 0) close(store->dir_fd);
    free(store->path);
    free(store);
}

static int system_error(const struct guard_store *store, pawl_error *error, const char *what,
                        const char *name) {
    int code = errno == EACCES || errno == EPERM || errno == EROFS     ? PAWL_EDENIED
               : errno == EMFILE || errno == ENFILE || errno == ENOMEM ? PAWL_EINTERNAL
                                                                       : PAWL_EUNREACHABLE;
    return error_errno(error, code, store->path, "cannot %s %s/%s", what, store->path, name);
}

static int create_directory(struct guard_store *store, pawl_error *error) {
    struct stat parent_status;
    bool created = mkdir(store->path, 0775) == 0;
    if (!created && errno != EEXIST) return system_error(store, error, "make", "");

    AUTO_CLOSE int fd = open(store->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) return system_error(store, error, "open", "");

    /* The directory's own entry must be as durable as the records in it. */
    AUTO_CLOSE int parent = openat(fd, "..", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (parent < 0 || fstat(parent, &parent_status) < 0)
        return system_error(store, error, "open the parent of", "");
    if (created && !fs_share_with_group(fd, &parent_status))
        return system_error(store, error, "set the mode of", "");
    return fsync(parent) < 0 ? system_error(store, error, "flush the parent of", "") : PAWL_OK;
}

/* Opens and checks the directory. If it is missing, creates it or returns PAWL_GNORECORD. */
static int enter_directory(struct guard_store *store, bool create, pawl_error *error) {
    if (store->dir_fd < 0) {
        int code = fs_check_symlink(store->path, error);
        if (code == PAWL_OK && access(store->path, F_OK) < 0 && errno == ENOENT)
            code = create ? create_directory(store, error) : PAWL_GNORECORD;
        if (code) return code;
        store->dir_fd = open(store->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    }

    if (store->dir_fd < 0 || fstat(store->dir_fd, &store->dir_status) < 0)
        return system_error(store, error, "open", "");
    return fs_check_directory(store->path, &store->dir_status, error);
}

/* The file name without its ending; different for different resources. */
static void encode(const char *resource, char ret[NAME_LONGEST + 1]) {
    size_t length = strlen(resource);
    char whole[3 * GUARD_NAME_MAX + 1] = "";
    if (*resource == '.') snprintf(whole, sizeof whole, "%%2E");
    url_escape(whole, sizeof whole, resource + (*resource == '.'), length - (*resource == '.'),
               "._-");
    if (strlen(whole) <= NAME_LONGEST) {
        strcpy(ret, whole);
        return;
    }
    unsigned char digest[32];
    char hex[65];
    sha256(resource, length, digest);
    hex_encode(digest, sizeof digest, hex);
    /* "%%" cannot come out of the escape, so a shortened name never meets a whole one. */
    snprintf(ret, NAME_LONGEST + 1, "%.*s%%%%%s", NAME_LONGEST - 66, whole, hex);
}

static void with_ending(const char *encoded, const char *ending, char ret[NAME_LONGEST + 16]) {
    snprintf(ret, NAME_LONGEST + 16, "%s%s", encoded, ending);
}

/* Opens and checks an existing file. Sets *ret_fd to -1 if there is none. */
static int open_file(struct guard_store *store, const char *name, int flags, int *ret_fd,
                     pawl_error *error) {
    struct stat status;
    int fd = openat(store->dir_fd, name, flags | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    *ret_fd = -1;
    if (fd < 0 && errno == ENOENT) return PAWL_OK;
    if (fd < 0 && (errno == ELOOP || errno == EISDIR || errno == ENXIO))
        return error_set(error, PAWL_EUNSAFE, store->path,
                         "the guard file %s/%s is not a regular file; refused", store->path, name);
    if (fd < 0) return system_error(store, error, "open", name);

    int code;
    if (fstat(fd, &status) < 0)
        code = system_error(store, error, "inspect", name);
    else
        code = fs_check_file("guard file", store->path, name, &store->dir_status, &status, error);

    if (code)
        close(fd);
    else
        *ret_fd = fd;
    return code;
}

/* Creates a file that must not exist. Returns its descriptor, or -1 with errno set. */
static int create_file(const struct guard_store *store, const char *name, mode_t mode) {
    return openat(store->dir_fd, name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, mode);
}

struct content {
    const char *head;
    size_t head_length;
    const void *data; /* NULL: keep the data of the old file */
    size_t data_length;
    int old_fd; /* the file being replaced, positioned at its data; -1: none */
};

static bool write_content(const struct guard_store *store, int fd, const struct content *content) {
    bool is_new = content->old_fd < 0;
    if (is_new && !fs_share_with_group(fd, &store->dir_status)) return false;
    if (!is_new && !fs_copy_access(content->old_fd, fd)) return false;

    if (!write_all(fd, content->head, content->head_length)) return false;
    if (content->data) return write_all(fd, content->data, content->data_length);
    return is_new || copy_to_eof(content->old_fd, fd);
}

/* Replaces `name` atomically and durably, through the temporary file STEM.new. */
static int replace(struct guard_store *store, const char *name, const char *stem,
                   const struct content *content, pawl_error *error) {
    char temporary[NAME_LONGEST + 16 + FS_RANDOM_SUFFIX_SIZE];
    with_ending(stem, ".new", temporary);

    /* A crashed writer may have left the file. In a sticky directory only its owner can remove it.
     */
    if (store->dir_status.st_mode & S_ISVTX)
        fs_append_random(temporary, sizeof temporary);
    else
        unlinkat(store->dir_fd, temporary, 0);

    AUTO_CLOSE int fd = create_file(store, temporary, content->old_fd < 0 ? 0664 : 0600);
    if (fd < 0) return system_error(store, error, "make", temporary);

    int code = PAWL_OK;
    if (!write_content(store, fd, content) || fsync(fd) < 0)
        code = system_error(store, error, "write", temporary);
    else if (renameat(store->dir_fd, temporary, store->dir_fd, name) < 0)
        code = system_error(store, error, "rename", temporary);
    if (code) {
        unlinkat(store->dir_fd, temporary, 0);
        return code;
    }

    if (fsync(store->dir_fd) < 0) return system_error(store, error, "flush the directory of", name);
    return PAWL_OK;
}

/* --- the lock of a resource --- */

/* Is the locked file still the one at this path? A cleaner may have removed it. */
static bool still_there(const struct guard_store *store, int fd, const char *name) {
    struct stat ours, there;
    return fstat(fd, &ours) == 0 &&
           fstatat(store->dir_fd, name, &there, AT_SYMLINK_NOFOLLOW) == 0 &&
           ours.st_dev == there.st_dev && ours.st_ino == there.st_ino;
}

/* Only writers get access to a lock file, because a read lock would block them. */
static int open_lock_file(struct guard_store *store, const char *name, int *ret_fd,
                          pawl_error *error) {
    bool group_writes = (store->dir_status.st_mode & S_IWGRP) && !fs_is_public(&store->dir_status);
    int64_t deadline_ns = clock_after_ms(clock_now_ns(), SHARE_WAIT_MS);

    for (;;) {
        pawl_error failure = PAWL_ERROR_INIT;
        int code = open_file(store, name, O_RDWR, ret_fd, &failure);
        if (code == PAWL_EDENIED && fs_is_group(&store->dir_status) &&
            clock_now_ns() < deadline_ns) {
            clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 10), -1);
            continue;
        }
        if (code) error_copy(error, &failure);
        if (code || *ret_fd >= 0) return code;

        AUTO_CLOSE int fd = create_file(store, name, group_writes ? 0660 : 0600);
        if (fd < 0 && errno == EEXIST) continue;
        if (fd < 0 || !fs_share_with_group(fd, &store->dir_status))
            return system_error(store, error, "make", name);
    }
}

static int lock_timeout(const struct guard_store *store, const char *name, pawl_error *error) {
    return error_set(error, PAWL_ETIMEOUT, store->path,
                     "another writer kept '%s' locked all the time (%s/%s)", store->resource,
                     store->path, name);
}

/* Locks byte 0; the other bytes carry the wait queue. The kernel has no timed wait, so it polls. */
static int lock_file(struct guard_store *store, const char *name, const struct guard_target *step,
                     pawl_error *error) {
    struct flock first_byte = {.l_type = F_WRLCK, .l_len = 1};
    struct waiter waiter = wait_queue_arrive(step);

    do {
        AUTO_CLOSE int fd = -1;
        int code = open_lock_file(store, name, &fd, error);
        if (code) return code;

        for (bool first = wait_queue_is_first(&waiter, fd);; first = true) {
            if (first && fcntl(fd, F_OFD_SETLK, &first_byte) == 0) break;
            if (first && errno != EAGAIN && errno != EACCES && errno != EINTR)
                return system_error(store, error, "lock", name);
            if (!wait_queue_wait(&waiter, fd)) return lock_timeout(store, name, error);
        }
        wait_queue_leave(&waiter, fd);

        if (still_there(store, fd, name)) {
            store->lock_fd = fd;
            fd = -1;
            return PAWL_OK;
        }
    } while (clock_now_ns() < step->deadline_ns);
    return lock_timeout(store, name, error);
}

/* --- reading --- */

static int not_a_record(const struct guard_store *store, const char *name, const char *why,
                        pawl_error *error) {
    return error_set(error, PAWL_EUNSAFE, store->path,
                     "%s/%s is not a record of this guard (%s); it is left alone: look at it, "
                     "restore or remove it",
                     store->path, name, why);
}

/* Reads and checks a record's head. *ret_fd stands at the data; -1: no record. *ret_text owns the
 * resets' texts. */
static int read_head(struct guard_store *store, const char *resource, const char *encoded,
                     struct record_header *ret, char **ret_text, int *ret_fd, pawl_error *error) {
    char name[NAME_LONGEST + 16];
    with_ending(encoded, ".record", name);
    AUTO_CLOSE int fd = -1;
    int code = open_file(store, name, O_RDONLY, &fd, error);
    if (code || fd < 0) {
        *ret_fd = -1;
        return code;
    }
    AUTO_FREE char *text = NULL;
    off_t data_at, size = lseek(fd, 0, SEEK_END);
    const char *why = record_header_read(fd, &text, ret, &data_at);
    if (!why && strcmp(ret->resource, resource) != 0) why = "it is of another resource";
    if (!why && data_at + (off_t)ret->length != size) why = "its length is wrong";
    if (!why && lseek(fd, data_at, SEEK_SET) < 0) why = "it cannot be read";
    if (why) {
        record_header_free(ret);
        return not_a_record(store, name, why, error);
    }
    *ret_fd = fd;
    *ret_text = text;
    fd = -1;
    text = NULL;
    return PAWL_OK;
}

/* The rule of the set; PAWL_RULE_DEFAULT: not installed. */
static int read_set(struct guard_store *store, int *ret_rule, pawl_error *error) {
    AUTO_CLOSE int fd = -1;
    char text[64] = "", name[16];
    int code = open_file(store, SET_FILE, O_RDONLY, &fd, error);
    if (code) return code;
    *ret_rule = PAWL_RULE_DEFAULT;
    if (fd < 0) return PAWL_OK;
    if (read(fd, text, sizeof text - 1) < 0) return system_error(store, error, "read", SET_FILE);
    if (sscanf(text, "pawl guard set 1\nrule %15s", name) == 1)
        *ret_rule = guard_rule_by_name(name);
    return *ret_rule ? PAWL_OK : not_a_record(store, SET_FILE, "it names no rule", error);
}

/* --- the contract --- */

static void dir_end(struct guard_store *store) {
    if (store->lock_fd >= 0) close(store->lock_fd);
    store->lock_fd = -1;
}

static int dir_begin(struct guard_store *store, const struct guard_target *step,
                     struct guard_state *ret, pawl_error *error) {
    char name[NAME_LONGEST + 16];
    int code = enter_directory(store, true, error);
    if (code) return code;
    snprintf(store->resource, sizeof store->resource, "%s", step->resource);
    encode(step->resource, store->encoded);
    with_ending(store->encoded, ".lock", name);
    if ((code = lock_file(store, name, step, error))) return code;
    struct guard_state found = {.now_us = clock_wall_us()};
    struct record_header head = {0};
    AUTO_FREE char *text = NULL;
    AUTO_CLOSE int fd = -1;
    if ((code = read_head(store, step->resource, store->encoded, &head, &text, &fd, error)) ==
        PAWL_OK)
        code = fd >= 0 ? PAWL_OK : read_set(store, &found.default_rule, error);
    if (code)
        dir_end(store);
    else {
        found.mark = head.mark;
        *ret = found;
    }
    record_header_free(&head);
    return code;
}

static int dir_commit(struct guard_store *store, const struct guard_change *change,
                      pawl_error *error) {
    char name[NAME_LONGEST + 16];
    struct record_header head = {0};
    AUTO_FREE char *text = NULL, *lines = NULL;
    AUTO_CLOSE int fd = -1;
    int code = read_head(store, store->resource, store->encoded, &head, &text, &fd, error);
    if (code) return code;
    size_t length = change->data ? change->length : head.length, lines_length;
    lines = record_header_format(store->resource, change->mark, &head, change->reset, length,
                                 &lines_length);
    record_header_free(&head);
    if (!lines) return error_set(error, PAWL_EINTERNAL, store->path, "out of memory");
    with_ending(store->encoded, ".record", name);
    struct content content = {.head = lines,
                              .head_length = lines_length,
                              .data = change->data,
                              .data_length = change->length,
                              .old_fd = fd};
    return replace(store, name, store->encoded, &content, error);
}

static int dir_fd(struct guard_store *store) {
    return store->lock_fd;
}

static int dir_read(struct guard_store *store, const struct guard_target *step,
                    pawl_guard_record **ret, pawl_error *error) {
    char encoded[NAME_LONGEST + 1];
    int code = enter_directory(store, false, error);
    if (code) return code;
    encode(step->resource, encoded);
    struct record_header head = {0};
    AUTO_FREE char *text = NULL, *data = NULL;
    AUTO_CLOSE int fd = -1;
    if ((code = read_head(store, step->resource, encoded, &head, &text, &fd, error))) return code;
    if (fd < 0) return PAWL_GNORECORD;
    data = malloc(head.length + 1);
    if (!data)
        code = error_set(error, PAWL_EINTERNAL, store->path, "out of memory");
    else if (!read_all(fd, data, head.length))
        code = system_error(store, error, "read", encoded);
    pawl_guard_record *record = NULL;
    if (!code) {
        record = guard_record_new(step->resource, &head.mark, data, head.length, head.resets,
                                  head.n_resets);
        if (!record) code = error_set(error, PAWL_EINTERNAL, store->path, "out of memory");
    }
    record_header_free(&head);
    if (!code) *ret = record;
    return code;
}

static int dir_install(struct guard_store *store, int rule, int64_t deadline_ns,
                       pawl_error *error) {
    char text[64];
    int code = enter_directory(store, true, error), there = PAWL_RULE_DEFAULT;
    if (code) return code;
    snprintf(store->resource, sizeof store->resource, "%s", SET_FILE);
    struct guard_target step = {.deadline_ns = deadline_ns};
    if ((code = lock_file(store, SET_FILE ".lock", &step, error))) return code;
    code = read_set(store, &there, error);
    if (!code && there == PAWL_RULE_DEFAULT) {
        int n = snprintf(text, sizeof text, "pawl guard set 1\nrule %s\n", guard_rule_name(rule));
        struct content content = {.head = text, .head_length = (size_t)n, .old_fd = -1};
        code = replace(store, SET_FILE, SET_FILE, &content, error);
    } else if (!code && there != rule)
        code = error_set(error, PAWL_EINVALID, store->path, "%s was installed with rule %s, not %s",
                         store->path, guard_rule_name(there), guard_rule_name(rule));
    dir_end(store);
    return code;
}

const struct guard_store_ops guard_dir = {.scheme = "dir",
                                          .open = dir_open,
                                          .close = dir_close,
                                          .begin = dir_begin,
                                          .commit = dir_commit,
                                          .end = dir_end,
                                          .fd = dir_fd,
                                          .read = dir_read,
                                          .install = dir_install};
