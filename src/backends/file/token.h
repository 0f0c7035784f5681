/* token.h: the fencing tokens of a directory: a file beside the locks (no lock's file name begins
 * with a dot).
 *
 * The state is since, last, bound, synced; the boot id, inode and birth time of the file itself. To
 * draw is GRANT of token.h. A token is given out only if it is not above `synced`; else bound =
 * token + 2^22 is written, brought to disk, and noted as synced. Under another boot id, last =
 * bound: the power may have gone with `last` in the page cache. With another inode or birth time
 * (copied back from a backup), or new, it is ADMIT: at the clock.
 *
 * `bound` may be in the page cache only (its writer was killed before the disk had it), so nobody
 * believes it: `synced` says what is on the disk. A damaged file is refused, never written. A file
 * that is restored in place cannot be detected. Tokens still rise then, because they follow the
 * clock. */
#ifndef PAWL_BACKENDS_FILE_TOKEN_H
#define PAWL_BACKENDS_FILE_TOKEN_H
#include "backend.h"
#include "backends/file/directory.h"

/* where anybody makes files, each user has one of his own, .UID behind it */
#define COUNTER_FILE ".pawl.tokens"
#define COUNTER_AHEAD (UINT64_C(1) << 22)
#define COUNTER_EARLIEST_US INT64_C(1577836800000000) /* 2020-01-01: an earlier clock is unset */
/* Opens it, made if need be: where strangers make files, before a lock file is made, or who gets no
 * token here would leave one behind that nobody else may use. */
int counter_ready(struct file_directory *place, pawl_error *error);
/* The next token, on disk as far as it must be. FAULT: none was given out. */
enum op_result counter_draw(struct file_directory *place, struct deadline deadline, uint64_t *ret,
                            pawl_error *error);
/* Where the numbers stand; with advance, after ADVANCE to at least `to`. */
enum op_result counter_stand(struct file_directory *place, bool advance, uint64_t to,
                             struct deadline deadline, struct token_info *ret, pawl_error *error);

/* Returns the time that the locked counter may follow. If the wall clock is implausible, a second
 * clock replaces it; with `exact`, the call fails with PAWL_EUNSAFE instead. An operator confirms
 * the wall clock by advancing to a number near it: `confirmed`, otherwise 0. */
int counter_time(struct file_directory *place, uint64_t last, bool exact, uint64_t confirmed,
                 int64_t *ret_us, pawl_error *error);
/* Returns the system time if this process's clock is over a second off, otherwise 0. A preloaded
 * library such as libfaketime shifts the clocks of one process, but not the kernel's timestamps. */
int64_t counter_corrected_us(void);

/* How it meets the world: replaced in tests that cut the power and turn clocks. */
struct counter_io {
    ssize_t (*write)(int fd, const void *data, size_t size, off_t at);
    int (*sync)(int fd);
    int64_t (*wall_us)(void);
    int64_t (*uptime_ns)(void);
    int64_t (*corrected_us)(void);
};
extern struct counter_io counter_io;
#endif
