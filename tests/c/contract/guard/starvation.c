/* Tests that a seal completes no matter how often the old holder writes. */
#include "lab/harness/proxy.h"
#include "pawl_private.h"
#include "tests/c/contract/guard/fixture.h"
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>
#include <cmocka.h>

enum { OLD_TOKEN = 7, NEW_TOKEN = 8, WRITERS = 3, WAIT_MS = 60000 };

static pawl_guard_write with_token(int64_t token) {
    pawl_guard_write request = PAWL_GUARD_WRITE_INIT;
    request.resource = "balance";
    request.lock = "acct";
    request.token = token;
    return request;
}

static pawl_guard *open_with_long_wait(const char *address) {
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    pawl_guard *opened = NULL;
    options.wait_ms = WAIT_MS;
    assert_int_equal(pawl_guard_open(address, &options, &opened, &error), PAWL_OK);
    return opened;
}

/* Writes without a break until it is refused, and exits with the result. On files, it keeps the
 * resource locked almost all the time. Closes `started` after its first write. */
static _Noreturn void write_until_refused(int started) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    pawl_guard *handle = open_with_long_wait(url);
    pawl_guard_write request = with_token(OLD_TOKEN);

    for (;; started = -1) {
        int code = is_service() ? pawl_guard_put(handle, &request, "old", 3, NULL)
                                : pawl_guard_enter(handle, &request, NULL);
        if (code) _exit(code);
        if (started >= 0) close(started);
        if (!is_service()) poll(NULL, 0, 200);
        pawl_guard_leave(handle);
    }
}

/* Returns when every writer has written once. */
static void start_writers(pid_t writers[], int count) {
    int started[2];
    char byte;

    assert_int_equal(pipe(started), 0);

    for (int i = 0; i < count; i++) {
        writers[i] = fork();
        assert_true(writers[i] >= 0);
        if (writers[i] == 0) write_until_refused(started[1]);
    }

    close(started[1]);
    assert_int_equal(read(started[0], &byte, 1), 0);
    close(started[0]);
}

/* A service is reached over a slow link, so that the old holder wins every race. */
static int seal_over_slow_link(void) {
    struct proxy *proxy = is_service() ? proxy_start(service_port()) : NULL;
    char address[sizeof url + 16];

    strcpy(address, url);
    if (proxy) {
        size_t port_at = (size_t)(strstr(url, "127.0.0.1:") - url) + strlen("127.0.0.1:");
        const char *rest = url + port_at + strspn(url + port_at, "0123456789");
        snprintf(address + port_at, sizeof address - port_at, "%d%s", proxy_port(proxy), rest);
        proxy_delay(proxy, PROXY_TO_SERVER, 100);
    }

    pawl_guard *handle = open_with_long_wait(address);
    pawl_guard_write request = with_token(NEW_TOKEN);
    int code = pawl_guard_seal(handle, &request, &error);
    pawl_guard_close(handle);
    if (proxy) proxy_stop(proxy);
    return code;
}

/* Guarantees: guard-3 */
void test_busy_old_holder_cannot_starve_a_seal(void **state) {
    (void)state;
    if (is_memory()) skip();
    pid_t writers[WRITERS];

    /* etcd does not queue writers that have the same token. */
    int count = is_service() ? 1 : WRITERS;
    start_writers(writers, count);

    if (seal_over_slow_link() != PAWL_OK) fail_msg("seal: %s", error.message);
    for (int i = 0; i < count; i++)
        assert_int_equal(exit_status(writers[i]), PAWL_GSTALE);

    pawl_guard_record *record;
    assert_int_equal(pawl_guard_get(guard, "balance", &record, &error), PAWL_OK);
    assert_int_equal(record->token, NEW_TOKEN);
    assert_string_equal(record->data, is_service() ? "old" : "");
    pawl_guard_free(record);

    /* After a reset, no state from the contended seal may block the old token. */
    pawl_guard_write request = with_token(OLD_TOKEN);
    assert_int_equal(pawl_guard_reset(guard, "balance", OLD_TOKEN, "ana", &error), PAWL_OK);
    assert_int_equal(pawl_guard_put(guard, &request, "new", 3, &error), PAWL_OK);
}

static atomic_int n_entries;
static atomic_int n_inside;

/* Returns NULL or a failure message. */
static void *enter_until_refused(void *handle) {
    pawl_guard_write request = with_token(OLD_TOKEN);
    char *failure = NULL;
    int code;

    while ((code = pawl_guard_enter(handle, &request, NULL)) == PAWL_OK) {
        if (n_inside++ > 0) failure = "two writers have entered";
        n_entries++;
        poll(NULL, 0, 5);
        n_inside--;
        pawl_guard_leave(handle);
    }
    pawl_guard_close(handle);
    return code == PAWL_GSTALE ? failure : "the write was not refused as stale";
}

void test_threads_enter_one_at_a_time_until_a_seal(void **state) {
    (void)state;
    if (is_service()) skip();
    pthread_t threads[WRITERS];
    for (int i = 0; i < WRITERS; i++)
        assert_int_equal(
            pthread_create(&threads[i], NULL, enter_until_refused, open_with_long_wait(url)), 0);
    for (int ms = 0; n_entries < 10 && ms < WAIT_MS; ms++)
        poll(NULL, 0, 1);

    assert_true(n_entries >= 10);
    assert_int_equal(seal_over_slow_link(), PAWL_OK);
    for (int i = 0; i < WRITERS; i++) {
        void *failure;
        pthread_join(threads[i], &failure);
        if (failure) fail_msg("%s", (char *)failure);
    }
}
