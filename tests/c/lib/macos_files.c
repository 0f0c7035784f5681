/* With PAWL_TEST_MACOS_FILES set, a program that links this file imitates the file locks of macOS:
 * flock(2) locks every byte, and the file: backend is told so. */
#include "os/posix/fs.h"
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/syscall.h>
#include <unistd.h>

static bool imitating;

__attribute__((constructor)) static void start_imitation(void) {
    imitating = getenv("PAWL_TEST_MACOS_FILES") != NULL;
    if (imitating)
        fs_traits = (struct fs_traits){.flock_covers_ranges = true, .may_ignore_case = true};
}

int flock(int fd, int operation) {
    /* Linux refuses a write lock on a read-only descriptor. */
    if (!imitating || (fcntl(fd, F_GETFL) & O_ACCMODE) == O_RDONLY)
        return (int)syscall(SYS_flock, fd, operation);

    struct flock all_bytes = {.l_type = F_UNLCK};
    if (operation & LOCK_EX) all_bytes.l_type = F_WRLCK;
    if (operation & LOCK_SH) all_bytes.l_type = F_RDLCK;
    return fcntl(fd, operation & LOCK_NB ? F_OFD_SETLK : F_OFD_SETLKW, &all_bytes);
}
