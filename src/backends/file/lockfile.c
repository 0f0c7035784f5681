#include "backends/file/lockfile.h"
#include "backends/file/digits.h"
#include "backends/file/sweep.h"
#include "backends/file/token.h"
#include "base/token.h"
#include "base/url.h"
#include "os/clock.h"
#include "os/thread.h"
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/file.h>
#include <unistd.h>

#define MAGIC_PREFIX "pawl lock "
#define MAGIC MAGIC_PREFIX "1\n"
enum {
    MAGIC_SIZE = sizeof MAGIC - 1,
    HEADER_SIZE = 2048,
    TAIL_OFFSET = 2032,
    SLOT_SIZE = 512,
    MAX_SLOTS = 257,
    MAX_SLOT_PROBES = 8,
    MAX_ARRIVAL_PROBES = 64,
    MAX_POLL_MS = 8,
    TIME_DIGITS = 13,
    ARRIVAL_DIGITS = 19,
};

/* The offsets of the byte locks. The queue starts at 2^61 and has one byte per nanosecond. Each
 * holder also locks the byte at 2^62 + token, which marks its record as valid. */
#define QUEUE_START (INT64_C(1) << 61)
#define QUEUE_END (INT64_C(1) << 62)
#define QUEUE_BYTE(arrival) (QUEUE_START + (arrival))
#define HOLDERS_START QUEUE_END
#define REMOVAL_BYTE (QUEUE_START - 1)

/* Marks a file that pawl created. The system ignores the sticky bit of a regular file. */
#define REMOVABLE_MODE S_ISVTX

static int byte_lock(int fd, int command, short type, int64_t offset, int64_t length) {
    struct flock lock = {.l_type = type, .l_whence = SEEK_SET, .l_start = offset, .l_len = length};
    return fcntl(fd, command, &lock);
}

/* Returns the offset of a byte in the range that another client has locked, 0 if there is none, or
 * -1 with errno set. Another program's lock on the whole file does not count. */
static int64_t find_locked_byte(int fd, int64_t offset, int64_t length) {
    struct flock lock = {
        .l_type = F_WRLCK, .l_whence = SEEK_SET, .l_start = offset, .l_len = length};
    if (fcntl(fd, F_OFD_GETLK, &lock) != 0) return -1;
    return lock.l_type != F_UNLCK && lock.l_start >= REMOVAL_BYTE ? lock.l_start : 0;
}

static bool is_range_locked(int fd, int64_t offset, int64_t length) {
    return find_locked_byte(fd, offset, length) > 0;
}

/* Sets the lock itself to F_WRLCK, F_RDLCK or F_UNLCK, without blocking. Returns 0 on success, 1 if
 * it is busy, or -1 with errno set. Where flock conflicts with byte locks, byte 0 stands for the
 * lock (see lockfile.h). A path lock still uses flock there, because its queue is in another
 * file. */
static int set_lock(int fd, bool by_path, short type) {
    int operation = LOCK_UN;
    if (type == F_WRLCK) operation = LOCK_EX | LOCK_NB;
    if (type == F_RDLCK) operation = LOCK_SH | LOCK_NB;

    bool first_byte = fs_traits.flock_covers_ranges && !by_path;
    if ((first_byte ? byte_lock(fd, F_OFD_SETLK, type, 0, 1) : flock(fd, operation)) == 0) return 0;
    return errno == EWOULDBLOCK ? 1 : -1;
}

/* --- Removal --- */

/* Decides without opening the file. Closing another file of the application, such as a database,
 * would release the process's fcntl(2) locks on it. */
static bool is_removable(const struct file_directory *dir, const struct stat *status) {
    if (!S_ISREG(status->st_mode) || !(status->st_mode & REMOVABLE_MODE)) return false;
    return !(dir->status.st_mode & S_ISVTX) || status->st_uid == geteuid();
}

