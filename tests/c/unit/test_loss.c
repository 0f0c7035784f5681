/* Once one call has learned that a lock is lost, every call and descriptor reports the loss.
 * The tests control the clock. */
#include "api/client.h"
#include "core/release.h"
#include "core/renew.h"
#include "os/clock.h"
#include "pawl_private.h"
#include <ftw.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#define TTL_MS 3600000
#define WAIT_MS 60000

extern const struct backend_ops file_backend;
extern const struct backend_ops mem_backend;

static struct backend_ops backend; /* a copy, with operations that a test replaces */
static struct conn_ops conn_ops;
static struct lock_ops lock_ops;
static pawl_client *client;
static pawl_lock *lock;
static unsigned flags;
static const char *first_password;
static _Atomic int64_t offset_ms;
static _Thread_local void (*on_clock_read)(void);

int64_t __real_clock_now_ns(void);
int64_t __wrap_clock_now_ns(void);

int64_t __wrap_clock_now_ns(void) {
    if (on_clock_read) on_clock_read();
    return clock_after_ms(__real_clock_now_ns(), offset_ms);
}

static int open_copy(const struct backend_ops *original, const char *url) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = TTL_MS;
    options.flags = flags;
    options.password = first_password;

    backend = *original;
    conn_ops = *backend.conn;
    lock_ops = *backend.lock;
    backend.conn = &conn_ops;
    backend.lock = &lock_ops;
    return client_open(&backend, url, &options, &client, NULL);
}

static int open_client(void **state) {
    (void)state;
    return open_copy(&mem_backend, "mem:loss");
}

static int close_client(void **state) {
    (void)state;
    pawl_close(client);
    flags = 0;
    first_password = NULL;
    return 0;
}

static void acquire(void) {
    assert_int_equal(pawl_acquire(client, "job", NULL, &lock, NULL), PAWL_OK);
}

static void verify_times_out(struct backend_conn *conn, struct call *call) {
    (void)conn;
    error_set(&call->error, PAWL_EUNREACHABLE, NULL, "timed out");
    call_complete(call, OP_INDETERMINATE);
}

static void test_verify_reports_expiry_when_the_server_is_unreachable(void **state) {
    (void)state;
    acquire();
    lock_ops.verify = verify_times_out;
    assert_int_equal(pawl_verify(lock, 0, NULL), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_check(lock), PAWL_OK);

    offset_ms += TTL_MS;
    assert_int_equal(pawl_verify(lock, 0, NULL), PAWL_ELOST);
}

/* Guarantees: all-1 */
static void test_release_reports_expiry_before_the_worker_notices(void **state) {
    (void)state;
    for (int wait_ms = 10000; wait_ms >= 0; wait_ms -= 10000) {
        acquire();
        offset_ms += TTL_MS;
        assert_int_equal(pawl_check(lock), PAWL_ELOST);
        assert_int_equal(pawl_release(lock, wait_ms, NULL), PAWL_ELOST);
    }
}

static int64_t latest_deadline_ns;

static void record_deadline(void) {
    latest_deadline_ns = max_i64(latest_deadline_ns, lock_valid_until(lock));
}

/* The renewing thread confirms the lease in time, but pauses before it publishes the deadline. */
static void renew_with_pause(bool check_during_pause) {
    acquire();
    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};

    scheduler_lock(&client->scheduler);
    offset_ms += TTL_MS / 2;
    lease_confirm(&client->leases, lock->member.lease, clock_now_ns(), TTL_MS);
    offset_ms += TTL_MS / 2;
    bool was_held = check_during_pause && pawl_check(lock) == PAWL_OK;
    on_clock_read = record_deadline;
    lock_extend(lock);
    on_clock_read = NULL;
    scheduler_unlock(&client->scheduler);

    assert_false(was_held);
    assert_true(latest_deadline_ns < clock_now_ns());
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_int_equal(poll(&lost, 1, 0), 1);
    assert_int_equal(pawl_release(lock, 10000, NULL), PAWL_ELOST);
}

