/* A test fixture with three Redis instances. Clients reach each one through a proxy. */
#ifndef PAWL_TESTS_SYSTEM_REDLOCK_CLUSTER_H
#define PAWL_TESTS_SYSTEM_REDLOCK_CLUSTER_H
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "pawl.h"
#include <stdbool.h>
#include <stdint.h>

#define INSTANCE_COUNT 3
#define FIRST_START_WARNING "tokens start from the current time"
#define CLUSTER_TEST(name) cmocka_unit_test_setup_teardown(name, cluster_start, cluster_stop)

/* Fails the test with the message in the global `error` unless the call returns PAWL_OK. */
#define assert_ok(call)                                                                            \
    do {                                                                                           \
        if ((call) != PAWL_OK) fail_msg("%s", error.message);                                      \
    } while (0)

extern struct server servers[INSTANCE_COUNT];
extern struct server extra_servers[2];
extern struct proxy *proxies[INSTANCE_COUNT];
extern char cluster_url[256];
extern pawl_error error;

int cluster_start(void **state);
int cluster_stop(void **state);

pawl_client *open_client(const char *url, int64_t ttl_ms);
pawl_client *open_observed_client(const char *url, int64_t ttl_ms, pawl_observer *observer,
                                  void *data);

/* Appends `query` to cluster_url. */
pawl_client *open_client_with(const char *query, int64_t ttl_ms);

/* The client waits 2 s for a slow instance, so its locks reach all instances on a busy machine. */
pawl_client *open_long_timeout_client(int64_t ttl_ms, pawl_observer *observer, void *data);

int try_acquire(pawl_client *client, const char *name, int64_t wait_ms, pawl_lock **ret);
pawl_lock *must_acquire(pawl_client *client, const char *name);
void must_release(pawl_lock *lock);
void acquire_and_release(pawl_client *client, const char *name);
void assert_error_contains(const char *expected);
int64_t ms_since(int64_t start_ns);

/* Acquires and releases a lock, and waits until no instance lags behind. A late request could
 * otherwise meet the fault that the test injects next. */
void warm_up(pawl_client *client);

/* Does the same with a temporary client. */
void initialize_cluster(int64_t ttl_ms);

/* Starts two more instances without proxies, and appends them to cluster_url. */
void add_extra_instances(void);

void flush_instance(int i);
void flush_all_instances(void);
void delay_all_replies(int delay_ms);

void await_key(int i, const char *key, bool exists);
void await_key_everywhere(const char *key);
void await_info(int port, const char *expected);

/* Reads the number after `field` in a section of INFO. */
int64_t read_statistic(int i, const char *section, const char *field);
int64_t count_script_calls(void);

/* Returns true if instance i is initialized, even if it does not vote yet. */
bool has_metadata(int i);

/* Acquires and releases a lock until the client has restored the metadata of instance i. */
void recover_instance(int i, pawl_client *client, const char *name);

/* A callback for pawl_inspect that increments the int at `data`. */
int count_entry(const pawl_entry *entry, void *data);

/* Filled by the observer record_event. */
struct events {
    int lost;
    char warning[512];
};
pawl_observer record_event;
#endif
