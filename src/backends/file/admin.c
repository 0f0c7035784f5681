/* pawl's own holders and waiters are read from the lock file (see lockfile.h). Any other entry
 * in /proc/locks belongs to a foreign process, which called flock(2) directly. Only its pid is
 * known. */
#include "backends/file/admin.h"
#include "backends/file/path.h"
#include "backends/file/proc_locks.h"
#include "os/clock.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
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

static void describe_pid(int64_t pid, char ret[HOLDER_INFO_SIZE]) {
    char path[64];
    char command[32] = "";
    char host[65] = "";

    *ret = 0;
    if (pid <= 0) return;

    snprintf(path, sizeof path, "/proc/%" PRId64 "/comm", pid);
    FILE *file = fopen(path, "re");
    if (file) {
        if (fgets(command, sizeof command, file)) command[strcspn(command, "\n")] = 0;
        fclose(file);
    }

    gethostname(host, sizeof host - 1);
    int n = snprintf(ret, HOLDER_INFO_SIZE, "host=%s&pid=%" PRId64, host, pid);
    if (*command && n > 0 && n < HOLDER_INFO_SIZE - 128) {
        strcat(ret, "&command=");
        url_escape(ret, HOLDER_INFO_SIZE, command, strlen(command), "-_.");
    }
}

