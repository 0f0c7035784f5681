#include "backends/file/fence_file.h"
#include "backends/file/directory.h"
#include "backends/file/wait_queue.h"
#include "base/map.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/posix/fd.h"
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { BYTE_TURN, BYTE_CHANGE, BYTE_COMMAND };
enum {
    CHECKSUM_DIGITS = 16,
    CHECKSUM_OFFSET = FENCE_FILE_SECTOR - CHECKSUM_DIGITS - 1,
    MAX_READS = 5,
};

/* --- the format --- */

size_t fence_format(const struct fence *fence, char ret[FENCE_FILE_SIZE]) {
    int used = sprintf(
        ret, "pawl fence 1\ntoken %" PRId64 "\nwritten %d\nat %" PRId64 "\nbackend %s\nwriter %s\n",
        fence->token, fence->has_written, fence->at_ms, fence->backend, fence->writer);
    if (fence->seal_id) used += sprintf(ret + used, "seal %" PRId64 "\n", fence->seal_id);
    memset(ret + used, ' ', (size_t)(FENCE_FILE_SECTOR - used));
    ret[CHECKSUM_OFFSET - 1] = ret[FENCE_FILE_SECTOR - 1] = '\n';
    size_t length =
        FENCE_FILE_SECTOR + (size_t)sprintf(ret + FENCE_FILE_SECTOR, "%s\n", fence->lock);

    char checksum[CHECKSUM_DIGITS + 1];
    sprintf(checksum, "%016" PRIx64, map_hash(ret, length));
    memcpy(ret + CHECKSUM_OFFSET, checksum, CHECKSUM_DIGITS);
    return length;
}

/* Copies the rest of the line that starts with `key`, or "". */
static const char *read_field(const char *sector, const char *key, char *ret, size_t size) {
    const char *line = strstr(sector, key);
    const char *value = line ? line + strlen(key) : "";
    snprintf(ret, size, "%.*s", (int)strcspn(value, "\n"), value);
    return ret;
}

/* Reads the fields leniently, and accepts them only if they give the same content again. */
bool fence_parse(const char *text, size_t length, struct fence *ret) {
    if (length < FENCE_FILE_SECTOR + 2 || length >= FENCE_FILE_SIZE) return false;

    char sector[FENCE_FILE_SECTOR + 1] = "", number[17], id[21], expected[FENCE_FILE_SIZE];
    struct fence fence = {0};
    memcpy(sector, text, FENCE_FILE_SECTOR);
    memcpy(fence.lock, text + FENCE_FILE_SECTOR, length - FENCE_FILE_SECTOR - 1);
    fence.token = atoll(read_field(sector, "\ntoken ", number, sizeof number));
    fence.has_written = *read_field(sector, "\nwritten ", number, sizeof number) == '1';
    fence.at_ms = atoll(read_field(sector, "\nat ", number, sizeof number));
    fence.seal_id = strtoll(read_field(sector, "\nseal ", id, sizeof id), NULL, 10);
    read_field(sector, "\nbackend ", fence.backend, sizeof fence.backend);
    read_field(sector, "\nwriter ", fence.writer, sizeof fence.writer);

    if ((uint64_t)fence.token > TOKEN_MAX) return false;
    if (fence_format(&fence, expected) != length || memcmp(expected, text, length) != 0)
        return false;
    *ret = fence;
    return true;
}

/* --- opening --- */

struct full_path {
    char text[PATH_MAX + NAME_MAX + 1];
};

static struct full_path path_of(const struct fence_file *file) {
    struct full_path path;
    stpcpy(stpcpy(stpcpy(path.text, file->directory->path), "/"), file->name);
    return path;
}

static int system_error(const struct fence_file *file, const char *action, pawl_error *error) {
    return directory_errno(NULL, path_of(file).text, action, error);
}

/* Gives a new file to those who can write the directory, whatever the umask is. Readers get no
 * access, because a read lock would block the writers. */
static bool share_with_writers(const struct fence_directory *directory, int fd) {
    struct stat status;
    if (fs_is_public(&directory->status)) return true;

    return fs_copy_access(directory->fd, fd) && fstat(fd, &status) == 0 &&
           fchmod(fd, status.st_mode & S_IWGRP ? 0660 : 0600) == 0;
}

static bool write_content(int fd, const struct fence *fence, bool truncate) {
    char text[FENCE_FILE_SIZE];
    size_t length = fence_format(fence, text);
    ssize_t written = pwrite(fd, text, length, 0);
    if (written >= 0 && (size_t)written < length) errno = ENOSPC;

    return written == (ssize_t)length && (!truncate || ftruncate(fd, written) == 0) &&
           fs_sync_data(fd) == 0;
}

/* The file gets its name only when it is complete, so a crash cannot leave a damaged one. A link
 * replaces nothing, so two writers that create it at once get the same file. */
