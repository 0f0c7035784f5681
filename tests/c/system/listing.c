/* Tests that every backend lists 10,000 held locks. */
#include "lab/harness/measure.h"
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/lib/timing.h"
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include <cmocka.h>

enum { LOCKS = 10000, LIMIT_MS = 2000, MAX_PENDING = 200 };

static pawl_client *open_client(const char *url) {
    pawl_client *client;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    options.ttl_ms = 120000; /* Avoid renewals during the test. */
    options.label = "one of many";
    if (pawl_open(url, &options, &client, &error)) fail_msg("%s: %s", url, error.message);
    return client;
}

static void acquire_all(pawl_client *client) {
    int fd = pawl_event_fd(client);
    int started = 0;
    int granted = 0;
    int retries = 0;

    while (granted < LOCKS) {
        pawl_event event = PAWL_EVENT_INIT;
        pawl_lock *lock;
        char name[32];
        for (; started < LOCKS && started - granted < MAX_PENDING; started++) {
            snprintf(name, sizeof name, "listing:%d", started);
            assert_int_equal(pawl_acquire_async(client, name, NULL, NULL, &lock, NULL), PAWL_OK);
        }
        struct pollfd pollfd = {.fd = fd, .events = POLLIN};
        if (poll(&pollfd, 1, 60000) != 1)
            fail_msg("only %d of %d locks were granted", granted, LOCKS);
        while (pawl_next_event(client, &event)) {
            if (event.type == PAWL_EVENT_FAILED && event.code == PAWL_EUNREACHABLE &&
                ++retries < 100) { /* The service is overloaded. */
                snprintf(name, sizeof name, "%s", pawl_name(event.lock));
                pawl_release(event.lock, 10000, NULL);
                assert_int_equal(pawl_acquire_async(client, name, NULL, NULL, &lock, NULL),
                                 PAWL_OK);
                continue;
            }
            if (event.type != PAWL_EVENT_GRANTED)
                fail_msg("event %d: %s", event.type, event.message);
            granted++;
        }
    }
}

struct counts {
    int holders;
    int with_holder_info;
};

static int count_entry(const pawl_entry *entry, void *data) {
    struct counts *counts = data;
    counts->holders += entry->held && strncmp(entry->name, "listing:", 8) == 0;
    counts->with_holder_info +=
        entry->pid == getpid() && entry->label && strcmp(entry->label, "one of many") == 0;
    return 0;
}

/* Checks the pid and label of every entry, and optionally its name. */
static void check_listing(const char *url, bool check_names) {
    pawl_client *client = open_client(url);
    pawl_error error = PAWL_ERROR_INIT;
    struct counts counts = {0};
    int64_t cpu = cpu_ns();

    if (pawl_inspect(client, NULL, 120000, count_entry, &counts, &error))
        fail_msg("%s: %s", url, error.message);
    if (check_names) assert_int_equal(counts.holders, LOCKS);
    assert_int_equal(counts.with_holder_info, LOCKS);

    cpu = cpu_ns() - cpu;
    pawl_close(client);
    print_message("# %s: %d locks listed with %.0f ms of processor time\n", url, LOCKS,
                  (double)cpu / 1e6);
    assert_elapsed_ms(cpu / NS_PER_MS, 0, LIMIT_MS);
}

static void acquire_and_list(const char *url, bool check_names) {
    pawl_client *client = open_client(url);
    acquire_all(client);
    check_listing(url, check_names);
    pawl_close(client);
}

static void skip_without_module(const char *url) {
    pawl_client *client = NULL;
    if (pawl_open(url, NULL, &client, NULL) == PAWL_EUNSUPPORTED) skip();
    pawl_close(client);
}

static void test_file_lists_10000_locks(void **state) {
    (void)state;
    struct rlimit limit;
    char dir[] = "/tmp/pawl-listing-XXXXXX";
    char url[64];
    char command[128];

    if (getrlimit(RLIMIT_NOFILE, &limit) || limit.rlim_max < LOCKS + 100) skip();
    limit.rlim_cur = limit.rlim_max;
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
    assert_non_null(mkdtemp(dir));
    snprintf(url, sizeof url, "file:%s", dir);
    acquire_and_list(url, true);
    snprintf(command, sizeof command, "rm -rf %s", dir);
    assert_int_equal(system(command), 0);
}

static void test_redis_lists_10000_locks(void **state) {
    (void)state;
    struct server server = {0};
    server_start_redis(&server, NULL);
    acquire_and_list(server.url, true);
    server_stop(&server);
}

static void test_redlock_lists_10000_locks(void **state) {
    (void)state;
    struct server servers[3] = {0};
    char url[128];

    skip_without_module("redlock://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3");
    for (int i = 0; i < 3; i++)
        server_start_redis(&servers[i], NULL);
    snprintf(url, sizeof url, "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d", servers[0].port,
             servers[1].port, servers[2].port);
    acquire_and_list(url, true);
    for (int i = 0; i < 3; i++)
        server_stop(&servers[i]);
}

/* PostgreSQL identifies advisory locks by numeric keys, so the names are not checked. */
static void test_postgresql_lists_10000_locks(void **state) {
    (void)state;
    struct server server = {0};

    skip_without_module("postgresql://127.0.0.1:1/none");
    server_start_postgres(&server, "max_locks_per_transaction = 256\n");
    pawl_client *client = open_client(server.url);
    pawl_error error = PAWL_ERROR_INIT;
    if (pawl_init(client, 20000, &error)) fail_msg("%s", error.message);
    acquire_all(client);
    check_listing(server.url, false);
    pawl_close(client);
    server_stop(&server);
}

static void test_etcd_lists_10000_locks(void **state) {
    (void)state;
    struct server server = {0};
    skip_without_module("etcd://127.0.0.1:1");
    server_start_etcd(&server, NULL);
    acquire_and_list(server.url, true);
    server_stop(&server);
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_file_lists_10000_locks),
                                       cmocka_unit_test(test_redis_lists_10000_locks),
                                       cmocka_unit_test(test_redlock_lists_10000_locks),
                                       cmocka_unit_test(test_postgresql_lists_10000_locks),
                                       cmocka_unit_test(test_etcd_lists_10000_locks)};
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
