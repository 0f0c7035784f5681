/* Gives each guard test an empty store: a temporary directory, a key prefix or a database. */
#ifndef PAWL_TESTS_CONTRACT_GUARD_FIXTURE_H
#define PAWL_TESTS_CONTRACT_GUARD_FIXTURE_H
#include "guard/store.h"
#include <stdbool.h>
#include <sys/types.h>

extern const char *store; /* "dir", "mem", "redis", "etcd", "postgresql" or "mysql" */
extern char temp_dir[64];
extern char url[224];
extern pawl_guard *guard;
extern pawl_error error;

void start_store(const char *name);
void stop_store(void);
int set_up(void **data);
int tear_down(void **data);

bool is_service(void);
bool is_memory(void); /* Other processes cannot see the store. */
int service_port(void);
void service_signal(int signal);
void service_restart(void); /* The service keeps its data. */
int count_dir_entries(const char *path);

/* These functions use `guard` and `error`, with the lock "acct" and the writer "worker 1". */
pawl_guard_write make_write(const char *resource, int64_t token);
int put(const char *resource, int64_t token, const char *data);
int seal(const char *resource, int64_t token);
void assert_record(const char *resource, int64_t token, const char *data); /* NULL: only sealed */

/* Waits for a child process, which must not die from a signal. */
int exit_status(pid_t pid);

/* Writes another program's data to the location of the record of resource "r". */
void foreign_write(const char *text);
const char *foreign_location(void);
char *foreign_read(void); /* The caller frees the result. */

/* The expected state of one resource. See mirror.c. */
struct mirror {
    char resource[24];
    struct guard_mark mark; /* The rule is 0 until the resource has a record. */
    char data[24];
};

/* Applies one random operation to the guard and the mirror. Returns NULL if they agree, and a
 * description of the difference otherwise. */
const char *mirror_step(struct mirror *mirror, unsigned *seed);

/* race.c */
void test_highest_token_wins_among_concurrent_writers(void **state);
void test_concurrent_put_cannot_undo_a_seal(void **state);

/* starvation.c */
void test_threads_enter_one_at_a_time_until_a_seal(void **state);
void test_busy_old_holder_cannot_starve_a_seal(void **state);
#endif
