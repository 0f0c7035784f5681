/* A lock file, with its queue of waiters and its holder records.
 *
 * The lock itself is flock(2) on the file, so pawl and flock(1) exclude each other. flock alone is
 * unfair: a process that releases the lock can take it again before a waiter has woken, and readers
 * can starve a writer. A queue in front of it sets the order, but plays no part in mutual
 * exclusion.
 *
 * Queue. A waiter locks one byte far past the end of the file, at an offset given by its arrival
 * time. It blocks until no earlier byte is locked, and then blocks in flock. These byte locks
 * are open file description (OFD) locks, so the kernel removes a dead waiter from the queue.
 *
 * An exclusive holder keeps its byte until it releases the lock, so a handover wakes one thread
 * once. A shared holder unlocks its byte immediately, which admits the next reader. A
 * non-blocking acquire fails if the queue is not empty. It tests the queue with F_OFD_GETLK,
 * which locks nothing.
 *
 * To wake only one waiter at a time, each waiter blocks on its predecessor's byte. The header
 * stores the latest arrival as a hint. After each wakeup, the waiter checks for other earlier
 * bytes.
 *
 *     A arrives at 100   locks byte 100, finds no earlier byte, and blocks in flock
 *     B arrives at 170   locks byte 170 and blocks on byte 100
 *     C arrives at 230   locks byte 230 and blocks on byte 170
 *     B dies             C wakes, finds that byte 100 is still locked, and blocks on it
 *
 * On macOS, flock conflicts with every byte lock, so the queue would keep it from ever succeeding.
 * There the lock is a lock on byte 0 instead. For the same reason it still excludes flock. While
 * another program has locked all bytes, a waiter cannot join the queue and waits outside it.
 *
 * Layout. A 2048-byte header ("pawl lock 1" and the lock name) is followed by 512-byte slots
 * with one record each. Slot 0 describes the exclusive holder. The others form a ring for shared
 * holders and waiters. A record is valid only while a corresponding byte is locked, so dead
 * processes are never listed. A failure to write a record does not fail the acquire. */
#ifndef PAWL_BACKENDS_FILE_LOCKFILE_H
#define PAWL_BACKENDS_FILE_LOCKFILE_H
#include "backends/file/directory.h"
#include "base/holder_info.h"
#include <stddef.h>
#include <stdint.h>
#include <string.h>

struct lockfile {
    int fd;      /* holds the queue and the records; -1 for a path lock without a companion */
    int lock_fd; /* holds the flock; equal to fd unless by_path; -1 when closed */
    char *path;  /* absolute path if by_path, otherwise NULL; freed by lockfile_close */
    struct file_directory *parent; /* a reference to the lock directory; NULL if by_path */
    dev_t dev;
    ino_t ino;
    int64_t size;        /* as of the last check */
    unsigned fork_count; /* how often the process had forked when it opened the file */
    bool has_header;     /* false if the file is empty or was truncated */
    bool by_path;        /* see path.h */
    int slot;            /* the ring slot in use, or 0 */
    bool header_checked; /* the header was just verified and need not be read again */
    bool fd_exported;    /* other processes may have duplicates of the descriptor */
    int64_t arrival;     /* the arrival time if a queue byte is locked, otherwise 0 */
    int64_t predecessor; /* a hint: the previous waiter's arrival time, or 0 */
    char file[NAME_FILE_SIZE];
};

/* The first character of a record. */
enum {
    SLOT_EXCLUSIVE_HOLDER = 'x',
    SLOT_SHARED_HOLDER = 's',
    SLOT_EXCLUSIVE_WAITER = 'w',
    SLOT_SHARED_WAITER = 'r',
};

/* The record of one holder or waiter. */
struct slot {
    char kind;
    uint64_t token;   /* 0 for a waiter */
    int64_t since_ms; /* wall clock */
    int64_t arrival;  /* 0 if the process has no queue byte */
    char holder_info[HOLDER_INFO_SIZE];
};

static inline char slot_kind(bool waiting, bool shared) {
    if (waiting) return shared ? SLOT_SHARED_WAITER : SLOT_EXCLUSIVE_WAITER;
    return shared ? SLOT_SHARED_HOLDER : SLOT_EXCLUSIVE_HOLDER;
}

static inline bool slot_is_waiter(const struct slot *slot) {
    return slot->kind == SLOT_EXCLUSIVE_WAITER || slot->kind == SLOT_SHARED_WAITER;
}

