#include "os/clock.h"
#include "os/random.h"
#include "tests/c/contract/contract.h"
#include "tests/c/lib/blocking.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct deadline test_deadline(void) {
    return (struct deadline){clock_after_ms(clock_now_ns(), 10000), -1};
}

static void open_backend(struct suite *suite, struct contender *contender) {
    const struct conn_ops *ops = suite->backend->conn;
    struct backend_caps caps = suite->backend->caps;
    struct client_info client = {.ttl_ms = TTL_MS, .holder_info = contender->holder_info};
    pawl_error error = PAWL_ERROR_INIT;

    if (url_parse(suite->fixture->url(), &contender->url, &error) ||
        password_attach(contender->url, NULL, &error))
        fail_msg("%s", error.message);
    if (ops->open(contender->url, &caps, &contender->backend, &error) != OP_OK)
        fail_msg("open: %s", error.message);
    if (ops->start) ops->start(contender->backend, &client);
}

static struct contender *create_contender(struct suite *suite, struct contender *client,
                                          const char *name) {
    static int last_pid;
    pawl_error error = PAWL_ERROR_INIT;
    struct contender *contender = calloc(1, sizeof *contender);

    assert_non_null(contender);
    contender->suite = suite;
    contender->client = client ? client : contender;
    contender->backend = contender->client->backend;
    contender->wake_at_ns = INT64_MAX;
    snprintf(contender->name, sizeof contender->name, "%s", name);
    snprintf(contender->holder_info, sizeof contender->holder_info,
             "host=h&pid=%d&command=contract", ++last_pid);

    if (!client) open_backend(suite, contender);
    if (suite->backend->conn->connect(contender->backend, test_deadline(), &contender->conn,
                                      &error) != OP_OK)
        fail_msg("connect: %s", error.message);

    contender->lease = (struct backend_lease){.ttl_ms = TTL_MS, .grant = &contender->grant};
    contender->request = (struct lock_request){.name = contender->name,
                                               .name_len = strlen(contender->name),
                                               .ttl_ms = TTL_MS,
                                               .holder_info = contender->holder_info};
    if (suite->backend->caps.lease_scope != LEASE_SCOPE_NONE)
        contender->request.lease = &contender->lease;
    contender_new_owner(contender);

    contender->next = suite->contenders;
    return suite->contenders = contender;
}

struct contender *contender_new(struct suite *suite, const char *name) {
    return create_contender(suite, NULL, name);
}

struct contender *contender_new_sibling(struct suite *suite, struct contender *other,
                                        const char *name) {
    return create_contender(suite, other->client, name);
}

void contender_set_shared(struct contender *contender) {
    contender->request.shared = true;
}

void contender_set_ttl(struct contender *contender, int64_t ttl_ms) {
    contender->lease.ttl_ms = contender->request.ttl_ms = ttl_ms;
}

void contender_new_owner(struct contender *contender) {
    random_bytes(contender->request.owner, sizeof contender->request.owner);
}

static bool check_result(enum op_result result, const char *operation, const pawl_error *error) {
    if (result != OP_OK && result != OP_REJECTED)
        fail_msg("%s: %s: %s", operation, result == OP_INDETERMINATE ? "indeterminate" : "failed",
                 error->message);
    return result == OP_OK;
}

static void free_grant(struct suite *suite, struct contender *contender) {
    if (contender->held && suite->backend->lock->free_grant)
        suite->backend->lock->free_grant(&contender->grant, false);
    contender->held = false;
}

static int count_waiters(const struct suite *suite) {
    int n = 0;
    for (const struct contender *contender = suite->contenders; contender;
         contender = contender->next)
        n += contender->request.pinned_conn != NULL;
    return n;
}

void contender_create_lease(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    int64_t remaining_ms;
    if (suite->backend->caps.lease_scope != LEASE_SCOPE_SHARED || contender->lease.priv) return;

    enum op_result result =
        blocking_create_lease(suite->backend, &contender->conn, &contender->lease, test_deadline(),
                              &remaining_ms, &error);
    check_result(result, "create lease", &error);
}

static bool count_wakeup(struct waker *waker, const unsigned char owner[16], int64_t at_ns) {
    struct suite *suite = container_of(waker, struct contender, waker)->suite;
    bool found = false;
    for (struct contender *contender = suite->contenders; contender; contender = contender->next) {
        if (owner && memcmp(owner, contender->request.owner, 16) != 0) continue;
        contender->wakeups += at_ns == WAKE_NOW;
        contender->wake_at_ns = at_ns == WAKE_NOW ? INT64_MAX : at_ns;
        found = true;
    }
    return found;
}

static void subscribe(struct suite *suite, struct contender *client) {
    const struct conn_ops *ops = suite->backend->conn;
    pawl_error error = PAWL_ERROR_INIT;
    if (!ops->subscribe || client->subscription) return;

    client->waker.wake = count_wakeup;
    check_result(ops->subscribe(client->backend, &client->waker, test_deadline(),
                                &client->subscription, &error),
                 "subscribe", &error);
}

enum op_result contender_decide(struct suite *suite, struct contender *contender, bool queue,
                                struct lock_grant *ret, pawl_error *error) {
    enum { MAX_TIES = 4 };
    for (int ties = 0;; ties++, suite->fixture->advance_ms(contender->busy.retry_after_ms)) {
        enum op_result result =
            blocking_acquire(suite->backend, &contender->conn, &contender->request, queue,
                             test_deadline(), ret, &contender->busy, error);
        if (result != OP_REJECTED || !contender->busy.tie || ties == MAX_TIES) return result;
    }
}

