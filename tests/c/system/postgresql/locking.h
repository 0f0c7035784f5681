/* Helpers for the tests of session locks. */
#ifndef PAWL_TESTS_SYSTEM_POSTGRESQL_LOCKING_H
#define PAWL_TESTS_SYSTEM_POSTGRESQL_LOCKING_H
#include "os/clock.h"
#include "pawl.h"
#include "tests/c/system/postgresql/sql.h"
#include <stdbool.h>
#include <stdint.h>

/* assert_ok prints last_error if the call fails. */
extern pawl_error last_error;
#define assert_ok(call)                                                                            \
    do {                                                                                           \
        int code_ = (call);                                                                        \
        if (code_) fail_msg("%s: %d %s", #call, code_, last_error.message);                        \
    } while (0)

/* Appends a query string to a URL. The result is in one of eight rotating buffers. */
const char *url_with(const char *url, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* A TTL of 0 selects the default. */
pawl_client *open_client(const char *url, int64_t ttl_ms);

/* Returns the result of pawl_acquire and sets last_error. */
int acquire(pawl_client *client, const char *name, int64_t wait_ms, pawl_lock **ret);

/* These assert success. */
pawl_lock *acquire_within(pawl_client *client, const char *name, int64_t wait_ms);
pawl_lock *acquire_now(pawl_client *client, const char *name);
pawl_lock *acquire_async(pawl_client *client, const char *name);
void wait_for_grant(pawl_client *client);
void release(pawl_lock *lock);

/* Acquires and releases a lock with a new client, and returns its token. */
int64_t next_token(const char *url);

void assert_connect_fails(const char *url, int code, const char *fragment);
void assert_busy(pawl_client *client, const char *name);
void assert_times_out(pawl_client *client, const char *name, int64_t wait_ms);
void assert_times_out_with(pawl_client *client, const char *name, pawl_acquire_options options);
bool lost_within(pawl_lock *lock, int64_t ms);
pawl_event wait_for_event(pawl_client *client);
int64_t ms_since(int64_t start_ns);

/* These count the advisory locks on `primary`. */
int64_t count_holders(void);
void wait_for_holders(int count);
void wait_for_waiters(int count);

int count_log_lines(const struct server *server, const char *fragment);
int count_logged_errors(const struct server *server);
#endif