bool lockfile_remove_if_unused(const struct file_directory *dir, const char *file) {
    struct stat opened, at_path;
    if (*file == '.') return false; /* another client may be about to link its new file */
    if (fstatat(dir->fd, file, &at_path, AT_SYMLINK_NOFOLLOW) != 0) return false;
    if (!is_removable(dir, &at_path)) return false;

    int fd = directory_openat(dir, file, 0);
    if (fd < 0) return false;

    /* The companion of a path lock has no flock, so only its byte locks show that it is in use. */
    bool locked = lockfile_has_header(fd) && !is_range_locked(fd, QUEUE_START, 0) &&
                  byte_lock(fd, F_OFD_SETLK, F_WRLCK, REMOVAL_BYTE, 1) == 0 &&
                  set_lock(fd, false, F_WRLCK) == 0;

    /* Another sweep may have removed the file, and the path may now be another client's lock. So
     * unlink the path only if it still refers to the locked file. */
    bool removed = locked && fstat(fd, &opened) == 0 &&
                   fstatat(dir->fd, file, &at_path, AT_SYMLINK_NOFOLLOW) == 0 &&
                   opened.st_ino == at_path.st_ino && is_removable(dir, &at_path) &&
                   unlinkat(dir->fd, file, 0) == 0;

    /* Unlock explicitly, because a concurrent fork may have duplicated the descriptor. */
    set_lock(fd, false, F_UNLCK);
    byte_lock(fd, F_OFD_SETLK, F_UNLCK, REMOVAL_BYTE, 1);
    close(fd);
    return removed;
}

bool lockfile_is_being_removed(const struct lockfile *file) {
    return !file->by_path && is_range_locked(file->fd, REMOVAL_BYTE, 1);
}

/* --- Opening and validation --- */

bool lockfile_has_header(int fd) {
    char magic[MAGIC_SIZE];
    errno = 0;
    ssize_t n = pread(fd, magic, sizeof magic, 0);
    return n == (ssize_t)sizeof magic && memcmp(magic, MAGIC, sizeof magic) == 0;
}

static int foreign_content_error(const struct file_directory *dir, int fd, const char *file,
                                 pawl_error *error) {
    char start[sizeof MAGIC_PREFIX] = "";
    if (pread(fd, start, sizeof start - 1, 0) > 0 && strcmp(start, MAGIC_PREFIX) == 0)
        return error_set(error, PAWL_EUNSAFE, file,
                         "the lock file %s/%s has another layout; to start again, stop all "
                         "holders and remove the file. Tokens keep rising, because the counter "
                         "is in another file",
                         dir->path, file);

    return error_set(error, PAWL_EUNSAFE, file,
                     "%s/%s is not a lock file: pawl did not write it; nothing was changed. "
                     "To lock it as flock(1) does, write -u file: %s/%s",
                     dir->path, file, dir->path, file);
}

static void format_header(const char *name, size_t length, char ret[HEADER_SIZE]) {
    memset(ret, 0, HEADER_SIZE);
    strcpy(ret, MAGIC "name=");
    url_escape(ret, HEADER_SIZE - 1, name, length, "._-/:");
    strcat(ret, "\n");
}

/* The shell idiom `flock 9 9>FILE` empties the file before it locks it. If pawl is about to write a
 * record at that moment, the record ends up behind a hole. Both states are accepted as a lock file,
 * and the next holder restores the header. */
static bool was_truncated(int fd) {
    static const char hole[TAIL_OFFSET];
    char start[TAIL_OFFSET];
    struct slot last;

    off_t size = lseek(fd, 0, SEEK_END);
    bool ends_in_record = lockfile_read(fd, lockfile_slots(size) - 1, &last);
    ssize_t n = pread(fd, start, sizeof start, 0);
    if (size == 0 || n == 0) return true;
    if (n != (ssize_t)sizeof start) return false;

    if (memcmp(start, MAGIC, MAGIC_SIZE) == 0) return true; /* already restored */
    return memcmp(start, hole, sizeof hole) == 0 && (size == HEADER_SIZE || ends_in_record);
}