/* Guarantees: all-1 */
static void test_paused_renewal_does_not_revive_a_lost_lock(void **state) {
    (void)state;
    renew_with_pause(true);
    renew_with_pause(false);
}

/* One call of pawl_next_event expires only some of the overdue locks. */
static void test_unread_verification_reports_a_later_expiry(void **state) {
    (void)state;
    for (int i = 0; i < 200; i++) {
        char name[32];
        snprintf(name, sizeof name, "job-%d", i);
        assert_int_equal(pawl_acquire(client, name, NULL, &lock, NULL), PAWL_OK);
    }

    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    assert_int_equal(pawl_verify_async(lock, WAIT_MS, NULL), PAWL_OK);
    assert_int_equal(poll(&events, 1, WAIT_MS), 1);
    assert_int_equal(pawl_verify(lock, WAIT_MS, NULL), PAWL_OK);
    offset_ms += TTL_MS;
    assert_int_equal(pawl_check(lock), PAWL_ELOST);

    pawl_event event = PAWL_EVENT_INIT;
    while (event.type != PAWL_EVENT_VERIFIED)
        assert_int_equal(pawl_next_event(client, &event), 1);
    assert_int_equal(event.code, PAWL_ELOST);
}

static atomic_bool session_ended;

static void reply_and_end_session(struct backend_conn *conn, struct call *call) {
    (void)conn;
    session_ended = true;
    call_complete(call, OP_OK);
}

static enum conn_status flush_session(struct backend_conn *conn, pawl_error *error) {
    (void)conn;
    (void)error;
    return session_ended ? CONN_BROKEN : CONN_OK;
}

static void test_verify_reports_a_session_that_ends_between_two_names(void **state) {
    (void)state;
    static const struct session_ops session_ops = {.ping = reply_and_end_session};
    const char *const names[] = {"first", "second"};
    backend.session = &session_ops;
    conn_ops.flush = flush_session;
    lock_ops.verify = reply_and_end_session;

    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.also = names + 1;
    options.n_also = 1;
    assert_int_equal(pawl_acquire(client, names[0], &options, &lock, NULL), PAWL_OK);
    assert_int_equal(pawl_verify(lock, WAIT_MS, NULL), PAWL_ELOST);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
}

static int remove_entry(const char *path, const struct stat *status, int type, struct FTW *walk) {
    (void)status;
    (void)type;
    (void)walk;
    return remove(path);
}

