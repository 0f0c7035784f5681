/* The dir: guard store. Each resource has one record file, which is replaced by rename.
 *
 *   NAME.record     the token and data (see record_codec.h); never changed in place
 *   NAME.lock       an empty file that is locked during an update; pawl never removes it
 *   .pawl.new.NAME  the next record before the rename
 *
 * NAME is the resource name, escaped like a lock name (name.h). The record of a period is stored
 * among lock files, so its NAME gets a leading dot, which no lock name has. A commit flushes the
 * file before the rename and the directory after it. */
#include "backends/file/directory.h"
#include "backends/file/wait_queue.h"
#include "base/sha256.h"
#include "guard/record_codec.h"
#include "guard/store.h"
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

#define MAX_STEM_LENGTH 200 /* longer encoded names are shortened and end in a hash */
#define FILE_NAME_SIZE (MAX_STEM_LENGTH + 16)
#define HASH_SUFFIX_LENGTH (2 + 64)
#define SHARE_WAIT_MS 1000 /* how long to wait for a new lock file to become group-writable */

struct guard_store {
    char *path; /* absolute */
    int dir_fd; /* -1 until first use */
    struct stat dir_status;
    int lock_fd;      /* -1 unless a resource is locked */
    pid_t lock_owner; /* 0 if lock_fd was exported, so that its duplicates keep the lock */
    char lock_name[FILE_NAME_SIZE];
    char temporary_name[FILE_NAME_SIZE];
    char resource[GUARD_NAME_MAX + 1];
    char encoded[MAX_STEM_LENGTH + 1];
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
        return error_set(error, PAWL_EINVALID, NULL, "url %s: expected dir:DIRECTORY",
                         url->redacted);

    char path[PATH_MAX];
    if (!fs_absolute(url->path, path))
        return error_errno(error, PAWL_EINVALID, NULL, "cannot resolve %s", url->redacted);

