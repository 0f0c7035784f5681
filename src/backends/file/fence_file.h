/* A file that stores one fence, and whose locks order that fence's writers.
 *
 *     pawl fence 1
 *     token 1796043852633178
 *     written 1                      0 if this token has only sealed
 *     at 1796043852640               milliseconds since 1970
 *     backend redis                  the lock's URL scheme; may be empty
 *     writer sh (pid 4790, ana@web1)
 *     seal 4417029563018842          pawl_fence_options.seal_id; omitted if that is 0
 *     ...                            spaces, up to byte 495
 *     6f1ed002ab559585               a checksum of everything else, which ends the first sector
 *     NAME                           the lock's name
 *
 * The file is changed in place, so its locks, its owner and its mode persist. Only its first 512
 * bytes ever change. Like PostgreSQL's pg_control, it relies on disks writing a sector atomically,
 * and the checksum turns any other damage into an error. A new file has the token 0, which means no
 * fence.
 *
 * Three bytes are locked:
 *
 *     TURN     by one writer at a time, in the order of wait_queue.h
 *     CHANGE   from reading the fence until the data has been changed
 *     COMMAND  by `pawl fence exec` while its command runs. It then keeps TURN, but not CHANGE.
 *
 * While a command runs, a writer with its token needs only CHANGE. Otherwise the command's own
 * writes would wait for the command. */
#ifndef PAWL_BACKENDS_FILE_FENCE_FILE_H
#define PAWL_BACKENDS_FILE_FENCE_FILE_H
#include "fence/fence.h"
#include "os/posix/fs.h"

enum { FENCE_FILE_SECTOR = 512, FENCE_FILE_SIZE = FENCE_FILE_SECTOR + FENCE_NAME_MAX + 2 };

/* Returns the length of the file's content. */
size_t fence_format(const struct fence *fence, char ret[FENCE_FILE_SIZE]);

/* Returns false if the content is damaged. */
bool fence_parse(const char *text, size_t length, struct fence *ret);

/* An open directory that contains such files. */
struct fence_directory {
    int fd;
    struct stat status;
    char path[PATH_MAX]; /* absolute */
};

struct fence_file {
    const struct fence_directory *directory;
    char name[NAME_MAX + 1];
    int fd; /* -1 if the file is closed or does not exist */
    struct fence fence;
    bool is_damaged; /* `fence` is then zeroed */
    bool is_locked;
};

enum fence_intent {
    FENCE_SEAL, /* overtakes the other two in the queue */
    FENCE_WRITE,
    FENCE_EXEC
};

struct fence_lock_request {
    enum fence_intent intent;
    int64_t token; /* 0 always waits for a command to end */
    int64_t deadline_ns;
    const char *create; /* the lock's name for a missing file, or NULL to leave it missing */
};

/* The functions below return a PAWL_* code. Call fence_file_close after any result. */

/* Opens and reads the file without locking it. */
int fence_file_read(struct fence_file *file, pawl_error *error);

/* Opens, locks and reads the file. Returns PAWL_ETIMEOUT if other writers keep it too long. */
int fence_file_lock(struct fence_file *file, const struct fence_lock_request *request,
                    pawl_error *error);

/* Fails if the open file has been removed or renamed, because its locks then exclude nobody. */
int fence_file_verify(const struct fence_file *file, pawl_error *error);

/* Fails if another program has put an older fence into the locked file, as cp does from a backup.
 */
int fence_file_verify_token(const struct fence_file *file, pawl_error *error);

/* Stores a fence durably in the locked file. */
int fence_file_write(struct fence_file *file, const struct fence *fence, pawl_error *error);

/* Exchanges CHANGE for COMMAND, and makes the descriptor inheritable. The locks then outlast this
 * process for as long as one of its descendants runs. */
int fence_file_begin_command(struct fence_file *file, pawl_error *error);

/* Removes the file if it is not in use and its fence is older than `before_ms`. Sets *ret_removed
 * if it did. Closes the file. */
int fence_file_remove(struct fence_file *file, int64_t before_ms, bool *ret_removed,
                      pawl_error *error);

void fence_file_close(struct fence_file *file);
#endif
