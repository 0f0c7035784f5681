/* Replaces fence_write.c. See src/backends/file/windows/no_fence.c. */
#include "cli/cmd/fence.h"
#include "cli/common/output.h"

int cmd_fence_write(int argc, char **argv) {
    (void)argc;
    (void)argv;
    return log_error(EXIT_FAILED, NULL,
                     "fence write: pawl cannot fence files on Windows; keep the data in SQLite, "
                     "another SQL database or Redis");
}