static int validate(const struct file_directory *dir, struct lockfile *file, pawl_error *error) {
    struct stat status;
    int code = directory_check_file(dir, file->fd, file->file, "lock file", &status, error);
    if (code) return code;

    file->dev = status.st_dev;
    file->ino = status.st_ino;
    file->size = status.st_size;
    file->has_header = file->header_checked = lockfile_has_header(file->fd);
    if (file->has_header) return PAWL_OK;

    if (errno) return directory_errno(dir, file->file, "read the lock file", error);

    /* A holder restores the header. So even an empty file must be one that pawl has created. */
    if ((status.st_mode & REMOVABLE_MODE) && was_truncated(file->fd)) return PAWL_OK;
    return foreign_content_error(dir, file->fd, file->file, error);
}

int lockfile_check_name(const struct file_directory *dir, const char *name, pawl_error *error) {
    char decoded[NAME_MAX_LOCK + 1];
    struct stat status;

    /* These names are outside the directory, or match files that pawl creates itself. */
    if (fs_is_path(name) || strcmp(name, ".") == 0 || strcmp(name, "..") == 0) return PAWL_OK;
    if (strncasecmp(name, ".pawl.", 6) == 0 || name_is_short(name) || name_decode(name, decoded))
        return PAWL_OK;

    if (fstatat(dir->fd, name, &status, AT_SYMLINK_NOFOLLOW) != 0) return PAWL_OK;

    /* Where case is ignored, "Job" finds the file that pawl created for "job". That is no conflict,
     * so a file with pawl's mark is accepted. */
    if (S_ISREG(status.st_mode) && (status.st_mode & REMOVABLE_MODE)) return PAWL_OK;

    return error_set(error, PAWL_EUNSAFE, dir->path,
                     "%s/%s exists, but pawl encodes this name and would lock a different file. "
                     "To lock the existing file, write -u file: %s/%s",
                     dir->path, name, dir->path, name);
}

int lockfile_open(struct file_directory *dir, const char *name, size_t length, struct lockfile *ret,
                  pawl_error *error) {
    struct lockfile file = {0};
    if (!name_encode(name, length, file.file))
        return error_set(error, PAWL_EINVALID, NULL,
                         "a lock name must have 1 to %d bytes and contain no NUL", NAME_MAX_LOCK);

    for (int tries = 0;; tries++) {
        file.fd = directory_openat(dir, file.file, 0);
        if (file.fd >= 0) break;
        if (errno != ENOENT || tries == MAX_REOPENS)
            return directory_open_error(dir, file.file, "lock file", error);
        char header[HEADER_SIZE];
        format_header(name, length, header);
        int code = directory_refresh(dir, error);
        if (code == PAWL_OK && fs_is_public(&dir->status)) code = counter_ensure_open(dir, error);
        if (code) return code;

        sweep_sometimes(dir, lockfile_remove_if_unused);
        code = directory_create_file(dir, file.file, header, sizeof header, REMOVABLE_MODE, false,
                                     error);
        if (code) return code;
    }

    file.lock_fd = file.fd;
    int code = validate(dir, &file, error);
    if (code) {
        close(file.fd);
        return code;
    }

    file.parent = directory_ref(dir);
    *ret = file;
    return PAWL_OK;
}

void lockfile_unlock(struct lockfile *file) {
    /* Release the lock first, so that it is free when the next waiter wakes. */
    set_lock(file->lock_fd, file->by_path, F_UNLCK);
    byte_lock(file->fd, F_OFD_SETLK, F_UNLCK, 0, 0);
    file->slot = 0;
    file->arrival = file->predecessor = 0;
}

void lockfile_close(struct lockfile *file) {
    if (file->by_path && file->lock_fd >= 0) close(file->lock_fd);
    if (file->fd >= 0) close(file->fd);
    if (file->parent) directory_unref(file->parent);
    free(file->path);
    file->parent = NULL;
    file->path = NULL;
    file->fd = file->lock_fd = -1;
}

const char *lockfile_path(const struct lockfile *file, char buffer[PATH_MAX]) {
    if (file->by_path) return file->path;

    /* directory_open has checked that every file name fits. */
    char *end = stpcpy(buffer, file->parent->path);
    *end++ = '/';
    strcpy(end, file->file);
    return buffer;
}