static bool has_pid(const struct slot_list *slots, bool waiting, int64_t pid) {
    char key[32];
    snprintf(key, sizeof key, "pid=%" PRId64 "&", pid);
    for (size_t i = 0; i < slots->count; i++)
        if (slot_is_waiter(slots->items + i) == waiting && strstr(slots->items[i].holder_info, key))
            return true;
    return false;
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

/* Adds the entries of /proc/locks that no record accounts for. Each pawl holder has one entry.
 * Only the first pawl waiter has one, and not while it is blocked on the holder's queue byte. */
static void add_foreign(const struct proc_locks *locks, const struct stat *status,
                        struct slot_list *slots) {
    enum { HOLDERS, WAITERS };
    size_t unmatched[] = {[HOLDERS] = 0, [WAITERS] = 0};
    for (size_t i = 0; i < slots->count; i++)
        unmatched[slot_is_waiter(slots->items + i)]++;
    if (unmatched[WAITERS] > 1) unmatched[WAITERS] = 1;
    if (find_queued_holder(slots)) unmatched[WAITERS] = 0;
    struct slot_list recorded = {.items = slots->items, .count = slots->count};
    struct slot_list foreign = {NULL, 0};

    for (size_t i = proc_locks_find(locks, status->st_ino);
         i < locks->count && locks->items[i].ino == status->st_ino; i++) {
        const struct proc_lock *lock = locks->items + i;
        if (has_pid(&recorded, lock->waiting, lock->pid) && unmatched[lock->waiting] > 0) {
            unmatched[lock->waiting]--;
            continue;
        }
        /* Skip a waiter that has just acquired the lock and has not updated its record yet. */
        if (!lock->waiting && has_pid(&recorded, true, lock->pid)) continue;
        struct slot slot = {.kind = slot_kind(lock->waiting, lock->shared), .arrival = INT64_MAX};
        describe_pid(lock->pid, slot.holder_info);
        append_slot(&foreign, &slot);
    }

    /* A record may contain a different pid from the one that called flock. Each unmatched record
     * therefore accounts for one remaining entry. */
    for (size_t i = 0; i < foreign.count; i++) {
        bool waiting = slot_is_waiter(foreign.items + i);
        if (unmatched[waiting] > 0)
            unmatched[waiting]--;
        else
            append_slot(slots, foreign.items + i);
    }
    free(foreign.items);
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

/* Adds the live holders and waiters that are recorded in a lock file. */
static void add_recorded(int fd, int64_t size, struct slot_list *slots) {
    struct slot slot;
    for (int i = 0; i < lockfile_slots(size); i++)
        if (lockfile_read(fd, i, &slot) && lockfile_slot_is_live(fd, &slot))
            append_slot(slots, &slot);
    remove_holder_from_waiters(slots);
}

/* Reading /proc/locks delays every flock on the machine, so a listing does it at most once. */
struct kernel_table {
    struct proc_locks locks;
    bool is_read;
};

static const struct proc_locks *read_once(struct kernel_table *table, int dir_fd) {
    if (!table->is_read) {
        table->locks.dev = directory_kernel_dev(dir_fd);
        proc_locks_read(&table->locks);
        table->is_read = true;
    }
    return &table->locks;
}

/* flock(1) does not use the files of semaphore slots, or the companions of paths. However, readers
 * can outnumber their records. */
static bool records_are_complete(const char *name, const struct slot_list *slots) {
    if (!strchr(name, '#') && !fs_is_path(name)) return false;
    return slots->count == 0 || slots->items[0].kind == SLOT_EXCLUSIVE_HOLDER;
}

/* Lists one lock file. If `name` is NULL, it is derived from the file. Returns false to stop. */
static bool list_file(struct file_directory *dir, const char *file, const char *name,
                      struct kernel_table *table, lock_record_fn *callback, void *data) {
    struct stat status;
    if (fstatat(dir->fd, file, &status, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISREG(status.st_mode))
        return true;

    char decoded[NAME_MAX_LOCK + 1];
    if (!name && name_decode(file, decoded)) name = decoded;

    /* Without read permission, /proc/locks still shows the holders. */
    struct slot_list slots = {NULL, 0};
    int fd = openat(dir->fd, file, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    bool has_records = fd >= 0 && lockfile_has_header(fd);
    if (has_records && !name && name_is_short(file) && lockfile_name(fd, decoded)) name = decoded;
    if (has_records && name) add_recorded(fd, status.st_size, &slots);
    if (fd >= 0) close(fd);
    if (!name) return true;

    if (!has_records || !records_are_complete(name, &slots))
        add_foreign(read_once(table, dir->fd), &status, &slots);

    bool keep_going = report_slots(name, &slots, callback, data);
    free(slots.items);
    return keep_going;
}

static enum op_result list_directory(struct file_directory *dir, struct kernel_table *table,
                                     lock_record_fn *callback, void *data, struct deadline deadline,
                                     pawl_error *error) {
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
        if (!list_file(dir, entry->d_name, NULL, table, callback, data)) break;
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

    struct kernel_table table = {0};
    enum op_result result = OP_OK;
    if (name)
        list_file(dir, file, name, &table, callback, data);
    else
        result = list_directory(dir, &table, callback, data, deadline, error);
    free(table.locks.items);
    return result;
}

static void add_from_companion(const struct file_directory *dir, const char *path,
                               struct slot_list *slots) {
    char file[NAME_FILE_SIZE];
    struct stat status;
    int fd = name_encode(path, strlen(path), file) ? directory_openat(dir, file, 0) : -1;
    if (fd < 0) return;

    if (fstat(fd, &status) == 0) add_recorded(fd, status.st_size, slots);
    close(fd);
}

enum op_result file_list_path_lock(struct file_directory *dir, const char *name,
                                   lock_record_fn *callback, void *data, pawl_error *error) {
    char resolved[PATH_MAX];
    struct stat status;
    if (path_resolve(name, resolved, error)) return OP_FAILED;

    int fd = open(resolved, O_PATH | O_CLOEXEC);
    if (fd < 0 && errno == ENOENT) return OP_OK;
    if (fd < 0 || fstat(fd, &status) != 0) {
        directory_errno(NULL, name, "inspect", error);
        if (fd >= 0) close(fd);
        return OP_FAILED;
    }

    struct proc_locks locks = {.dev = directory_kernel_dev(fd)};
    close(fd);

    struct slot_list slots = {0};
    proc_locks_read(&locks);
    if (dir) add_from_companion(dir, resolved, &slots);
    add_foreign(&locks, &status, &slots);
    report_slots(name, &slots, callback, data);

    free(slots.items);
    free(locks.items);
    return OP_OK;
}