static int create_file(const struct fence_file *file, const char *lock, pawl_error *error) {
    int directory = file->directory->fd;
    char temporary[32] = ".pawl.new";
    struct fence none = {0};
    fs_append_random(temporary, sizeof temporary);
    strcpy(none.lock, lock);

    int fd = fd_move_above_stdio(
        openat(directory, temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
    if (fd < 0) return system_error(file, "create", error);

    bool exists = share_with_writers(file->directory, fd) && write_content(fd, &none, false) &&
                  (linkat(directory, temporary, directory, file->name, 0) == 0 || errno == EEXIST);
    int code = exists ? PAWL_OK : system_error(file, "create", error);
    unlinkat(directory, temporary, 0);
    close(fd);
    return code;
}

/* Leaves file->fd at -1 if there is no such file. */
static int open_file(struct fence_file *file, int access, pawl_error *error) {
    const struct fence_directory *directory = file->directory;
    file->fd = fd_move_above_stdio(
        openat(directory->fd, file->name, access | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC));
    if (file->fd < 0 && errno == ENOENT) return PAWL_OK;

    /* A planted file explains a failure better than errno does. */
    struct stat status;
    int code = file->fd < 0 ? system_error(file, "open", error) : PAWL_OK;
    if (code ? fstatat(directory->fd, file->name, &status, AT_SYMLINK_NOFOLLOW)
             : fstat(file->fd, &status))
        return code ? code : system_error(file, "inspect", error);

    int planted =
        fs_check_file("file", directory->path, file->name, &directory->status, &status, error);
    return planted ? planted : code;
}

static int read_content(struct fence_file *file, pawl_error *error) {
    char text[FENCE_FILE_SIZE];
    ssize_t length = pread(file->fd, text, sizeof text, 0);
    if (length < 0) return system_error(file, "read", error);

    file->fence = (struct fence){0};
    file->is_damaged = !fence_parse(text, (size_t)length, &file->fence);
    return PAWL_OK;
}

int fence_file_read(struct fence_file *file, pawl_error *error) {
    int code = open_file(file, O_RDONLY, error);

    /* A read that overlaps a write can see a part of each version. The file therefore counts as
     * damaged only after several reads. */
    for (int reads = 0; !code && file->fd >= 0 && reads < MAX_READS; reads++) {
        if (reads) clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 1), -1);
        code = read_content(file, error);
        if (!file->is_damaged) break;
    }
    return code;
}

int fence_file_verify(const struct fence_file *file, pawl_error *error) {
    struct stat status;
    if (fstat(file->fd, &status) != 0) return system_error(file, "inspect", error);
    if (fs_check_not_replaced(path_of(file).text, &status, NULL) == PAWL_OK) return PAWL_OK;

    return error_set(error, PAWL_EUNSAFE, file->directory->path,
                     "%s was removed or renamed while it was in use, so other writers did not "
                     "wait; exclude it from cleanups and copies",
                     path_of(file).text);
}

int fence_file_verify_token(const struct fence_file *file, pawl_error *error) {
    struct fence_file now = *file;
    int code = read_content(&now, error);

    /* A damaged file is no error here. It refuses every token, so it admits no stale writer. It can
     * also be a read that overlapped a write with the same token. */
    if (code || now.is_damaged || now.fence.token >= file->fence.token) return code;
    return error_set(error, PAWL_EUNSAFE, file->directory->path,
                     "%s was overwritten with an older token while it was in use; exclude it from "
                     "copies",
                     path_of(file).text);
}

/* --- locking --- */

static bool set_byte(const struct fence_file *file, off_t byte, short type) {
    struct flock range = {.l_type = type, .l_start = byte, .l_len = 1};
    return fcntl(file->fd, F_OFD_SETLK, &range) == 0;
}

static bool is_command_running(const struct fence_file *file) {
    struct flock range = {.l_type = F_WRLCK, .l_start = BYTE_COMMAND, .l_len = 1};
    return fcntl(file->fd, F_OFD_GETLK, &range) == 0 && range.l_type != F_UNLCK;
}

static bool is_busy(void) {
    return errno == EAGAIN || errno == EACCES || errno == EINTR;
}

static int time_out(struct fence_file *file, pawl_error *error) {
    read_content(file, NULL);
    return error_set(error, PAWL_ETIMEOUT, file->directory->path,
                     "timed out waiting for another writer, probably %.100s, which has locked %s",
                     *file->fence.writer ? file->fence.writer : "the first", path_of(file).text);
}

/* The kernel has no timed wait, so this and the next function poll. */
static int lock_turn(struct fence_file *file, struct waiter *waiter, pawl_error *error) {
    for (bool first = wait_queue_is_first(waiter, file->fd);; first = true) {
        if (first && set_byte(file, BYTE_TURN, F_WRLCK)) break;
        if (first && !is_busy()) return system_error(file, "lock", error);
        if (!wait_queue_wait(waiter, file->fd)) return time_out(file, error);
    }
    wait_queue_leave(waiter, file->fd);
    return PAWL_OK;
}

