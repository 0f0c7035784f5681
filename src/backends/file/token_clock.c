/* The time that the token counter follows.
 *
 * The counter cannot be lowered, so it must not follow a wall clock that jumped far ahead. The
 * first use in each boot therefore records the boot time in an extra line of the counter file:
 *
 *     booted BOOT-ID MICROSECONDS
 *
 * Boot time plus uptime is a second clock that cannot be set. The line lies outside the checksum.
 * It needs no sync, because it is useless after a reboot. */
#include "backends/file/token.h"
#include "base/token.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define UNCHECKED_STEP_US 1000000 /* a busy counter makes no extra system calls */
#define STAMP_LAG_MS 20           /* file timestamps lag by up to two timer ticks */

int64_t counter_corrected_us(void) {
    int64_t earliest_us = clock_wall_us() - UNCHECKED_STEP_US;
    int64_t stamp_us = fs_kernel_time_us();
    int64_t latest_us = clock_wall_us() + UNCHECKED_STEP_US;
    if (stamp_us == 0 || (stamp_us >= earliest_us && stamp_us <= latest_us)) return 0;

    /* Another user may just have been given a token from the exact time, and a file timestamp lags
     * behind that. Waiting out the lag keeps the result above that token. */
    clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), STAMP_LAG_MS), -1);
    return fs_kernel_time_us();
}

struct counter_io counter_io = {pwrite, fs_sync_data, clock_wall_us, clock_now_ns,
                                counter_corrected_us};

/* Returns 0 if no time was recorded in this boot. */
static int64_t read_boot_time(const struct file_directory *dir) {
    char line[80] = "";
    char boot_id[BOOT_ID_LENGTH + 1];
    int64_t boot_us;

    if (pread(dir->counter.fd, line, sizeof line - 1, COUNTER_SIZE) <= 0) return 0;
    if (sscanf(line, "booted %36s %16" SCNd64, boot_id, &boot_us) != 2) return 0;
    return strcmp(boot_id, dir->boot_id) == 0 ? boot_us : 0;
}

static int write_boot_time(const struct file_directory *dir, int64_t boot_us, pawl_error *error) {
    char line[80];
    int length = snprintf(line, sizeof line, "booted %s %016" PRId64 "\n", dir->boot_id, boot_us);
    if (pwrite(dir->counter.fd, line, (size_t)length, COUNTER_SIZE) == length) return PAWL_OK;
    return directory_errno(dir, dir->counter_file, "write the token counter", error);
}

int counter_time(struct file_directory *dir, uint64_t last, bool exact, uint64_t confirmed,
                 int64_t *ret_us, pawl_error *error) {
    int64_t now_us = counter_io.wall_us();
    *ret_us = now_us;
    if (!exact && llabs(now_us - (int64_t)last) < UNCHECKED_STEP_US) return PAWL_OK;

    /* The uptime of a process with a shifted clock may be shifted too, so it is not recorded. */
    int64_t system_us = counter_io.corrected_us();
    if (system_us != 0) {
        *ret_us = system_us;
        if (token_clocks_agree(now_us, system_us)) return PAWL_OK;
        if (!exact && token_choose_time(last, system_us, now_us, ret_us)) return PAWL_OK;
        return error_set(error, PAWL_EUNSAFE, dir->counter_file,
                         "cannot update the token counter %s/%s: the clocks of this process and "
                         "of the system are more than 12 hours apart; correct the wrong clock",
                         dir->path, dir->counter_file);
    }
    if (now_us < COUNTER_EARLIEST_US) return PAWL_OK; /* too low to raise any counter */

    int64_t uptime_us = counter_io.uptime_ns() / 1000;
    int64_t boot_us = read_boot_time(dir);
    if (boot_us == 0 || (int64_t)confirmed >= now_us - TOKEN_SKEW_US)
        return write_boot_time(dir, max_i64(now_us, (int64_t)last) - uptime_us, error);

    *ret_us = token_limit_time(now_us, boot_us + uptime_us);
    if (*ret_us == now_us || !exact) return PAWL_OK;

    return error_set(
        error, PAWL_EUNSAFE, dir->counter_file,
        "cannot update the token counter %s/%s: the clock has jumped %" PRId64
        " hours ahead; correct it, or confirm it with: pawl token advance --to %" PRId64,
        dir->path, dir->counter_file, (now_us - *ret_us) / TOKEN_HOUR_US, now_us);
}
