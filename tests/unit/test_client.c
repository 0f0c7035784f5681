/* The inside of the core where a service misbehaves at one certain moment, through tables of
 * backends that are bent for it.
 */
#include "core/client.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/lib/fault.h"
#include "tests/lib/lease_backend.h"
#include "tests/lib/session_backend.h"
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

#include "pawl.h"

#define AWAIT_NS (20 * NS_PER_S)

extern const struct backend_ops mem_backend;
static struct backend_ops bent; /* a copy of another table */
static pawl_error error;

static pawl_client *open_client(const struct backend_ops *backend, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client = NULL;
    struct url *url;
    struct backend *instance;
    error = (pawl_error)PAWL_ERROR_INIT;
    options.ttl_ms = ttl_ms;
    assert_int_equal(url_parse("mem:client", &url, &error), PAWL_OK);
    assert_int_equal(backend->open(url, &instance, &error), OP_OK);
    assert_int_equal(client_new(backend, instance, url, &options, &client, &error), PAWL_OK);
    return client;
}

static pawl_lock *acquire(pawl_client *client, const char *name) {
    pawl_lock *lock = NULL;
    if (pawl_acquire(client, name, NULL, &lock, &error)) fail_msg("%s: %s", name, error.message);
    return lock;
}

static bool await(bool (*happened)(void *), void *data) {
    for (int64_t end = clock_now_ns() + AWAIT_NS; clock_now_ns() < end; poll(NULL, 0, 1))
        if (happened(data)) return true;
    return false;
}

/* --- a grant that comes too late is given back, and nobody is told of it --- */

static pawl_lock *pending;
static int late, asked_meanwhile;

static enum op_result take_too_late(struct backend_conn *s, struct lock_request *request,
                                    bool queue, struct deadline deadline, struct lock_grant *ret,
                                    struct lock_busy_info *busy, pawl_error *e) {
    enum op_result result = mem_backend.acquire(s, request, queue, deadline, ret, busy, e);
    if (result == OP_OK && late-- > 0) poll(NULL, 0, (int)request->ttl_ms + 1);
    return result;
}

static enum op_result look_and_release(struct backend_conn *s, struct lock_grant *const grants[],
                                       int n, struct deadline deadline, enum op_result ret[],
                                       pawl_error *e) {
    if (pending) {
        asked_meanwhile++;
        assert_int_equal(pawl_token(pending), 0);
        assert_int_equal(pawl_check(pending), PAWL_ELOST);
        assert_int_equal(pawl_remaining_ms(pending), 0);
    }
    return mem_backend.release(s, grants, n, deadline, ret, e);
}

static void a_pending_lock_has_no_token(void **state) {
    (void)state;
    pawl_event event = PAWL_EVENT_INIT;
    bent = mem_backend;
    bent.acquire = take_too_late;
    bent.release = look_and_release;
    pawl_client *client = open_client(&bent, 1000);
    client->manual = true; /* the keeper is this thread */
    late = 2;
    assert_int_equal(pawl_acquire_async(client, "late", NULL, NULL, &pending, &error), PAWL_OK);
    while (!pawl_next_event(client, &event))
        worker_run(client);
    assert_int_equal(event.type, PAWL_EVENT_GRANTED);
    assert_int_equal(asked_meanwhile, 2);
    assert_true(pawl_token(pending) > 0 && pawl_token(pending) == event.token);
    pawl_lock *lock = pending;
    pending = NULL;
    assert_int_equal(pawl_release(lock, 1000, &error), PAWL_OK);
    pawl_close(client);
}

/* --- a question that ended without an answer --- */

static bool one_lock_is_left(void *data) {
    pawl_client *client = data;
    pthread_mutex_lock(&client->mutex);
    bool one = client->n_locks == 1;
    pthread_mutex_unlock(&client->mutex);
    return one;
}

/* What it takes, if it arrives after all, hangs on a lease that comes to an end. */
static void nobody_joins_the_lease_of_an_unheard_question(void **state) {
    (void)state;
    struct fault *fault = fault_new(1);
    pawl_client *client = open_client(fault_backend(fault, lease_backend()), 2000);
    pawl_lock *held = acquire(client, "held");
    fault_inject_once(fault, FAULT_ACQUIRE, FAULT_REPLY_LOST);
    pawl_lock *unheard = acquire(client, "unheard");
    assert_ptr_equal(unheard->lease, held->lease);
    assert_int_equal(pawl_release(unheard, 1000, &error), PAWL_OK);
    assert_true(await(one_lock_is_left, client)); /* undone for a ttl */
    pawl_lock *next = acquire(client, "next");
    assert_ptr_not_equal(next->lease, held->lease);
    pawl_release(next, 1000, &error);
    pawl_release(held, 1000, &error);
    pawl_close(client);
    fault_free(fault);
}

