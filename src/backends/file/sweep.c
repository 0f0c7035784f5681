#include "backends/file/sweep.h"
#include "backends/file/fence_file.h"
#include "backends/file/period.h"
#include "os/clock.h"
#include "os/random.h"
#include <dirent.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum {
    CREATIONS_PER_SWEEP = 128,
    SMALL_DIRECTORY_ENTRIES = 1000,
    VISITS_PER_SWEEP = 512,
};

void sweep_period_record(const struct file_directory *dir, const char *name) {
    if (strncmp(name, PERIOD_FILE_PREFIX, strlen(PERIOD_FILE_PREFIX)) != 0) return;

    struct fence_directory directory = {.fd = dir->fd, .status = dir->status};
    struct fence_file file = {.directory = &directory, .fd = -1};
    snprintf(directory.path, sizeof directory.path, "%s", dir->path);
    snprintf(file.name, sizeof file.name, "%s", name);

    /* The removal has to lock the file, so two cheap checks come first. A recently changed file
     * cannot have expired. A file that this user cannot write would only cause a wait for
     * access. */
    struct stat status;
    bool removed;
    int64_t before_s = clock_wall_us() / 1000000 - PERIOD_KEEP_S;
    if (fstatat(dir->fd, name, &status, AT_SYMLINK_NOFOLLOW) == 0 && status.st_mtime < before_s &&
        faccessat(dir->fd, name, W_OK, AT_EACCESS) == 0)
        fence_file_remove(&file, before_s * 1000, &removed, NULL);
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
