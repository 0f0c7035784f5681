#include "backends/file/sweep.h"
#include "os/random.h"
#include <dirent.h>

enum {
    CREATIONS_PER_SWEEP = 128,
    SMALL_DIRECTORY_ENTRIES = 1000,
    VISITS_PER_SWEEP = 512,
};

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
        for (struct dirent *entry; (entry = readdir(listing)); position++)
            if (position % count < VISITS_PER_SWEEP) remove_if_unused(dir, entry->d_name);
    }
    closedir(listing);
}