bool contender_acquire(struct suite *suite, struct contender *contender, bool queue) {
    pawl_error error = PAWL_ERROR_INIT;
    const struct backend_ops *backend = suite->backend;

    if (queue) fixture_set_clock_stopped(true);
    if (queue) subscribe(suite, contender->client);

    struct lock_grant grant = {0};
    bool was_queued = contender->request.pinned_conn;
    contender_create_lease(suite, contender);

    enum op_result result = contender_decide(suite, contender, queue, &grant, &error);
    if (!check_result(result, "acquire", &error)) {
        if (!was_queued && contender->request.pinned_conn && suite->fixture->await_waiters)
            suite->fixture->await_waiters(count_waiters(suite));
        return false;
    }

    free_grant(suite, contender);
    contender->grant = grant;
    contender->grant.request = &contender->request;
    contender->held = true;

    assert_in_range(contender->grant.token, 1, (UINT64_C(1) << 53) - 1);
    if (backend->caps.lease_scope == LEASE_SCOPE_LOCK)
        assert_in_range(contender->grant.remaining_ms, 1, contender->request.ttl_ms);
    return true;
}

void contender_poll(struct suite *suite, struct contender *contender, int64_t at_ns) {
    pawl_error error = PAWL_ERROR_INIT;
    struct backend_conn *subscription = contender->client->subscription;
    struct deadline deadline = {min_i64(at_ns, contender->wake_at_ns),
                                contender->busy.queued ? contender->busy.wake_fd : -1};

    if (!subscription)
        contender->wakeups += clock_wait_fd(deadline.cancel_fd, POLLER_READ, at_ns, -1) == 1;
    else if (blocking_step(suite->backend, subscription, deadline, &error) == PAWL_EUNREACHABLE)
        fail_msg("subscription: %s", error.message);

    for (struct contender *each = suite->contenders; each; each = each->next) {
        if (each->client != contender->client || clock_now_ns() < each->wake_at_ns) continue;
        each->wakeups++;
        each->wake_at_ns = INT64_MAX;
    }
}

bool contender_await(struct suite *suite, struct contender *contender) {
    int64_t deadline_ns = test_deadline().at_ns;

    while (!contender_acquire(suite, contender, true)) {
        int64_t now = clock_now_ns();
        int64_t retry_ns =
            min_i64(clock_after_ms(now, contender->busy.retry_after_ms), deadline_ns);
        if (now >= deadline_ns) return false;
        contender->wakeups = 0;
        while (!contender->wakeups && clock_now_ns() < retry_ns)
            contender_poll(suite, contender, retry_ns);
    }
    return true;
}

bool contender_cancel(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    bool removed = check_result(blocking_cancel(suite->backend, &contender->conn,
                                                &contender->request, test_deadline(), &error),
                                "cancel", &error);
    free_grant(suite, contender);
    return removed;
}

bool contender_release(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = blocking_release(suite->backend, &contender->conn, &contender->grant,
                                             test_deadline(), &error);
    return check_result(result, "release", &error);
}

bool contender_renew(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    struct backend_lease *lease = &contender->lease;
    enum op_result result = OP_INDETERMINATE;
    int64_t remaining_ms = 0;
    assert_true(check_result(blocking_renew(suite->backend, &contender->conn, &lease, 1,
                                            test_deadline(), &result, &remaining_ms, &error),
                             "renew", &error));
    if (result == OP_OK) assert_in_range(remaining_ms, 1, contender->lease.ttl_ms);
    return check_result(result, "renew", &error);
}

bool contender_verify(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    return check_result(blocking_verify(suite->backend, &contender->conn, &contender->grant,
                                        test_deadline(), &error),
                        "verify", &error);
}

struct count {
    int n;
    struct lock_record *last;
};

static bool count_record(const struct lock_record *record, void *data) {
    static char name[520];
    static char holder_info[300];
    struct count *count = data;

    count->n++;
    if (!count->last) return true;
    *count->last = *record;
    snprintf(name, sizeof name, "%s", record->name);
    snprintf(holder_info, sizeof holder_info, "%s", record->holder_info);
    count->last->name = name;
    count->last->holder_info = holder_info;
    return true;
}

int contender_count_records(struct suite *suite, struct contender *contender, const char *name,
                            struct lock_record *ret_last) {
    pawl_error error = PAWL_ERROR_INIT;
    struct count count = {0, ret_last};
    assert_true(check_result(
        suite->admin->list(contender->conn, name, count_record, &count, test_deadline(), &error),
        "list", &error));
    return count.n;
}

void contender_free(struct suite *suite, struct contender *contender) {
    blocking_disconnect(suite->backend, &contender->conn);
    contender->request.pinned_conn = NULL;
    free_grant(suite, contender);
    if (contender->request.priv) suite->backend->lock->free_request(&contender->request, false);
    if (suite->backend->caps.lease_scope == LEASE_SCOPE_SHARED)
        suite->backend->lease->free(&contender->lease);
    if (contender->url) {
        blocking_disconnect(suite->backend, &contender->subscription);
        suite->backend->conn->close(contender->backend, false);
        url_free(contender->url);
    }

    struct contender **link = &suite->contenders;
    while (*link != contender)
        link = &(*link)->next;
    *link = contender->next;
    free(contender);
}

int contract_case_number;

int case_setup(void **state) {
    (void)state;
    contract_case_number++;
    return 0;
}

/* The list is ordered newest first, so siblings are freed before the owner of their backend. */
int case_teardown(void **state) {
    struct suite *suite = *state;
    pawl_error error = PAWL_ERROR_INIT;

    fixture_set_clock_stopped(false);
    fixture_set_clock_slow(false);
    while (suite->contenders) {
        struct contender *contender = suite->contenders;
        if (contender->conn)
            blocking_cancel(suite->backend, &contender->conn, &contender->request, test_deadline(),
                            &error);
        contender_free(suite, contender);
    }
    return 0;
}