bool lockfile_is_intact(const struct lockfile *file) {
    char buffer[PATH_MAX];
    const char *path = lockfile_path(file, buffer);
    struct stat found;
    if (fstatat(AT_FDCWD, path, &found, file->by_path ? 0 : AT_SYMLINK_NOFOLLOW) == 0)
        return found.st_dev == file->dev && found.st_ino == file->ino;
    if (errno == ENOENT || errno == ENOTDIR || errno == ELOOP) return false;

    /* A process that has dropped its privileges cannot see the path, but still holds the lock. It
     * can only check that the open file has not been deleted. */
    return fd_is_linked(file->lock_fd);
}

bool lockfile_is_current(struct lockfile *file) {
    if (file->by_path) return lockfile_is_intact(file);

    char buffer[PATH_MAX];
    struct fs_inode found;
    if (!fs_inode(AT_FDCWD, lockfile_path(file, buffer), &found)) return false;

    file->size = found.size;
    return found.dev == file->dev && found.ino == file->ino;
}

int lockfile_recheck(const struct file_directory *dir, struct lockfile *file, pawl_error *error) {
    if (file->by_path || file->header_checked) return PAWL_OK;
    /* The inode has not changed, so the ownership check need not be repeated. */
    if (file->has_header && lockfile_has_header(file->fd)) return PAWL_OK;
    return validate(dir, file, error);
}

/* --- Locking and queueing --- */

int lockfile_try_lock(struct lockfile *file, bool shared) {
    /* A file without ring slots has never had a waiter, so the queue check can be skipped. */
    bool skip_queue = file->has_header && file->size <= HEADER_SIZE + SLOT_SIZE;
    if (file->by_path) skip_queue = file->fd < 0;
    int64_t waiter =
        skip_queue ? 0 : find_locked_byte(file->fd, QUEUE_START, QUEUE_END - QUEUE_START);
    if (waiter != 0) return waiter > 0 ? 1 : -1;

    return set_lock(file->lock_fd, file->by_path, shared ? F_RDLCK : F_WRLCK);
}

static int next_slot(int fd, int last);

/* The latest arrival and the latest ring slot, stored at the end of the header. Both are only
 * hints. */
struct queue_tail {
    int64_t arrival;
    int64_t slot;
};

static struct queue_tail read_tail(const struct lockfile *file) {
    struct queue_tail tail;
    if (!file->has_header ||
        pread(file->fd, &tail, sizeof tail, TAIL_OFFSET) != (ssize_t)sizeof tail)
        return (struct queue_tail){0};
    if (tail.arrival < 0) tail.arrival = 0;
    if (tail.slot < 0 || tail.slot >= MAX_SLOTS) tail.slot = 0;
    return tail;
}

static bool write_tail(const struct lockfile *file, const struct queue_tail *tail) {
    return file->has_header &&
           pwrite(file->fd, tail, sizeof *tail, TAIL_OFFSET) == (ssize_t)sizeof *tail;
}

int lockfile_join_queue(struct lockfile *file) {
    if (file->fd < 0) return 0;
    struct queue_tail tail = read_tail(file);
    int64_t arrival = clock_now_ns();

    /* If another waiter arrived in the same nanosecond, use the next byte. */
    for (int tries = 1; byte_lock(file->fd, F_OFD_SETLK, F_WRLCK, QUEUE_BYTE(arrival), 1) != 0;
         tries++) {
        if (errno != EAGAIN && errno != EACCES) return errno;
        if (tries == MAX_ARRIVAL_PROBES) return 0; /* another program has locked all bytes */
        arrival++;
    }

    assert(!file->arrival); /* a file has one place in the queue */
    file->arrival = arrival;
    file->predecessor = tail.arrival < arrival ? tail.arrival : 0;
    file->slot = next_slot(file->fd, (int)tail.slot);

    /* If this write fails, the next waiter only needs longer to find its predecessor. */
    write_tail(file, &(struct queue_tail){arrival, file->slot});
    return 0;
}

