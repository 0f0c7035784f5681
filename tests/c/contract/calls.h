/* Helpers for the tests that run the public API against each backend, in real time. */
#ifndef PAWL_TESTS_CONTRACT_CALLS_H
#define PAWL_TESTS_CONTRACT_CALLS_H
#include "pawl_binding.h"
#include "tests/c/contract/contract.h"
#include <pthread.h>

#define AWAIT_MS 10000 /* This timeout is long enough for a heavily loaded machine. */

/* Only for tests of expiry and renewal. It tolerates a renewal that is almost four seconds late. */
#define SHORT_TTL_MS 6000

/* These functions fail the test on any error. */
pawl_client *call_open(struct suite *);
pawl_lock *call_acquire(pawl_client *, const char *name, int64_t wait_ms);
void call_release(pawl_lock *);
pawl_client *call_open_with(struct suite *, const pawl_options *);
pawl_lock *call_acquire_async(pawl_client *, const char *name, int64_t wait_ms);

/* Closes the client while its clock runs ten times slower. pawl_close gives up after a few seconds,
 * and a busy machine can need longer. Use this function before asserting that no lock remains. */
void call_close_patiently(pawl_client *);

/* Calls pawl_acquire, which must return `code`. Returns the lock or NULL. */
pawl_lock *call_expect_acquire(pawl_client *, const char *name, pawl_acquire_options, int code);

/* Removes a lock without involving its holder's client. On Redlock, removes all locks. */
void call_revoke(struct suite *, const char *name);

/* Runs `n` threads, with one client for every two. A thread returns NULL or a failure message. */
void call_run_threads(struct suite *, int n, void *(*run)(void *client));

/* Starts to acquire the locks PREFIX/0 to PREFIX/(n-1). */
void call_acquire_many(pawl_client *, const char *prefix, int64_t wait_ms, pawl_lock *ret[], int n);

/* Returns the next event, or an event of type 0 after the timeout. */
pawl_event call_next_event(pawl_client *, int64_t ms);

/* Waits for `n` events, which must have this type and code. Returns the last one. */
pawl_event call_expect_events(pawl_client *, int n, int type, int code);

/* Tries to acquire the lock without waiting, releases it, and returns the result of the attempt. */
int call_try(pawl_client *, const char *name);

/* Returns the number of holders and waiters. Some backends list only holders. */
int call_count_entries(pawl_client *, const char *name);

/* Waits until call_count_entries returns n. Fails the test after AWAIT_MS. */
void call_await_entries(pawl_client *, const char *name, int n);

/* Returns true if the descriptor becomes readable within `ms` milliseconds. */
bool call_readable(int fd, int64_t ms);

int64_t call_now_ms(void);
int64_t call_active_ms(void); /* Use this clock for upper bounds; see active_clock.h. */

/* A thread that calls pawl_acquire once. */
struct call_thread {
    pthread_t thread;
    pawl_client *client;
    const char *name;
    int64_t wait_ms;
    int cancel_fd;
    int shared;
    int code;
    int64_t token;
    int64_t elapsed_ms;
    pawl_lock *lock;
    _Atomic bool is_done;
};

void call_thread_start(struct call_thread *);
void call_thread_join(struct call_thread *);
#endif