/* Opens or creates the file of a lock. Returns PAWL_EUNSAFE if the file is untrusted, or if
 * another program has created or overwritten it. */
int lockfile_open(struct file_directory *dir, const char *name, size_t length, struct lockfile *ret,
                  pawl_error *error);

/* Removes a file that pawl created, unless it has a holder or a waiter. Returns true if it did. The
 * file is locked during the removal, so a client that has it open finds it replaced (lock.h).
 * flock(1) makes no such check, so files that another program created are never removed. */
bool lockfile_remove_if_unused(const struct file_directory *dir, const char *file);

/* Returns true if the file may be locked only for its removal, and so may have no holder. */
bool lockfile_is_being_removed(const struct lockfile *file);

/* Refuses a name that needs encoding if the directory has a file with the unencoded name. */
int lockfile_check_name(const struct file_directory *dir, const char *name, pawl_error *error);

/* Returns the size of the struct up to the end of the file name. Held locks allocate only this
 * much, because most names are short. */
static inline size_t lockfile_size(const struct lockfile *file) {
    return offsetof(struct lockfile, file) + strlen(file->file) + 1;
}

/* Returns the absolute path of the locked file, which may be stored in `buffer`. */
const char *lockfile_path(const struct lockfile *file, char buffer[PATH_MAX]);

/* Releases the flock and all byte locks, even if other processes have duplicates of the
 * descriptor. */
void lockfile_unlock(struct lockfile *file);

/* Closes the file. It stays locked while a duplicate of the descriptor is open. */
void lockfile_close(struct lockfile *file);

/* Tries to lock without blocking. Returns 0 on success, 1 if the lock is busy, or -1 with errno
 * set. */
int lockfile_try_lock(struct lockfile *file, bool shared);

/* Joins the queue without blocking, unless another program has locked its bytes. Returns 0 or an
 * errno value. */
int lockfile_join_queue(struct lockfile *file);

/* Returns whether a thread in lockfile_block can be cancelled. Otherwise use lockfile_poll. */
bool lockfile_can_block(void);

/* Both functions wait for the file's turn in the queue, and then for the lock. They return 0 or an
 * errno value. The first ends early if its thread is cancelled, and the second if `stop_fd` becomes
 * readable. lockfile_unlock then cleans up. */
int lockfile_block(struct lockfile *file, bool shared);
int lockfile_poll(struct lockfile *file, bool shared, int stop_fd);

/* Unlocks the queue byte. `arrival` stays set, because another thread may be reading it. */
void lockfile_leave_queue(const struct lockfile *file);

/* Returns whether the path still refers to the open file. Updates file->size. */
bool lockfile_is_current(struct lockfile *file);

/* Returns false if the file was removed, renamed or replaced. Safe to call from any thread. */
bool lockfile_is_intact(const struct lockfile *file);

/* Validates the file again before a write, because it may have changed since it was opened. */
int lockfile_recheck(const struct file_directory *dir, struct lockfile *file, pawl_error *error);

/* Writes the record of a holder, or of a waiter in the queue. */
void lockfile_write_record(struct lockfile *file, const char *name, size_t length,
                           const struct slot *slot);

/* Reads the record in a slot. The record may be stale. */
bool lockfile_read(int fd, int index, struct slot *ret);

/* Returns whether the record's process still holds or waits for the lock. */
bool lockfile_slot_is_live(int fd, const struct slot *slot);

/* Returns whether a pawl process holds the lock, even if its record was overwritten. Returns false
 * during a handover, until the new holder has written its record. */
bool lockfile_has_live_holder(int fd);

/* The same, but also makes a record for lockfile_slot_is_live, without reading the file. */
bool lockfile_any_holder(int fd, struct slot *ret);

/* Finds the record of a current holder. Returns false, and may overwrite *ret, if there is none. */
bool lockfile_holder(int fd, struct slot *ret);

/* Finds the record of the first waiter, if the lock is free for it to take. Such a waiter keeps
 * others out as a holder does, for as long as it is stopped. Returns false if there is none. */
bool lockfile_successor(const struct lockfile *file, struct slot *ret);

/* Returns the number of slots in a file of this size. */
int lockfile_slots(int64_t file_size);

/* Reads the lock name from the header. This is needed if the file name is shortened. */
bool lockfile_name(int fd, char ret[NAME_MAX_LOCK + 1]);

/* Returns whether the file starts with pawl's header. Sets errno if it cannot be read. */
bool lockfile_has_header(int fd);
#endif