/* Blocks until the byte is unlocked. The byte must not stay locked afterwards, or earlier
 * waiters would mistake this thread for their predecessor. */
static int await_byte(int fd, int64_t offset) {
    int result;
    int old_type;

    do {
        /* In musl, F_OFD_SETLKW is not a cancellation point, so allow asynchronous cancellation for
         * this call only. */
        pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, &old_type);
        result = byte_lock(fd, F_OFD_SETLKW, F_WRLCK, offset, 1);
        pthread_setcanceltype(PTHREAD_CANCEL_DEFERRED, &old_type);
    } while (result != 0 && errno == EINTR);

    if (result != 0) return errno;
    return byte_lock(fd, F_OFD_SETLK, F_UNLCK, offset, 1) == 0 ? 0 : errno;
}

/* Returns the byte of an earlier waiter, 0 if it is this file's turn, or -1 with errno set. */
static int64_t find_earlier_waiter(const struct lockfile *file) {
    return file->arrival ? find_locked_byte(file->fd, QUEUE_START, file->arrival) : 0;
}

static int await_turn(const struct lockfile *file) {
    int errnum = file->predecessor ? await_byte(file->fd, QUEUE_BYTE(file->predecessor)) : 0;
    while (errnum == 0) {
        int64_t earlier = find_earlier_waiter(file);
        if (earlier <= 0) return earlier == 0 ? 0 : errno;
        errnum = await_byte(file->fd, earlier);
    }
    return errnum;
}

static int await_flock(const struct lockfile *file, bool shared) {
    int result;
    int old_type;

    do {
        /* flock is not a cancellation point, so allow asynchronous cancellation for this call
         * only. */
        pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, &old_type);
        result = flock(file->lock_fd, shared ? LOCK_SH : LOCK_EX);
        pthread_setcanceltype(PTHREAD_CANCEL_DEFERRED, &old_type);
    } while (result != 0 && errno == EINTR);
    return result == 0 ? 0 : errno;
}

bool lockfile_can_block(void) {
    return !fs_traits.flock_covers_ranges && thread_can_cancel();
}

int lockfile_block(struct lockfile *file, bool shared) {
    int errnum = await_turn(file);
    return errnum ? errnum : await_flock(file, shared);
}

int lockfile_poll(struct lockfile *file, bool shared, int stop_fd) {
    for (int64_t delay_ms = 1;; delay_ms = min_i64(2 * delay_ms, MAX_POLL_MS)) {
        int64_t busy = find_earlier_waiter(file);
        if (busy == 0) busy = set_lock(file->lock_fd, file->by_path, shared ? F_RDLCK : F_WRLCK);
        if (busy <= 0) return busy == 0 ? 0 : errno;

        int stopped = clock_wait_fd(stop_fd, POLLIN, clock_after_ms(clock_now_ns(), delay_ms), -1);
        if (stopped) return stopped > 0 ? ECANCELED : errno;
    }
}

void lockfile_leave_queue(const struct lockfile *file) {
    if (file->arrival) byte_lock(file->fd, F_OFD_SETLK, F_UNLCK, QUEUE_BYTE(file->arrival), 1);
}

/* --- Holder and waiter records --- */

static off_t slot_offset(int slot) {
    return HEADER_SIZE + (off_t)slot * SLOT_SIZE;
}

/* Returns the byte that is locked while the record is valid. A waiter uses its queue byte. A
 * holder's byte depends on its token, so it never conflicts with that of the previous holder. */
static int64_t liveness_byte(const struct slot *slot) {
    return slot_is_waiter(slot) ? QUEUE_BYTE(slot->arrival) : HOLDERS_START + (int64_t)slot->token;
}

bool lockfile_slot_is_live(int fd, const struct slot *slot) {
    return is_range_locked(fd, liveness_byte(slot), 1);
}

/* Returns the next ring slot. Skips the slots of current shared holders, which may outlast many
 * waiters. */
