#include "tests/c/system/redlock/cluster.h"
#include "backends/redlock/layout.h"
#include "os/clock.h"
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

struct server servers[INSTANCE_COUNT];
struct server extra_servers[2];
struct proxy *proxies[INSTANCE_COUNT];
char cluster_url[256];
pawl_error error;

int cluster_start(void **state) {
    (void)state;
    memset(servers, 0, sizeof servers);
    memset(extra_servers, 0, sizeof extra_servers);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_start_redis(&servers[i], NULL);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxies[i] = proxy_start(servers[i].port);
    snprintf(cluster_url, sizeof cluster_url, "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d",
             proxy_port(proxies[0]), proxy_port(proxies[1]), proxy_port(proxies[2]));
    error = (pawl_error)PAWL_ERROR_INIT;
    return 0;
}

int cluster_stop(void **state) {
    (void)state;
    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_stop(proxies[i]);

    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_stop(&servers[i]);
    for (int i = 0; i < 2; i++)
        if (extra_servers[i].port) server_stop(&extra_servers[i]);
    return 0;
}

void add_extra_instances(void) {
    for (int i = 0; i < 2; i++) {
        server_start_redis(&extra_servers[i], NULL);
        sprintf(cluster_url + strlen(cluster_url), ",127.0.0.1:%d", extra_servers[i].port);
    }
}

pawl_client *open_observed_client(const char *url, int64_t ttl_ms, pawl_observer *observer,
                                  void *data) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client = NULL;
    options.ttl_ms = ttl_ms;
    options.observe = observer;
    options.observe_data = data;
    assert_ok(pawl_open(url, &options, &client, &error));
    return client;
}

pawl_client *open_client(const char *url, int64_t ttl_ms) {
    return open_observed_client(url, ttl_ms, NULL, NULL);
}

pawl_client *open_client_with(const char *query, int64_t ttl_ms) {
    char url[400];
    snprintf(url, sizeof url, "%s%s", cluster_url, query);
    return open_client(url, ttl_ms);
}

pawl_client *open_long_timeout_client(int64_t ttl_ms, pawl_observer *observer, void *data) {
    char url[300];
    snprintf(url, sizeof url, "%s?timeout=2000", cluster_url);
    return open_observed_client(url, ttl_ms, observer, data);
}

void await_key(int i, const char *key, bool exists) {
    int64_t start_ns = clock_now_ns();
    while (server_redis_int(servers[i].port, "EXISTS %s", key) != exists) {
        if (ms_since(start_ns) > 30000)
            fail_msg("%s is still %s on instance %d", key, exists ? "missing" : "present", i);
        poll(NULL, 0, 5);
    }
}

void await_key_everywhere(const char *key) {
    for (int i = 0; i < INSTANCE_COUNT; i++)
        await_key(i, key, true);
}

int try_acquire(pawl_client *client, const char *name, int64_t wait_ms, pawl_lock **ret) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    error = (pawl_error)PAWL_ERROR_INIT;
    return pawl_acquire(client, name, &options, ret, &error);
}

pawl_lock *must_acquire(pawl_client *client, const char *name) {
    pawl_lock *lock = NULL;
    int64_t end_ns = clock_after_ms(clock_now_ns(), 30000);
    while (try_acquire(client, name, 10000, &lock) == PAWL_EUNREACHABLE && clock_now_ns() < end_ns)
        poll(NULL, 0, 20);
    if (!lock) fail_msg("%s", error.message);
    return lock;
}

void must_release(pawl_lock *lock) {
    assert_ok(pawl_release(lock, 10000, &error));
}

int64_t ms_since(int64_t start_ns) {
    return (clock_now_ns() - start_ns) / NS_PER_MS;
}

void assert_error_contains(const char *expected) {
    if (!strstr(error.message, expected))
        fail_msg("expected '%s' in the error: %s", expected, error.message);
}

bool has_metadata(int i) {
    return server_redis_int(servers[i].port, "STRLEN pawl:%%r") == META_LEN;
}

void record_event(const pawl_event *event, const char *name, void *data) {
    struct events *events = data;
    (void)name;
    if (event->type == PAWL_EVENT_LOST) __atomic_fetch_add(&events->lost, 1, __ATOMIC_SEQ_CST);
    if (event->type == PAWL_EVENT_WARNING)
        snprintf(events->warning, sizeof events->warning, "%s", event->message);
}

int count_entry(const pawl_entry *entry, void *data) {
    (void)entry;
    ++*(int *)data;
    return 0;
}

void acquire_and_release(pawl_client *client, const char *name) {
    must_release(must_acquire(client, name));
}

void warm_up(pawl_client *client) {
    pawl_lock *lock = must_acquire(client, "warm-up");
    await_key_everywhere("pawl:warm-up");

    must_release(lock);
    for (int i = 0; i < INSTANCE_COUNT; i++)
        await_key(i, "pawl:warm-up", false);
}

void initialize_cluster(int64_t ttl_ms) {
    pawl_client *client = open_client(cluster_url, ttl_ms);
    warm_up(client);
    pawl_close(client);
}

void recover_instance(int i, pawl_client *client, const char *name) {
    int64_t start_ns = clock_now_ns();
    while (!has_metadata(i) && ms_since(start_ns) < 30000)
        acquire_and_release(client, name);
    assert_true(has_metadata(i));
}

void await_info(int port, const char *expected) {
    for (int64_t start_ns = clock_now_ns(); ms_since(start_ns) < 30000; poll(NULL, 0, 10)) {
        char *info = server_redis(port, "INFO");
        bool found = info && strstr(info, expected);
        free(info);
        if (found) return;
    }

    fail_msg("INFO on port %d did not report %s", port, expected);
}

void flush_instance(int i) {
    free(server_redis(servers[i].port, "FLUSHALL"));
}

void flush_all_instances(void) {
    for (int i = 0; i < INSTANCE_COUNT; i++)
        flush_instance(i);
}

void delay_all_replies(int delay_ms) {
    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxy_delay(proxies[i], PROXY_TO_CLIENT, delay_ms);
}

int64_t read_statistic(int i, const char *section, const char *field) {
    char *stats = server_redis(servers[i].port, "INFO %s", section);
    char *match = stats ? strstr(stats, field) : NULL;
    int64_t n = match ? atoll(match + strlen(field)) : 0;
    free(stats);
    return n;
}

int64_t count_script_calls(void) {
    int64_t calls = 0;
    for (int i = 0; i < INSTANCE_COUNT; i++) {
        calls += read_statistic(i, "commandstats", "cmdstat_eval:calls=");
        calls += read_statistic(i, "commandstats", "cmdstat_evalsha:calls=");
    }

    return calls;
}
