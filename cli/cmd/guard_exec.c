/* Runs a command inside a guard. The processes of `pawl run` supervise it (state.h),
 * so other writers wait until the job is gone, however it ends. */
#include "cli/cmd/guard.h"
#include "cli/supervisor/state.h"
#include "pawl_private.h"
#include <assert.h>
#include <fcntl.h>

int guard_exec(pawl_guard *guard, const char *resource, int64_t grace_ms, char **command) {
    struct run run = {
        .options.common = COMMON_INIT,
        .options.name = resource,
        .options.command = command,
        .options.grace_ms = grace_ms,
        .guard_only = true,
        .receipt_fd = -1,
    };
    int code = frontend_check_proc(&run.options);
    if (!code) code = deadlines_init(&run);
    if (code) return code;

    /* An inherited descriptor keeps other writers out even if both pawl processes are killed. */
    int fd = pawl_guard_fd(guard);
    assert(fd >= 0);
    fcntl(fd, F_SETFD, 0);

    code = frontend_run(&run);

    /* A daemon that the command left running still has the descriptor. */
    fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_UNLCK});
    return code;
}