static int next_slot(int fd, int last) {
    struct slot slot;
    int next = last;
    for (int tries = 0; tries < MAX_SLOT_PROBES; tries++) {
        next = next % (MAX_SLOTS - 1) + 1;
        if (!lockfile_read(fd, next, &slot) || slot.kind != SLOT_SHARED_HOLDER ||
            !lockfile_slot_is_live(fd, &slot))
            break;
    }
    assert(next > 0 && next < MAX_SLOTS); /* slot 0 belongs to the exclusive holder */
    return next;
}

static void write_header(struct lockfile *file, const char *name, size_t length) {
    char header[HEADER_SIZE];
    format_header(name, length, header);
    file->has_header = pwrite(file->fd, header, sizeof header, 0) == (ssize_t)sizeof header;
}

void lockfile_write_record(struct lockfile *file, const char *name, size_t length,
                           const struct slot *slot) {
    char text[SLOT_SIZE] = {0};
    char *cursor = text;
    bool waiting = slot_is_waiter(slot);

    /* A waiter must not write to an empty file, because the holder may be another program that
     * uses it. */
    if (!file->has_header && !waiting) write_header(file, name, length);
    if (!file->has_header || (waiting && !file->arrival)) return;
    if (slot->kind == SLOT_SHARED_HOLDER && file->slot == 0) {
        struct queue_tail tail = read_tail(file);
        tail.slot = file->slot = next_slot(file->fd, (int)tail.slot);
        if (!write_tail(file, &tail)) return;
    }

    *cursor++ = slot->kind;
    put_number(&cursor, " ", TOKEN_DIGITS, slot->token);
    put_number(&cursor, " ", TIME_DIGITS, (uint64_t)slot->since_ms);
    put_number(&cursor, " ", ARRIVAL_DIGITS, (uint64_t)slot->arrival);
    *cursor++ = ' ';
    put_text(&cursor, slot->holder_info, strnlen(slot->holder_info, HOLDER_INFO_SIZE - 1));
    assert(cursor < text + sizeof text);
    *cursor = '\n';

    /* Lock the liveness byte only after a complete write. Otherwise an old record could appear
     * valid. It is a read lock, because on macOS a write lock would exclude a shared flock. */
    int index = slot->kind == SLOT_EXCLUSIVE_HOLDER ? 0 : file->slot;
    if (pwrite(file->fd, text, sizeof text, slot_offset(index)) == (ssize_t)sizeof text && !waiting)
        byte_lock(file->fd, F_OFD_SETLK, F_RDLCK, liveness_byte(slot), 1);
}

/* Another user may have written the record, so only printable ASCII is accepted. */
static bool parse_slot(char text[SLOT_SIZE + 1], struct slot *ret) {
    struct slot slot = {0};
    int offset = 0;
    text[SLOT_SIZE] = 0;
    char *end = strchr(text, '\n');
    if (!end) return false;

    *end = 0;
    if (sscanf(text, "%c %" SCNu64 " %" SCNd64 " %" SCNd64 "%n", &slot.kind, &slot.token,
               &slot.since_ms, &slot.arrival, &offset) != 4 ||
        text[offset] != ' ' || strlen(text + offset + 1) >= HOLDER_INFO_SIZE ||
        !strchr("xswr", slot.kind))
        return false;
    if (slot.token > TOKEN_MAX || slot.since_ms < 0 || slot.arrival < 0 ||
        slot.arrival >= QUEUE_START)
        return false;

    for (const char *cursor = text + offset + 1; *cursor; cursor++)
        if (*cursor < '!' || *cursor > '~') return false;
    strcpy(slot.holder_info, text + offset + 1);
    *ret = slot;
    return true;
}

bool lockfile_read(int fd, int index, struct slot *ret) {
    char text[SLOT_SIZE + 1];
    return pread(fd, text, SLOT_SIZE, slot_offset(index)) == SLOT_SIZE && parse_slot(text, ret) &&
           (index == 0) == (ret->kind == SLOT_EXCLUSIVE_HOLDER);
}

