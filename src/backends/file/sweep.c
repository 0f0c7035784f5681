#include "backends/file/sweep.h"
#include "guard/store.h"
#include "os/clock.h"
#include "os/random.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>

enum {
    CREATIONS_PER_SWEEP = 128,
    SMALL_DIRECTORY_ENTRIES = 1000,
    VISITS_PER_SWEEP = 512,
};

/* How guard.c encodes GUARD_PERIOD_PREFIX. */
#define PERIOD_FILE_PREFIX ".pawl-once%3A"

static bool is_old_or_missing(const struct file_directory *dir, const char *file) {
    struct stat status;
    if (fstatat(dir->fd, file, &status, AT_SYMLINK_NOFOLLOW) != 0) return errno == ENOENT;
    return S_ISREG(status.st_mode) &&
           status.st_mtime < clock_wall_us() / 1000000 - GUARD_PERIOD_KEEP_S;
}

void sweep_period_record(const struct file_directory *dir, const char *file) {
    char lock[NAME_MAX + 1], record[NAME_MAX + 1];
    if (strncmp(file, PERIOD_FILE_PREFIX, strlen(PERIOD_FILE_PREFIX)) != 0) return;

    int stem_length = (int)(strrchr(file, '.') - file);
    snprintf(lock, sizeof lock, "%.*s.lock", stem_length, file);
    snprintf(record, sizeof record, "%.*s.record", stem_length, file);
    if (!is_old_or_missing(dir, lock) || !is_old_or_missing(dir, record)) return;

    int fd = openat(dir->fd, lock, O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0) return;

    /* Lock the record as a writer does. A writer that waits then finds its lock file removed, and
     * creates a new one. The link count shows whether another sweep was first. */
    struct flock first_byte = {.l_type = F_WRLCK, .l_len = 1};
    struct stat status;
    bool expired = fcntl(fd, F_OFD_SETLK, &first_byte) == 0 && fstat(fd, &status) == 0 &&
                   status.st_nlink > 0 && is_old_or_missing(dir, record);
    if (expired && (unlinkat(dir->fd, record, 0) == 0 || errno == ENOENT))
        unlinkat(dir->fd, lock, 0);

    /* Unlock explicitly, because a concurrent fork may have duplicated the descriptor. */
    first_byte.l_type = F_UNLCK;
    fcntl(fd, F_OFD_SETLK, &first_byte);
    close(fd);
}

void sweep_sometimes(const struct file_directory *dir,
                     bool (*remove_if_unused)(const struct file_directory *, const char *file)) {
    uint32_t random[2];
    random_bytes(random, sizeof random);
    if (random[0] % CREATIONS_PER_SWEEP != 0) return;

    DIR *listing = opendir(dir->path);
    if (!listing) return;

    uint64_t count = 0;
    while (readdir(listing))
        count++;

    if (count > SMALL_DIRECTORY_ENTRIES) {
        uint64_t position = random[1];
        rewinddir(listing);
        for (struct dirent *entry; (entry = readdir(listing)); position++) {
            if (position % count >= VISITS_PER_SWEEP) continue;

            remove_if_unused(dir, entry->d_name);
            sweep_period_record(dir, entry->d_name);
        }
    }
    closedir(listing);
}
