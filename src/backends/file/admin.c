/* Holders and waiters are read from their records in the lock file (see lockfile.h). A process that
 * calls flock(2) directly has no record. Only a trial lock could detect it reliably, and that could
 * make another job's `flock -n` fail. */
#include "backends/file/admin.h"
#include "backends/file/path.h"
#include "os/clock.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct slot_list {
    struct slot *items;
    size_t count;
};

static void append_slot(struct slot_list *slots, const struct slot *slot) {
    struct slot *grown = realloc(slots->items, (slots->count + 1) * sizeof *grown);
    if (!grown) return;
    slots->items = grown;
    slots->items[slots->count++] = *slot;
}

/* Sorts holders first, then waiters by arrival. */
static int compare_slots(const void *a, const void *b) {
    const struct slot *left = a;
    const struct slot *right = b;
    if (slot_is_waiter(left) != slot_is_waiter(right)) return slot_is_waiter(left) ? 1 : -1;
    return (left->arrival > right->arrival) - (left->arrival < right->arrival);
}

/* Returns the exclusive holder if it waited for the lock and so still has a queue byte, or NULL. */
static const struct slot *find_queued_holder(const struct slot_list *slots) {
    for (size_t i = 0; i < slots->count; i++)
        if (slots->items[i].kind == SLOT_EXCLUSIVE_HOLDER && slots->items[i].arrival)
            return slots->items + i;
    return NULL;
}

/* Removes the record that the current holder wrote while it was waiting. */
static void remove_holder_from_waiters(struct slot_list *slots) {
    const struct slot *holder = find_queued_holder(slots);
    int64_t arrival = holder ? holder->arrival : 0;
    size_t n = 0;
    for (size_t i = 0; i < slots->count; i++)
        if (!arrival || !slot_is_waiter(slots->items + i) || slots->items[i].arrival != arrival)
            slots->items[n++] = slots->items[i];
    slots->count = n;
}

/* Passes the records to the callback in order. Returns false if the callback stops the listing. */
static bool report_slots(const char *name, struct slot_list *slots, lock_record_fn *callback,
                         void *data) {
    int position = 0;
    if (slots->count) qsort(slots->items, slots->count, sizeof *slots->items, compare_slots);
    for (size_t i = 0; i < slots->count; i++) {
        const struct slot *slot = slots->items + i;
        struct lock_record record = {.name = name,
                                     .holder_info = slot->holder_info,
                                     .token = slot->token,
                                     .since_ms = slot->since_ms,
                                     .remaining_ms = -1,
                                     .shared = slot->kind == SLOT_SHARED_HOLDER ||
                                               slot->kind == SLOT_SHARED_WAITER,
                                     .position = slot_is_waiter(slot) ? ++position : 0};
        if (!callback(&record, data)) return false;
    }
    return true;
}

static bool has_holder(const struct slot_list *slots) {
    for (size_t i = 0; i < slots->count; i++)
        if (!slot_is_waiter(slots->items + i)) return true;
    return false;
}

/* Adds the live holders and waiters of a lock file. */
static void add_live(int fd, struct slot_list *slots) {
    struct slot slot, holder;
    bool was_held = lockfile_any_holder(fd, &holder);

    int n_slots = lockfile_has_header(fd) ? lockfile_slots(lseek(fd, 0, SEEK_END)) : 0;
    for (int i = 0; i < n_slots; i++)
        if (lockfile_read(fd, i, &slot) && lockfile_slot_is_live(fd, &slot))
            append_slot(slots, &slot);
    remove_holder_from_waiters(slots);

    /* If one process has held the lock all this time, its record cannot be read. */
    if (was_held && !has_holder(slots) && lockfile_slot_is_live(fd, &holder))
        append_slot(slots, &(struct slot){.kind = SLOT_EXCLUSIVE_HOLDER});
}

/* Reports the records of one lock file. If `name` is NULL, it is derived from the file. Returns 1
 * to continue, 0 if the callback stops the listing, or -1 with errno set if the file is unreadable.
 */
static int list_file(struct file_directory *dir, const char *file, const char *name,
                     lock_record_fn *callback, void *data) {
    struct stat status;
    if (fstatat(dir->fd, file, &status, AT_SYMLINK_NOFOLLOW) != 0) return errno == ENOENT ? 1 : -1;
    if (!S_ISREG(status.st_mode)) return 1;

    int fd = openat(dir->fd, file, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (fd < 0) return errno == ENOENT ? 1 : -1;

    char decoded[NAME_MAX_LOCK + 1];
    if (!name && name_decode(file, decoded)) name = decoded;
    if (!name && name_is_short(file) && lockfile_name(fd, decoded)) name = decoded;

    struct slot_list slots = {NULL, 0};
    add_live(fd, &slots);
    close(fd);

    bool keep_going = !name || report_slots(name, &slots, callback, data);
    free(slots.items);
    return keep_going;
}

static enum op_result list_directory(struct file_directory *dir, lock_record_fn *callback,
                                     void *data, struct deadline deadline, pawl_error *error) {
    DIR *listing = opendir(dir->path);
    if (!listing) {
        directory_errno(dir, NULL, "list the directory", error);
        return OP_FAILED;
    }

    enum op_result result = OP_OK;
    for (struct dirent *entry; (entry = readdir(listing));) {
        if (*entry->d_name == '.') continue;
        if (clock_now_ns() >= deadline.at_ns) {
            error_set(error, PAWL_EUNREACHABLE, dir->path, "cannot list all locks in %s: timed out",
                      dir->path);
            result = OP_FAILED;
            break;
        }

        /* In a public directory, pawl makes its lock files readable for all users. An unreadable
         * file there belongs to another program, and is skipped. */
        int more = list_file(dir, entry->d_name, NULL, callback, data);
        if (more < 0 && errno == EACCES && fs_is_public(&dir->status)) continue;
        if (more < 0) {
            directory_errno(dir, entry->d_name, "read the lock file", error);
            result = OP_FAILED;
        }
        if (more <= 0) break;
    }

    closedir(listing);
    return result;
}

enum op_result file_list_locks(struct file_directory *dir, const char *name,
                               lock_record_fn *callback, void *data, struct deadline deadline,
                               pawl_error *error) {
    char file[NAME_FILE_SIZE];
    if (name && !name_encode(name, strlen(name), file)) {
        error_set(error, PAWL_EINVALID, NULL,
                  "a lock name must have 1 to %d bytes and contain no NUL", NAME_MAX_LOCK);
        return OP_FAILED;
    }

    if (directory_refresh(dir, error)) return OP_FAILED;
    if (name && lockfile_check_name(dir, name, error)) return OP_FAILED;

    if (!name) return list_directory(dir, callback, data, deadline, error);
    if (list_file(dir, file, name, callback, data) >= 0) return OP_OK;

    directory_errno(dir, file, "read the lock file", error);
    return OP_FAILED;
}

enum op_result file_list_path_lock(struct file_directory *dir, const char *name,
                                   lock_record_fn *callback, void *data, pawl_error *error) {
    char resolved[PATH_MAX];
    char companion[NAME_FILE_SIZE];
    if (path_resolve(name, resolved, error)) return OP_FAILED;
    if (!dir || !name_encode(resolved, strlen(resolved), companion)) return OP_OK;
    if (list_file(dir, companion, name, callback, data) >= 0) return OP_OK;

    directory_errno(dir, companion, "read the lock file", error);
    return OP_FAILED;
}