static int open_file_client(void **state) {
    static char url[512];
    snprintf(url, sizeof url, "file:%s/pawl-XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    *state = mkdtemp(url + sizeof "file:" - 1);
    return *state ? open_copy(&file_backend, url) : -1;
}

static int close_file_client(void **state) {
    pawl_close(client);
    return nftw(*state, remove_entry, 8, FTW_DEPTH | FTW_PHYS);
}

static void test_fenced_commit_is_a_loss_when_the_server_is_unreachable(void **state) {
    (void)state;
    lock_ops.verify = verify_times_out;
    acquire();

    /* Seal the record as the next holder would. */
    pawl_period period = PAWL_PERIOD_INIT;
    int done;
    assert_int_equal(pawl_once_period(client, TTL_MS, 0, &period, NULL), PAWL_OK);
    lock->grant.token++;
    assert_int_equal(pawl_once_check(lock, &period, WAIT_MS, &done, NULL), PAWL_OK);
    lock->grant.token--;

    struct pollfd lost = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    assert_int_equal(pawl_once_commit(lock, &period, WAIT_MS, NULL), PAWL_ELOST);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_int_equal(poll(&lost, 1, 0), 1);
}

static int lose_while_locating(const struct lock_grant *grant, struct record_location *location,
                               pawl_error *error) {
    int code = file_backend.lock->locate_record(grant, location, error);
    lock_mark_lost(lock, PAWL_LOST_REVOKED, "the test revoked it");
    return code;
}

static void test_period_check_reports_a_loss_during_the_check(void **state) {
    (void)state;
    lock_ops.locate_record = lose_while_locating;
    acquire();

    pawl_period period = PAWL_PERIOD_INIT;
    int done;
    assert_int_equal(pawl_once_period(client, TTL_MS, 0, &period, NULL), PAWL_OK);
    assert_int_equal(pawl_once_check(lock, &period, WAIT_MS, &done, NULL), PAWL_ELOST);
}

static enum op_result connect_is_denied(struct backend *handle, struct deadline deadline,
                                        struct backend_conn **conn, pawl_error *error) {
    (void)handle;
    (void)deadline;
    (void)conn;
    error_set(error, PAWL_EDENIED, NULL, "wrong password");
    return OP_FAILED;
}

static void test_result_does_not_depend_on_the_error_argument(void **state) {
    (void)state;
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    conn_ops.connect = connect_is_denied;

    assert_int_equal(pawl_connect(client, 0, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_acquire(client, "job", NULL, &lock, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_inspect(client, "job", 0, NULL, NULL, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_break(client, "job", 0, 0, &broken, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_tokens_get(client, 0, &tokens, NULL), PAWL_EDENIED);
    assert_int_equal(pawl_tokens_advance(client, 0, 0, &tokens, NULL), PAWL_EDENIED);
}

static int n_denials;

static void deny_first_release(struct backend_conn *conn, struct call *call) {
    if (n_denials++ > 0) {
        mem_backend.lock->release(conn, call);
        return;
    }
    error_set(&call->error, PAWL_EDENIED, NULL, "wrong password");
    call_complete(call, OP_FAILED);
}

static void test_denied_release_waits_only_for_a_password_that_can_change(void **state) {
    for (int can_change = 0; can_change <= 1; can_change++) {
        struct backend_ops remote = mem_backend;
        remote.caps.local = false;
        close_client(state);
        assert_int_equal(open_copy(&remote, can_change ? "mem:rotated" : "mem:denied"), PAWL_OK);
        if (can_change) strcpy(((struct url *)client->service.url)->password_source.file, "/");

        n_denials = 0;
        lock_ops.release = deny_first_release;
        acquire();
        assert_int_equal(pawl_release(lock, WAIT_MS, NULL), can_change ? PAWL_OK : PAWL_EDENIED);
    }
}

static pawl_event await_event(void) {
    pawl_event event = PAWL_EVENT_INIT;
    while (!pawl_next_event(client, &event))
        assert_int_equal(poll(&(struct pollfd){pawl_event_fd(client), POLLIN, 0}, 1, WAIT_MS), 1);
    return event;
}

static void check_password(struct backend_conn *conn, struct call *call) {
    if (strcmp(client->service.url->password_source.current->text, "new") == 0) {
        mem_backend.lock->acquire(conn, call);
        return;
    }
    error_set(&call->error, PAWL_EDENIED, NULL, "wrong password");
    call_complete(call, OP_FAILED);
}

static void test_denied_acquisition_is_repeated_with_the_new_password(void **state) {
    assert_int_equal(pawl_set_password(client, "new", NULL), PAWL_EINVALID);
    close_client(state);
    first_password = "old";
    assert_int_equal(open_copy(&mem_backend, "mem:password"), PAWL_OK);
    lock_ops.acquire = check_password;

    for (int is_right = 0; is_right <= 1; is_right++) {
        pawl_event event;
        assert_int_equal(pawl_acquire_async(client, "a", NULL, NULL, &lock, NULL), PAWL_OK);
        while ((event = await_event()).type == PAWL_EVENT_DENIED)
            assert_int_equal(pawl_set_password(client, is_right ? "new" : NULL, NULL), PAWL_OK);
        assert_int_equal(event.code, is_right ? PAWL_OK : PAWL_EDENIED);
    }
}

static void test_long_wait_for_the_same_client_warns_once(void **state) {
    const char *const also[] = {"a"};
    const struct {
        const char *name;
        int slots;
        size_t n_also;
    } cases[] = {{"a", 0, 0}, {"a", 2, 0}, {"b", 0, 1}};

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        pawl_event event = PAWL_EVENT_INIT;
        close_client(state);
        flags = PAWL_PROBLEM_EVENTS;
        assert_int_equal(open_copy(&mem_backend, "mem:nested"), PAWL_OK);
        assert_int_equal(pawl_acquire(client, "a", NULL, &lock, NULL), PAWL_OK);
        assert_int_equal(pawl_acquire(client, "a#2", NULL, &lock, NULL), PAWL_OK);

        options.slots = cases[i].slots;
        options.also = also;
        options.n_also = cases[i].n_also;
        assert_int_equal(pawl_acquire_begin(client, cases[i].name, &options, NULL, 50, &lock, NULL),
                         PAWL_EPENDING);
        for (int round = 0; round < 3; round++) {
            offset_ms += round ? 10000 : 0;
            scheduler_lock(&client->scheduler);
            scheduler_set_alarm(&client->scheduler, 0); /* the worker sleeps in real time */
            client_leave(client);
            assert_int_equal(pawl_wait(lock, 50, NULL), PAWL_EPENDING);
            if (round == 1) assert_non_null(strstr(await_event().message, "this client holds"));
            assert_int_equal(pawl_next_event(client, &event), 0);
        }
    }
}

#define TEST(function) cmocka_unit_test_setup_teardown(function, open_client, close_client)
#define FILE_TEST(test) cmocka_unit_test_setup_teardown(test, open_file_client, close_file_client)

static void test_renewal_includes_only_the_leases_that_are_due_soon(void **state) {
    (void)state;
    pawl_lock *soon, *later;
    acquire();
    offset_ms += TTL_MS / 10;
    assert_int_equal(pawl_acquire(client, "soon", NULL, &soon, NULL), PAWL_OK);
    offset_ms += TTL_MS / 10;
    assert_int_equal(pawl_acquire(client, "later", NULL, &later, NULL), PAWL_OK);

    scheduler_lock(&client->scheduler);
    offset_ms += TTL_MS / 3 - TTL_MS / 5 + 1;
    renew_run(client);
    bool later_is_next = lease_next(&client->leases) == later->member.lease;
    int64_t due_in_ms = (renew_next_ns(client) - clock_now_ns()) / NS_PER_MS;
    scheduler_unlock(&client->scheduler);
    assert_true(later_is_next);
    assert_in_range(due_in_ms, 1, TTL_MS / 5);
}

/* A shutdown that revokes a lease must not also send the release of each of its locks. */
static void test_aborted_release_leaves_the_queue(void **state) {
    (void)state;
    assert_int_equal(pawl_acquire(client, "aborted", NULL, &lock, NULL), PAWL_OK);

    scheduler_lock(&client->scheduler);
    lock_mark_releasing(lock, WAIT_MS);
    release_step(lock);
    bool was_queued = lock->io.state == REQUEST_QUEUED;
    release_abort(lock);
    bool is_queued = lock->io.state == REQUEST_QUEUED;
    scheduler_unlock(&client->scheduler);
    assert_true(was_queued);
    assert_false(is_queued);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_verify_reports_expiry_when_the_server_is_unreachable),
        TEST(test_release_reports_expiry_before_the_worker_notices),
        TEST(test_paused_renewal_does_not_revive_a_lost_lock),
        TEST(test_unread_verification_reports_a_later_expiry),
        FILE_TEST(test_fenced_commit_is_a_loss_when_the_server_is_unreachable),
        FILE_TEST(test_period_check_reports_a_loss_during_the_check),
        TEST(test_verify_reports_a_session_that_ends_between_two_names),
        TEST(test_result_does_not_depend_on_the_error_argument),
        TEST(test_denied_release_waits_only_for_a_password_that_can_change),
        TEST(test_denied_acquisition_is_repeated_with_the_new_password),
        TEST(test_long_wait_for_the_same_client_warns_once),
        cmocka_unit_test_setup_teardown(test_renewal_includes_only_the_leases_that_are_due_soon,
                                        open_client, close_client),
        cmocka_unit_test_setup_teardown(test_aborted_release_leaves_the_queue, open_client,
                                        close_client),
    };
    return cmocka_run_group_tests_name("loss", tests, NULL, NULL);
}
