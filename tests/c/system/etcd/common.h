/* Fixtures and helpers for the etcd system tests. */
#ifndef PAWL_TESTS_SYSTEM_ETCD_COMMON_H
#define PAWL_TESTS_SYSTEM_ETCD_COMMON_H
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/c/lib/timing.h"
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#define TTL_MS 9000        /* tolerates a renewal that is six seconds late */
#define LONG_TTL_MS 120000 /* longer than any wait of a test */
extern struct server members[3];
extern char url[512]; /* lists all started members and has the prefix /locks/ */
/* etcd options for an election timeout of 500 ms */
extern const char *const fast_election_options[];

int start_one_member(void **state);
int start_three_members(void **state);
int stop_members(void **state);
#define WITH_ONE_MEMBER(test) cmocka_unit_test_setup_teardown(test, start_one_member, stop_members)
#define WITH_THREE_MEMBERS(test)                                                                   \
    cmocka_unit_test_setup_teardown(test, start_three_members, stop_members)

pawl_client *open_client(const char *url, int64_t ttl_ms);
pawl_client *open_client_via(struct proxy *proxy, int64_t ttl_ms);
pawl_lock *must_acquire(pawl_client *client, const char *name, int64_t wait_ms);

/* Calls pawl_close while the clock of this process runs ten times slower. Use it if the test then
 * asserts that keys or leases are gone. */
void close_with_long_timeouts(pawl_client *client);

/* Tries to acquire the lock without waiting, releases it, and returns the acquire's code. */
int try_and_release(pawl_client *client, const char *name, pawl_error *error);
/* Asserts that the client's next event is a grant, and returns its token. */
int64_t wait_for_grant(pawl_client *client, int timeout_ms);
void assert_no_event(pawl_client *client);
int ignore_entry(const pawl_entry *entry, void *data);

/* Conditions for poll_until. */
bool has_no_lock_keys(void *data);
bool has_one_waiter(void *client); /* for the lock "n" */
bool file_exists(void *path);

/* Waits until the lock "n" has `count` keys, including the holder's. */
void wait_for_keys(int count);

/* Both functions wait for `ms` milliseconds, or until the lock is lost. */
bool stays_held(pawl_lock *lock, int ms);
bool lost_within(pawl_lock *lock, int ms);

/* Runs a shell command and asserts that it succeeds. */
void shell(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Runs etcdctl against the first member and returns its output in a static buffer. */
const char *etcdctl(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Counts the keys under `prefix`, except for %token. */
int count_lock_keys(const char *prefix);

/* Counts the leases for locks, once the first member has applied its pending writes. */
int count_leases(void);

/* Asserts that there is one such lease, and stores its ID in hexadecimal. */
#define LEASE_ID_SIZE 32
void get_only_lease(char ret_id[LEASE_ID_SIZE]);

/* Sums the samples of a Prometheus metric that contain `label`. metric() uses the first member. */
double metric(const char *name, const char *label);
double metric_at(const struct server *server, const char *name, const char *label);

/* Counts the first member's calls of a gRPC method, such as "Txn". */
int count_requests(const char *method);
int64_t store_revision(void);

/* Returns the version of the first member, such as 30423 for 3.4.23. */
int etcd_version(void);
#define FULL_ONLY() skip_unless(getenv("PAWL_TEST_FULL"), "runs only with PAWL_TEST_FULL=1")
int run_group(const char *name, const struct CMUnitTest tests[], size_t n);
#define RUN(name, tests) run_group(name, tests, sizeof(tests) / sizeof *(tests))
#endif
