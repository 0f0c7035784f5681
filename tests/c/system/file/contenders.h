/* Helpers for tests of the file: backend. A contender is a client that calls the backend
 * directly, with one connection and one lock request. */
#ifndef PAWL_TESTS_SYSTEM_FILE_CONTENDERS_H
#define PAWL_TESTS_SYSTEM_FILE_CONTENDERS_H
#include "backend.h"
#include <stdint.h>

extern const struct backend_ops file_backend;

struct contender {
    struct backend *backend;
    struct backend_conn *conn;
    struct lock_request request;
    struct lock_grant grant;
    struct lock_busy_info busy;
    pawl_error error;
    bool held;
};

/* These cmocka fixtures create and remove the temporary directory `dir`. */
extern char dir[64];
int dir_setup(void **state);
int dir_teardown(void **state);

/* Returns "DIR/FILE" in a buffer that the next call overwrites. */
const char *in_dir(const char *file);

/* Returns the contents of a file, which the caller frees. `ret_size` may be NULL. */
char *read_file(const char *path, size_t *ret_size);
void write_file(const char *path, const void *data, size_t size);

/* Connects to file:PATH and prepares a request for the lock `name`. Exits on failure. */
void contender_open(struct contender *ret, const char *path, const char *name);
void contender_close(struct contender *contender);
enum op_result contender_acquire(struct contender *contender, bool queue);

/* Waits for the lock. Returns false on an error or after 20 seconds. */
bool contender_wait(struct contender *contender);
void contender_release(struct contender *contender); /* also frees the grant */
void contender_cancel(struct contender *contender);
struct deadline default_deadline(void); /* 10 seconds from now */

struct listed_record {
    struct lock_record record;
    char name[520];
    char holder_info[256];
};

/* Lists holders and waiters. Stores up to `capacity` records and returns the total number. */
int contender_list(struct contender *contender, const char *name, struct listed_record *ret,
                   int capacity);

/* Runs a command with /bin/sh and returns its exit status. */
int shell(const char *format, ...) __attribute__((format(printf, 1, 2)));
#endif