static int silent; /* so many questions are */

static bool is_silent(pawl_error *e) {
    if (silent-- <= 0) return false;
    error_set(e, PAWL_EUNREACHABLE, "test", "no leader");
    return true;
}

static enum op_result take_with_a_leader(struct backend_conn *s, struct lock_request *request,
                                         bool queue, struct deadline deadline,
                                         struct lock_grant *ret, struct lock_busy_info *busy,
                                         pawl_error *e) {
    return is_silent(e) ? OP_INDETERMINATE
                        : mem_backend.acquire(s, request, queue, deadline, ret, busy, e);
}

static enum op_result look_with_a_leader(struct backend_conn *s, const char *name,
                                         lock_record_fn *each, void *data, struct deadline deadline,
                                         pawl_error *e) {
    return is_silent(e) ? OP_INDETERMINATE : mem_backend.list(s, name, each, data, deadline, e);
}

static int see_nothing(const pawl_entry *entry, void *data) {
    (void)entry, (void)data;
    return 0;
}

/* Each question to it may take a second, and a new leader three. But who has none at all is not
 * asked for ever. */
static void a_cluster_that_chooses_a_leader_is_waited_for(void **state) {
    (void)state;
    pawl_acquire_options immediate = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    immediate.wait_ms = 0;
    bent = mem_backend;
    bent.acquire = take_with_a_leader;
    bent.list = look_with_a_leader;
    pawl_client *client = open_client(&bent, 10000);
    for (int i = 0; i < 2; i++) {
        silent = 4;
        if (pawl_acquire(client, "n", i ? &immediate : NULL, &lock, &error))
            fail_msg("%s", error.message);
        pawl_release(lock, 1000, NULL);
    }
    silent = 4;
    if (pawl_inspect(client, NULL, 0, see_nothing, NULL, &error)) fail_msg("%s", error.message);
    silent = 1000;
    assert_int_equal(pawl_acquire(client, "n", NULL, &lock, &error), PAWL_EUNREACHABLE);
    assert_int_equal(pawl_inspect(client, NULL, 0, see_nothing, NULL, &error), PAWL_EUNREACHABLE);
    pawl_close(client);
}

static int near = -1, far = -1; /* the two ends of a connection */

static void connect_ends(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(listener, (struct sockaddr *)&address, size), 0);
    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(getsockname(listener, (struct sockaddr *)&address, &size), 0);
    near = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(near, (struct sockaddr *)&address, size), 0);
    far = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
    assert_true(far >= 0);
    close(listener);
}

static int near_end(struct backend_conn *s, const struct lock_grant *grant, int *ret, int max) {
    (void)s;
    if (near < 0 || grant || max < 1) return 0;
    *ret = near;
    return 1;
}

static enum op_result take_unheard_once(struct backend_conn *s, struct lock_request *request,
                                        bool queue, struct deadline deadline,
                                        struct lock_grant *ret, struct lock_busy_info *busy,
                                        pawl_error *e) {
    if (near < 0) return mem_backend.acquire(s, request, queue, deadline, ret, busy, e);
    error_set(e, PAWL_EUNREACHABLE, "test", "no answer");
    return OP_INDETERMINATE;
}

static void drop_near_end(struct backend_conn *s, bool forked) {
    if (near >= 0) close(near);
    near = -1;
    mem_backend.disconnect(s, forked);
}

/* The kernel would go on sending it behind the end of the connection. */
static void an_unheard_question_is_not_sent_any_more(void **state) {
    (void)state;
    char byte;
    bent = mem_backend;
    bent.fds = near_end;
    bent.acquire = take_unheard_once;
    bent.disconnect = drop_near_end;
    connect_ends();
    pawl_client *client = open_client(&bent, 2000);
    assert_int_equal(pawl_release(acquire(client, "unsent"), 1000, &error), PAWL_OK);
    assert_int_equal(near, -1);
    assert_int_equal(recv(far, &byte, 1, 0), -1); /* 0: it ended when all was sent */
    assert_int_equal(errno, ECONNRESET);
    close(far);
    pawl_close(client);
}

