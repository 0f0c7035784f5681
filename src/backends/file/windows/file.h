/* The file: backend of Windows. It has named locks on a local disk.
 *
 * A directory has one lock file. A lock is one byte of it, far past its end, at an offset that the
 * hash of the name gives. Names therefore need no encoding, and no file needs to be removed. Each
 * attempt has a handle of its own, so Windows frees its bytes when the process ends. No handle
 * shares deletion, so nobody can replace the file while it is in use. Locks on Windows are
 * mandatory, which is why none of them covers data.
 *
 * Waiters poll. One that has waited for STARVING_MS locks the next byte, which is the turn. All
 * other attempts fail while the turn is taken.
 *
 * The lock file also contains the token counter (token.c). It has the name of the counter on POSIX,
 * in another format. The two kinds of lock do not exclude each other, and so each system refuses a
 * directory that the other has used.
 *
 * Holders and waiters describe themselves in separate files (records.c). Those only serve listings,
 * and never decide who gets a lock. */
#ifndef PAWL_BACKENDS_FILE_WINDOWS_FILE_H
#define PAWL_BACKENDS_FILE_WINDOWS_FILE_H
#include "backend.h"
#include "os/windows/win32.h"
#include <stdatomic.h>

#define LOCK_FILE ".pawl.tokens"
#define GUARD_BYTE (UINT64_C(1) << 40) /* is locked during an update of the file's data */
#define FILE_NAME_SIZE 128

/* An open lock directory. Its grants keep it open after the core has disconnected. */
struct backend_conn {
    atomic_int references;
    HANDLE pin;  /* of the directory, so that it cannot be renamed */
    HANDLE file; /* for the counter, and to identify the lock file */
    bool has_issued;
    _Atomic int64_t intact_until_ns; /* see is_intact */
    char path[PATH_MAX - FILE_NAME_SIZE];
};

/* --- directory.c; a function that returns bool or HANDLE sets errno on failure --- */

int directory_open(const char *path, bool create, struct backend_conn **ret, pawl_error *error);
void directory_unref(struct backend_conn *conn);

/* Opens or creates a file of the directory. Nobody can delete it while it is open. */
HANDLE directory_open_file(const struct backend_conn *conn, const char *name, DWORD flags);

/* Returns whether `file` is the lock file that `conn` has open. A changed junction can lead to
 * another. */
bool directory_is_lock_file(const struct backend_conn *conn, HANDLE file);

/* Describes errno, and returns OP_FAILED. */
enum op_result directory_fail(const struct backend_conn *conn, const char *action,
                              pawl_error *error);

/* Fails with EBUSY instead of waiting. */
bool byte_lock(HANDLE file, uint64_t byte, bool shared);
bool byte_unlock(HANDLE file, uint64_t byte);

/* Waits for GUARD_BYTE until the deadline. */
bool guard_lock(HANDLE file, struct deadline deadline);

/* These use the start of the file. What lies past its end reads as zero. */
bool data_read(HANDLE file, void *ret, DWORD size);
bool data_write(HANDLE file, const void *data, DWORD size);
bool data_flush(HANDLE file);

uint64_t name_hash(const char *name, size_t length);

/* --- token.c --- */

enum op_result counter_next(struct backend_conn *conn, struct deadline deadline, uint64_t *ret,
                            pawl_error *error);
enum op_result counter_get_or_advance(struct backend_conn *conn, bool advance, uint64_t to,
                                      struct deadline deadline, struct token_info *ret,
                                      pawl_error *error);

/* --- records.c --- */

/* Describes a holder, or a waiter if `token` is 0, until the handle is closed. Returns NULL on
 * failure. */
HANDLE record_create(const struct backend_conn *conn, const struct lock_request *request,
                     uint64_t token);

enum record_scope {
    RECORDS_ALL, /* holders and waiters */
    RECORDS_HOLDERS,
    RECORDS_SLOTS /* the holders of NAME and of each NAME#N */
};

/* Lists the records of `name`, or of all locks if it is NULL. */
bool records_list(const struct backend_conn *conn, const char *name, enum record_scope scope,
                  lock_record_fn *callback, void *data);

period_fn records_update_period;
#endif