bool lockfile_has_live_holder(int fd) {
    return is_range_locked(fd, HOLDERS_START, 0);
}

bool lockfile_any_holder(int fd, struct slot *ret) {
    int64_t byte = find_locked_byte(fd, HOLDERS_START, 0);
    if (byte < HOLDERS_START) return false;

    *ret = (struct slot){.kind = SLOT_EXCLUSIVE_HOLDER, .token = (uint64_t)(byte - HOLDERS_START)};
    return true;
}

bool lockfile_holder(int fd, struct slot *ret) {
    enum { SLOTS_PER_READ = 16 };
    char text[SLOTS_PER_READ * SLOT_SIZE];
    if (!lockfile_has_live_holder(fd)) return false;
    if (lockfile_read(fd, 0, ret) && lockfile_slot_is_live(fd, ret)) return true;

    for (int first = 1; first < MAX_SLOTS; first += SLOTS_PER_READ) {
        ssize_t n = pread(fd, text, sizeof text, slot_offset(first));
        for (int i = 0; i < SLOTS_PER_READ && n >= (i + 1) * SLOT_SIZE; i++)
            if (text[i * SLOT_SIZE] == SLOT_SHARED_HOLDER && lockfile_read(fd, first + i, ret) &&
                lockfile_slot_is_live(fd, ret))
                return true;
        if (n < (ssize_t)sizeof text) return false;
    }
    return false;
}

/* Tests the lock by taking it for a moment. The trial uses its own descriptor, because a thread may
 * be acquiring the lock through that of `file`. A trial could make another client's try fail. So
 * call this only while a waiter is ahead, when others cannot expect a free lock. */
static bool is_unlocked(const struct lockfile *file) {
    char buffer[PATH_MAX];
    int flags = file->by_path ? O_RDONLY : O_RDWR | O_NOFOLLOW;
    int fd = open(lockfile_path(file, buffer), flags | O_CLOEXEC | O_NOCTTY | O_NONBLOCK);
    if (fd < 0) return false;

    bool unlocked = set_lock(fd, file->by_path, F_WRLCK) == 0;
    if (unlocked) set_lock(fd, file->by_path, F_UNLCK);
    close(fd);
    return unlocked;
}

bool lockfile_successor(const struct lockfile *file, struct slot *ret) {
    int64_t first = 0, end = file->arrival ? QUEUE_BYTE(file->arrival) : QUEUE_END;
    while (end > QUEUE_START &&
           (end = find_locked_byte(file->fd, QUEUE_START, end - QUEUE_START)) > 0)
        first = end;
    if (!first || !is_unlocked(file)) return false;

    int n_slots = lockfile_slots(lseek(file->fd, 0, SEEK_END));
    for (int index = 1; index < n_slots; index++)
        if (lockfile_read(file->fd, index, ret) && slot_is_waiter(ret) &&
            liveness_byte(ret) == first)
            return true;
    return false;
}

int lockfile_slots(int64_t file_size) {
    int64_t n = (file_size - HEADER_SIZE) / SLOT_SIZE;
    if (n < 0) return 0;
    return n > MAX_SLOTS ? MAX_SLOTS : (int)n;
}

bool lockfile_name(int fd, char ret[NAME_MAX_LOCK + 1]) {
    char header[HEADER_SIZE + 1];
    ssize_t n = pread(fd, header, HEADER_SIZE, 0);
    if (n != HEADER_SIZE) return false;

    header[n] = 0;
    char *name = header + MAGIC_SIZE;
    char *end = strchr(name, '\n');
    if (strncmp(header, MAGIC "name=", MAGIC_SIZE + 5) != 0 || !end) return false;

    *end = 0;
    struct url_param *params = NULL;
    size_t count = 0;
    bool valid = false;
    if (url_parse_params(name, &params, &count) == PAWL_OK && count == 1 &&
        strlen(params[0].value) <= NAME_MAX_LOCK) {
        strcpy(ret, params[0].value);
        valid = true;
    }

    url_free_params(params, count);
    return valid;
}