/* --- sessions in which locks live --- */

static void hear_of_hang_ups(pawl_client *client) {
    pthread_mutex_lock(&client->mutex);
    pool_handle_hangups_locked(client);
    pthread_mutex_unlock(&client->mutex);
}

/* Another process has a copy of its descriptor: the kernel goes on telling of it. */
static void a_session_is_heard_of_behind_its_end(void **state) {
    (void)state;
    int fd;
    pawl_client *client = open_client(session_backend(), 15000);
    client->manual = true;
    pawl_lock *lock = acquire(client, "first");
    assert_int_equal(pawl_holding_fds(lock, &fd, 1), 1);
    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    session_backend_disconnect_all();
    hear_of_hang_ups(client);
    assert_int_equal(pawl_check(lock), PAWL_ELOST);
    assert_int_equal(pawl_release(lock, 1000, &error), PAWL_ELOST);
    assert_int_equal(client->n_conns, 0);
    lock = acquire(client, "second");
    shutdown(copy, SHUT_RDWR);
    hear_of_hang_ups(client);
    assert_int_equal(pawl_check(lock), PAWL_OK);
    assert_int_equal(pawl_release(lock, 1000, &error), PAWL_OK);
    close(copy);
    pawl_close(client);
}

enum { THREADS = 6, ROUNDS = 40, NAMES = 4 };
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pawl_lock *holding[NAMES];
static int beside; /* so often one held what another held */

static void hold(pawl_lock *lock, int n) {
    pthread_mutex_lock(&mutex);
    beside += holding[n] && pawl_check(holding[n]) == PAWL_OK && pawl_check(lock) == PAWL_OK;
    holding[n] = lock;
    pthread_mutex_unlock(&mutex);
    sched_yield();
    pthread_mutex_lock(&mutex);
    if (holding[n] == lock) holding[n] = NULL;
    pthread_mutex_unlock(&mutex);
}

static void *take_and_release(void *data) {
    pawl_client *client = data;
    for (int i = 0; i < ROUNDS; i++) {
        static const int64_t waits[] = {0, 20, 1000};
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        pawl_lock *lock;
        int n = (int)random_between(0, NAMES - 1);
        char name[2] = {(char)('0' + n), 0};
        options.wait_ms = waits[random_between(0, 2)];
        if (pawl_acquire(client, name, &options, &lock, NULL)) continue;
        hold(lock, n);
        pawl_release(lock, random_between(0, 1) * 50, NULL);
    }
    return NULL;
}

static bool nothing_is_held(void *data) {
    (void)data;
    return session_backend_held_count() == 0;
}

/* Answers that come when nobody waits for them any more, and sessions that end: all is given back
 * while the client lives. */
static void crowd(unsigned late_per_mille, unsigned cut_per_mille) {
    pthread_t threads[THREADS];
    pawl_client *client = open_client(session_backend(), 600);
    session_backend_set_fault_rates(late_per_mille, cut_per_mille);
    for (int i = 0; i < THREADS; i++)
        assert_int_equal(pthread_create(&threads[i], NULL, take_and_release, client), 0);
    for (int i = 0; i < THREADS; i++)
        pthread_join(threads[i], NULL);
    session_backend_set_fault_rates(0, 0);
    assert_true(await(nothing_is_held, NULL));
    /* who is cut off by the server learns it a moment later */
    if (!cut_per_mille) assert_int_equal(beside, 0);
    assert_int_equal(session_backend_misuse_count(), 0);
    pawl_close(client);
}

static void sessions_that_answer_late(void **state) {
    (void)state;
    crowd(30, 0);
}

static void sessions_that_end(void **state) {
    (void)state;
    crowd(10, 20);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_pending_lock_has_no_token),
        cmocka_unit_test(a_cluster_that_chooses_a_leader_is_waited_for),
        cmocka_unit_test(nobody_joins_the_lease_of_an_unheard_question),
        cmocka_unit_test(an_unheard_question_is_not_sent_any_more),
        cmocka_unit_test(a_session_is_heard_of_behind_its_end),
        cmocka_unit_test(sessions_that_answer_late),
        cmocka_unit_test(sessions_that_end),
    };
    return cmocka_run_group_tests_name("client", tests, NULL, NULL);
}