static int lock_and_read(struct fence_file *file, int64_t deadline_ns, pawl_error *error) {
    while (!set_byte(file, BYTE_CHANGE, F_WRLCK)) {
        if (!is_busy()) return system_error(file, "lock", error);
        if (clock_now_ns() >= deadline_ns) return time_out(file, error);
        clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), 1), -1);
    }
    return read_content(file, error);
}

static int lock_open_file(struct fence_file *file, const struct fence_lock_request *request,
                          struct waiter *waiter, pawl_error *error) {
    /* A running command holds TURN. A request that will not raise the fence does not wait for it,
     * but takes only CHANGE (see fence_file.h). The exception is a second command with the same
     * token, which must wait for the first. */
    if (request->token && is_command_running(file)) {
        int code = lock_and_read(file, request->deadline_ns, error);
        if (code || request->token < file->fence.token) return code;
        if (request->token == file->fence.token && request->intent != FENCE_EXEC) return PAWL_OK;
        set_byte(file, BYTE_CHANGE, F_UNLCK);
    }

    int code = lock_turn(file, waiter, error);
    return code ? code : lock_and_read(file, request->deadline_ns, error);
}

int fence_file_lock(struct fence_file *file, const struct fence_lock_request *request,
                    pawl_error *error) {
    struct waiter waiter = wait_queue_arrive(request->intent == FENCE_SEAL, request->deadline_ns);

    /* Repeats if the file has been removed during the wait. */
    for (int attempt = 1;; attempt++) {
        int code = open_file(file, O_RDWR, error);
        if (!code && file->fd < 0 && request->create) {
            code = create_file(file, request->create, error);
            if (!code) continue;
        }
        if (code || file->fd < 0) return code;

        code = lock_open_file(file, request, &waiter, error);
        if (code) return code;

        code = fence_file_verify(file, attempt >= MAX_REOPENS ? error : NULL);
        file->is_locked = code == PAWL_OK;
        if (file->is_locked || attempt >= MAX_REOPENS) return code;
        fence_file_close(file);
    }
}

int fence_file_begin_command(struct fence_file *file, pawl_error *error) {
    if (!set_byte(file, BYTE_COMMAND, F_WRLCK) || fcntl(file->fd, F_SETFD, 0) != 0)
        return system_error(file, "lock", error);

    set_byte(file, BYTE_CHANGE, F_UNLCK);
    return PAWL_OK;
}

/* --- changing --- */

/* Flushes the file's own entry and that of its directory. */
static bool sync_entries(const struct fence_directory *directory) {
    int parent = openat(directory->fd, "..", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    bool synced = (parent < 0 ? errno == EACCES : fs_sync(parent) == 0);
    if (parent >= 0) close(parent);
    return synced && fs_sync(directory->fd) == 0;
}

int fence_file_write(struct fence_file *file, const struct fence *fence, pawl_error *error) {
    /* A damaged file could be a hard link to another file, planted so that this write destroys
     * it. */
    struct stat status;
    if (file->is_damaged && (fstat(file->fd, &status) != 0 || status.st_nlink > 1))
        return error_set(error, PAWL_EUNSAFE, file->name,
                         "cannot repair %s: it has more than one link; remove it",
                         path_of(file).text);

    /* The directory entries are flushed before the first token is written. A later writer that
     * finds a token thus knows that they are durable, and need not flush them. */
    if (!file->fence.token && !sync_entries(file->directory))
        return system_error(file, "flush the directory of", error);

    if (!write_content(file->fd, fence, file->is_damaged))
        return system_error(file, "write", error);

    file->fence = *fence;
    file->is_damaged = false;
    return PAWL_OK;
}

int fence_file_remove(struct fence_file *file, int64_t before_ms, bool *ret_removed,
                      pawl_error *error) {
    pawl_error cause = PAWL_ERROR_INIT;
    int code = fence_file_lock(file, &(struct fence_lock_request){.intent = FENCE_WRITE}, &cause);

    *ret_removed = file->is_locked && file->fence.token && file->fence.at_ms < before_ms;
    if (*ret_removed && unlinkat(file->directory->fd, file->name, 0) != 0) {
        code = system_error(file, "remove", &cause);
        *ret_removed = false;
    }
    fence_file_close(file);

    if (code == PAWL_OK || code == PAWL_ETIMEOUT) return PAWL_OK;
    error_copy(error, &cause);
    return code;
}

void fence_file_close(struct fence_file *file) {
    if (file->fd < 0) return;

    /* A file that has no token yet appears in no listing, so nobody would prune it. A request that
     * has stored nothing therefore removes it. */
    if (file->is_locked && !file->fence.token && !file->is_damaged &&
        fence_file_verify(file, NULL) == PAWL_OK)
        unlinkat(file->directory->fd, file->name, 0);

    /* Unlock explicitly, because closing keeps the locks if another process has inherited the
     * descriptor. */
    fcntl(file->fd, F_OFD_SETLK, &(struct flock){.l_type = F_UNLCK});
    close(file->fd);
    file->fd = -1;
    file->is_locked = false;
}
