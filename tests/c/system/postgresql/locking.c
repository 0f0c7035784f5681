#include "tests/c/system/postgresql/locking.h"
#include "tests/c/lib/timing.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

pawl_error last_error = PAWL_ERROR_INIT;

const char *url_with(const char *url, const char *format, ...) {
    static char texts[8][512];
    static int next;
    char *text = texts[next++ % 8];
    va_list arguments;
    int n = snprintf(text, sizeof texts[0], "%s?", url);
    va_start(arguments, format);
    vsnprintf(text + n, sizeof texts[0] - (size_t)n, format, arguments);
    va_end(arguments);
    return text;
}

pawl_client *open_client(const char *url, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client;
    if (ttl_ms) options.ttl_ms = ttl_ms;
    assert_ok(pawl_open(url, &options, &client, &last_error));
    return client;
}

int acquire(pawl_client *client, const char *name, int64_t wait_ms, pawl_lock **ret) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    last_error = (pawl_error)PAWL_ERROR_INIT;
    return pawl_acquire(client, name, &options, ret, &last_error);
}

pawl_lock *acquire_within(pawl_client *client, const char *name, int64_t wait_ms) {
    pawl_lock *lock;
    assert_ok(acquire(client, name, wait_ms, &lock));
    return lock;
}

pawl_lock *acquire_now(pawl_client *client, const char *name) {
    return acquire_within(client, name, 0);
}

pawl_lock *acquire_async(pawl_client *client, const char *name) {
    pawl_lock *lock;
    assert_ok(pawl_acquire_async(client, name, NULL, NULL, &lock, &last_error));
    return lock;
}

void wait_for_grant(pawl_client *client) {
    assert_int_equal(wait_for_event(client).type, PAWL_EVENT_GRANTED);
}

void release(pawl_lock *lock) {
    assert_ok(pawl_release(lock, 10000, &last_error));
}

int64_t next_token(const char *url) {
    pawl_client *client = open_client(url, 0);
    pawl_lock *lock = acquire_within(client, "n", 10000);
    int64_t token = pawl_token(lock);
    release(lock);
    pawl_close(client);
    return token;
}

void assert_connect_fails(const char *url, int code, const char *fragment) {
    pawl_client *client = open_client(url, 0);
    int actual = pawl_connect(client, 5000, &last_error);
    pawl_close(client);
    if (actual != code || !strstr(last_error.message, fragment))
        fail_msg("%s: got code %d, expected %d with '%s': %s", url, actual, code, fragment,
                 last_error.message);
}

void assert_busy(pawl_client *client, const char *name) {
    pawl_lock *lock;
    assert_int_equal(acquire(client, name, 0, &lock), PAWL_EBUSY);
}

void assert_times_out_with(pawl_client *client, const char *name, pawl_acquire_options options) {
    pawl_lock *lock;
    int code = pawl_acquire(client, name, &options, &lock, &last_error);

    /* On a stalled machine, a short wait can end before the server has replied. */
    if (code == PAWL_EUNREACHABLE && strstr(last_error.message, "timed out")) {
        options.wait_ms += TIMING_SLACK_MS;
        code = pawl_acquire(client, name, &options, &lock, &last_error);
    }
    assert_int_equal(code, PAWL_ETIMEOUT);
}

void assert_times_out(pawl_client *client, const char *name, int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    assert_times_out_with(client, name, options);
}

bool lost_within(pawl_lock *lock, int64_t ms) {
    struct pollfd pollfd = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    return poll(&pollfd, 1, (int)ms) == 1 && pawl_check(lock) == PAWL_ELOST;
}

int64_t ms_since(int64_t start_ns) {
    return (clock_now_ns() - start_ns) / NS_PER_MS;
}

pawl_event wait_for_event(pawl_client *client) {
    struct pollfd pollfd = {.fd = pawl_event_fd(client), .events = POLLIN};
    pawl_event event = PAWL_EVENT_INIT;
    assert_int_equal(poll(&pollfd, 1, 20000), 1);
    assert_int_equal(pawl_next_event(client, &event), 1);
    return event;
}

int64_t count_holders(void) {
    return sql_server_int(&primary, COUNT_ADVISORY_SQL " AND granted");
}

void wait_for_holders(int count) {
    sql_wait_until(&primary, "SELECT (" COUNT_ADVISORY_SQL " AND granted) = %d", count);
}

void wait_for_waiters(int count) {
    sql_wait_until(&primary, "SELECT (" COUNT_ADVISORY_SQL " AND NOT granted) = %d", count);
}

int count_log_lines(const struct server *server, const char *fragment) {
    char path[128];
    char line[1024];
    int count = 0;
    snprintf(path, sizeof path, "%s/log", server->dir);
    FILE *file = fopen(path, "r");
    assert_non_null(file);
    while (fgets(line, sizeof line, file))
        count += strstr(line, fragment) != NULL;
    fclose(file);
    return count;
}

int count_logged_errors(const struct server *server) {
    return count_log_lines(server, "ERROR:");
}
