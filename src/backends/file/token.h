/* The token counter of a lock directory. It follows the rules in base/token.h.
 *
 * To avoid a disk flush for every token, the counter reserves ranges. A token is issued only if
 * it is at most `synced`. Otherwise the counter first writes bound = token + 2^22, flushes the
 * file, and sets synced = bound. Both fields are needed because a process can die between the
 * write and the flush.
 *
 * Tokens are microseconds, so a range lasts about four seconds. For example, token 1000 reserves
 * and flushes the range up to 4195304. Token 2000 changes only the page cache. After a power
 * failure, the file may still say that the last token was 1000, but no token was above 4195304.
 *
 * The file also records the boot ID and its own inode and creation time:
 *
 *   - After a reboot, the counter continues from `bound`, because `last` may have been lost.
 *   - A new file, or a copy from a backup, is reseeded from the clock.
 *   - A restore in place cannot be detected. Tokens still rise, because they follow the clock.
 *
 * A damaged file is refused and never overwritten. */
#ifndef PAWL_BACKENDS_FILE_TOKEN_H
#define PAWL_BACKENDS_FILE_TOKEN_H
#include "backend.h"
#include "backends/file/directory.h"

/* In a world-writable directory, each user has a separate counter with the suffix ".UID". */
#define COUNTER_FILE ".pawl.tokens"
#define COUNTER_RESERVATION (UINT64_C(1) << 22)
#define COUNTER_EARLIEST_US INT64_C(1577836800000000) /* 2020-01-01: an earlier clock is unset */
/* Opens or creates the counter. In a world-writable directory, call this before creating a lock
 * file. Otherwise a user who cannot get a token would leave a file that blocks all other users. */
int counter_ensure_open(struct file_directory *dir, pawl_error *error);

/* Issues the next token. Later tokens are higher, even after a power failure. */
enum op_result counter_next_token(struct file_directory *dir, struct deadline deadline,
                                  uint64_t *ret, pawl_error *error);

/* Reports the state of the counter. With `advance`, first raises it to at least `to`. */
enum op_result counter_get_or_advance(struct file_directory *dir, bool advance, uint64_t to,
                                      struct deadline deadline, struct token_info *ret,
                                      pawl_error *error);

/* Gets the time that the counter may follow. The counter must be locked. If the wall clock is
 * implausible, a second clock replaces it, or with `exact` the call fails with PAWL_EUNSAFE.
 * `confirmed` is the target of `pawl token advance`, or 0. A target near the wall clock confirms
 * that clock. */
int counter_time(struct file_directory *dir, uint64_t last, bool exact, uint64_t confirmed,
                 int64_t *ret_us, pawl_error *error);

/* Returns the system time if this process's clock is over a second off, otherwise 0. A preloaded
 * library such as libfaketime shifts the clocks of one process, but not the kernel's timestamps. */
int64_t counter_corrected_us(void);

/* Tests replace these functions to simulate power failures and clock changes. */
struct counter_io {
    ssize_t (*write)(int fd, const void *data, size_t size, off_t offset);
    int (*sync)(int fd);
    int64_t (*wall_us)(void);
    int64_t (*uptime_ns)(void);
    int64_t (*corrected_us)(void);
};

extern struct counter_io counter_io;
#endif