    struct guard_store *store = calloc(1, sizeof *store);
    if (!store || !(store->path = strdup(path))) {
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

static int system_error(const struct guard_store *store, pawl_error *error, const char *action,
                        const char *name) {
    int code = PAWL_EUNREACHABLE;
    if (errno == EACCES || errno == EPERM || errno == EROFS) code = PAWL_EDENIED;
    if (errno == EMFILE || errno == ENFILE || errno == ENOMEM) code = PAWL_EINTERNAL;
    return error_errno(error, code, store->path, "cannot %s %s/%s", action, store->path, name);
}

static int create_directory(struct guard_store *store, pawl_error *error) {
    struct stat parent_status;
    bool created = mkdir(store->path, 0775) == 0;
    if (!created && errno != EEXIST) return system_error(store, error, "create", "");

    AUTO_CLOSE int fd = open(store->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) return system_error(store, error, "open", "");

    /* The directory's own entry must be as durable as the records in it. */
    AUTO_CLOSE int parent = openat(fd, "..", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (parent < 0 || fstat(parent, &parent_status) < 0)
        return system_error(store, error, "open the parent of", "");
    if (created && !fs_share_with_group(fd, &parent_status))
        return system_error(store, error, "set the mode of", "");
    return fs_sync(parent) < 0 ? system_error(store, error, "flush the parent of", "") : PAWL_OK;
}

/* Opens and checks the directory. If it is missing, creates it or returns PAWL_GNORECORD. */
static int open_directory(struct guard_store *store, bool create, pawl_error *error) {
    if (store->dir_fd < 0) {
        int code = directory_check_mount(store->path, USE_GUARD, error);
        if (code == PAWL_OK) code = fs_check_symlink(store->path, error);
        if (code == PAWL_OK && access(store->path, F_OK) < 0 && errno == ENOENT)
            code = create ? create_directory(store, error) : PAWL_GNORECORD;
        if (code) return code;

        int fd = open(store->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
        if (fd < 0) return system_error(store, error, "open", "");
        code = directory_check_filesystem(fd, store->path, USE_GUARD, error);
        if (code) {
            close(fd);
            return code;
        }
        store->dir_fd = fd;
    }

    if (fstat(store->dir_fd, &store->dir_status) < 0) return system_error(store, error, "open", "");

    int code = fs_check_not_replaced(store->path, &store->dir_status, error);
    return code ? code : fs_check_directory(store->path, &store->dir_status, error);
}

/* Computes the resource's unique file name, without a suffix. */
static void encode_name(const char *resource, char ret[MAX_STEM_LENGTH + 1]) {
    size_t length = strlen(resource);
    char escaped[3 * GUARD_NAME_MAX + 2] = ".";
    name_escape(resource, length, guard_is_period_record(resource) ? escaped + 1 : escaped);
    if (strlen(escaped) <= MAX_STEM_LENGTH) {
        strcpy(ret, escaped);
        return;
    }

    unsigned char digest[32];
    char hex[65];
    sha256(resource, length, digest);
    hex_encode(digest, sizeof digest, hex);

    /* Escaping never produces "%%", so shortened and full names cannot collide. */
    snprintf(ret, MAX_STEM_LENGTH + 1, "%.*s%%%%%s", MAX_STEM_LENGTH - HASH_SUFFIX_LENGTH, escaped,
             hex);
}

static void add_suffix(const char *encoded, const char *suffix, char ret[FILE_NAME_SIZE]) {
    snprintf(ret, FILE_NAME_SIZE, "%s%s", encoded, suffix);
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
                         "cannot use the guard file %s/%s: it is not a regular file", store->path,
                         name);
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

struct file_content {
    const char *header;
    size_t header_length;
    const void *data; /* NULL keeps the data of the old file */
    size_t data_length;
    int old_fd; /* the file being replaced, positioned at its data, or -1 */
};

static bool write_content(const struct guard_store *store, int fd,
                          const struct file_content *content) {
    bool is_new = content->old_fd < 0;
    if (is_new && !fs_share_with_group(fd, &store->dir_status)) return false;
    if (is_new) fs_give_to_directory_owner(fd, &store->dir_status);
    if (!is_new && !fs_copy_access(content->old_fd, fd)) return false;

    if (!write_all(fd, content->header, content->header_length)) return false;
    if (content->data) return write_all(fd, content->data, content->data_length);
    return is_new || copy_to_eof(content->old_fd, fd);
}

/* Returns whether `name` still refers to the open file. A cleanup job may have removed it. */
static bool is_current(const struct guard_store *store, int fd, const char *name) {
    struct stat opened;
    struct stat at_path;
    return fstat(fd, &opened) == 0 &&
           fstatat(store->dir_fd, name, &at_path, AT_SYMLINK_NOFOLLOW) == 0 &&
           opened.st_dev == at_path.st_dev && opened.st_ino == at_path.st_ino;
}

static int check_still_locked(const struct guard_store *store, pawl_error *error) {
    int code = fs_check_not_replaced(store->path, &store->dir_status, error);
    if (code || is_current(store, store->lock_fd, store->lock_name)) return code;

    return error_set(error, PAWL_EUNREACHABLE, store->path,
                     "cannot write '%s': %s/%s was removed during the write; try again, and never "
                     "remove a guard's lock files",
                     store->resource, store->path, store->lock_name);
}

/* Replaces `name` atomically and durably. */
static int replace_file(struct guard_store *store, const char *name,
                        const struct file_content *content, pawl_error *error) {
    char temporary[FILE_NAME_SIZE + FS_RANDOM_SUFFIX_SIZE];
    strcpy(temporary, store->temporary_name);
    int code = check_still_locked(store, error);
    if (code) return code;

    mode_t mode = content->old_fd < 0 ? 0664 : 0600;
    AUTO_CLOSE int fd = create_file(store, temporary, mode);
    if (fd < 0 && errno == EEXIST) {
        /* In a sticky directory, another user can occupy the name. */
        fs_append_random(temporary, sizeof temporary);
        fd = create_file(store, temporary, mode);
    }
    if (fd < 0) return system_error(store, error, "create", temporary);

    if (!write_content(store, fd, content) || fs_sync(fd) < 0)
        code = system_error(store, error, "write", temporary);
    if (!code) code = check_still_locked(store, error);
    if (!code && renameat(store->dir_fd, temporary, store->dir_fd, name) < 0)
        code = system_error(store, error, "rename", temporary);
    if (code) {
        unlinkat(store->dir_fd, temporary, 0);
        return code;
    }

    if (fs_sync(store->dir_fd) < 0)
        return system_error(store, error, "flush the directory of", name);
    return check_still_locked(store, error);
}

/* --- Locking a resource --- */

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
            return system_error(store, error, "create", name);
        fs_give_to_directory_owner(fd, &store->dir_status);
    }
}

static int timeout_error(const struct guard_store *store, const char *name, pawl_error *error) {
    return error_set(error, PAWL_ETIMEOUT, store->path,
                     "cannot lock '%s': timed out waiting for another writer (%s/%s)",
                     store->resource, store->path, name);
}

/* Locks byte 0; the other bytes carry the wait queue. The kernel has no timed wait, so it polls. */
static int lock_file(struct guard_store *store, const char *name, const struct guard_target *target,
                     pawl_error *error) {
    struct flock first_byte = {.l_type = F_WRLCK, .l_len = 1};
    struct waiter waiter = wait_queue_arrive(target);

    do {
        AUTO_CLOSE int fd = -1;
        int code = open_lock_file(store, name, &fd, error);
        if (code) return code;

        for (bool first = wait_queue_is_first(&waiter, fd);; first = true) {
            if (first && fcntl(fd, F_OFD_SETLK, &first_byte) == 0) break;
            if (first && errno != EAGAIN && errno != EACCES && errno != EINTR)
                return system_error(store, error, "lock", name);
            if (!wait_queue_wait(&waiter, fd)) return timeout_error(store, name, error);
        }
        wait_queue_leave(&waiter, fd);

        if (is_current(store, fd, name)) {
            snprintf(store->lock_name, sizeof store->lock_name, "%s", name);
            store->lock_owner = getpid();
            store->lock_fd = fd;
            fd = -1;
            return PAWL_OK;
        }
    } while (clock_now_ns() < target->deadline_ns);
    return timeout_error(store, name, error);
}

/* An earlier writer may have left the temporary file. That writer may even be running, if its lock
 * file was removed. Removing the file before the record is read makes its rename fail. */
static int lock_resource(struct guard_store *store, const struct guard_target *target,
                         pawl_error *error) {
    char name[FILE_NAME_SIZE];
    add_suffix(store->encoded, ".lock", name);
    int code = lock_file(store, name, target, error);
    if (code) return code;

    snprintf(store->temporary_name, sizeof store->temporary_name, ".pawl.new.%s", store->encoded);
    unlinkat(store->dir_fd, store->temporary_name, 0);
    return PAWL_OK;
}

/* --- Reading --- */

static int invalid_record_error(const struct guard_store *store, const char *name,
                                const char *problem, pawl_error *error) {
    return error_set(
        error, PAWL_EUNSAFE, store->path,
        "%s/%s is not a valid guard record (%s); inspect it, then restore or remove it",
        store->path, name, problem);
}

/* Reads and validates a record's header. *ret_fd is positioned at the data, or is -1 if there is
 * no record. */
static int read_header(struct guard_store *store, const char *resource, const char *encoded,
                       struct record_header *ret, int *ret_fd, pawl_error *error) {
    char name[FILE_NAME_SIZE];
    add_suffix(encoded, ".record", name);
    AUTO_CLOSE int fd = -1;
    int code = open_file(store, name, O_RDONLY, &fd, error);
    if (code || fd < 0) {
        *ret_fd = -1;
        return code;
    }

    off_t data_offset;
    off_t size = lseek(fd, 0, SEEK_END);
    const char *problem = record_header_read(fd, ret, &data_offset);
    if (!problem && strcmp(ret->resource, resource) != 0)
        problem = "it belongs to another resource";
    if (!problem && data_offset + (off_t)ret->length != size) problem = "its length is wrong";
    if (!problem && lseek(fd, data_offset, SEEK_SET) < 0) problem = "it cannot be read";
    if (problem) return invalid_record_error(store, name, problem, error);

    *ret_fd = fd;
    fd = -1;
    return PAWL_OK;
}

/* --- Store operations --- */

static void dir_end(struct guard_store *store) {
    if (store->lock_fd < 0) return;

    /* Closing is not enough if a forked child has inherited the descriptor. */
    struct flock unlock = {.l_type = F_UNLCK};
    if (store->lock_owner == getpid()) fcntl(store->lock_fd, F_OFD_SETLK, &unlock);
    close(store->lock_fd);
    store->lock_fd = -1;
}

static int dir_begin(struct guard_store *store, const struct guard_target *target,
                     struct guard_state *ret, pawl_error *error) {
    int code = open_directory(store, true, error);
    if (code) return code;

    snprintf(store->resource, sizeof store->resource, "%s", target->resource);
    encode_name(target->resource, store->encoded);
    code = lock_resource(store, target, error);
    if (code) return code;

    struct guard_state state = {.now_us = clock_wall_us()};
    struct record_header header = {0};
    AUTO_CLOSE int fd = -1;

    code = check_still_locked(store, error);
    if (!code) code = read_header(store, target->resource, store->encoded, &header, &fd, error);
    if (code)
        dir_end(store);
    else {
        state.mark = header.mark;
        *ret = state;
    }

    return code;
}

static int dir_commit(struct guard_store *store, const struct guard_change *change,
                      pawl_error *error) {
    char name[FILE_NAME_SIZE];
    struct record_header header = {0};
    AUTO_CLOSE int fd = -1;
    int code = read_header(store, store->resource, store->encoded, &header, &fd, error);
    if (code) return code;

    size_t length = change->data ? change->length : header.length;
    char new_header[RECORD_HEADER_SIZE];
    size_t new_header_length =
        record_header_format(store->resource, change->mark, length, new_header);

    add_suffix(store->encoded, ".record", name);
    struct file_content content = {.header = new_header,
                                   .header_length = new_header_length,
                                   .data = change->data,
                                   .data_length = change->length,
                                   .old_fd = fd};
    return replace_file(store, name, &content, error);
}

static int dir_fd(struct guard_store *store) {
    store->lock_owner = 0;
    return store->lock_fd;
}

static int dir_read(struct guard_store *store, const struct guard_target *target,
                    pawl_guard_record **ret, pawl_error *error) {
    char encoded[MAX_STEM_LENGTH + 1];
    int code = open_directory(store, false, error);
    if (code) return code;

    encode_name(target->resource, encoded);
    struct record_header header = {0};
    AUTO_FREE char *data = NULL;
    AUTO_CLOSE int fd = -1;
    code = read_header(store, target->resource, encoded, &header, &fd, error);
    if (code) return code;
    if (fd < 0) return PAWL_GNORECORD;

    data = malloc(header.length + 1);
    if (!data) return error_set(error, PAWL_EINTERNAL, store->path, "out of memory");
    if (!read_all(fd, data, header.length)) return system_error(store, error, "read", encoded);

    pawl_guard_record *record =
        guard_record_new(target->resource, &header.mark, data, header.length);
    if (!record) return error_set(error, PAWL_EINTERNAL, store->path, "out of memory");

    *ret = record;
    return PAWL_OK;
}

const struct guard_store_ops guard_dir = {.scheme = "dir",
                                          .open = dir_open,
                                          .close = dir_close,
                                          .begin = dir_begin,
                                          .commit = dir_commit,
                                          .end = dir_end,
                                          .fd = dir_fd,
                                          .read = dir_read};
