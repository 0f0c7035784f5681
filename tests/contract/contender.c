#include "os/clock.h"
#include "os/random.h"
#include "tests/contract/contract.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct deadline soon(void) {
    return (struct deadline){clock_after_ms(clock_now_ns(), 10000), -1};
}

struct backend *open_url(struct suite *suite, const char *text) {
    pawl_error error = PAWL_ERROR_INIT;
    struct url *url = NULL;
    struct backend *backend = NULL;
    if (url_parse(text, &url, &error)) fail_msg("%s", error.message);
    if (suite->backend->open(url, &backend, &error) != OP_OK)
        fail_msg("open %s: %s", text, error.message);
    url_free(url);
    return backend;
}

static struct contender *make(struct suite *suite, struct backend *backend, const char *name) {
    static int number;
    pawl_error error = PAWL_ERROR_INIT;
    struct contender *contender = calloc(1, sizeof *contender);
    assert_non_null(contender);
    contender->backend = backend;
    snprintf(contender->name, sizeof contender->name, "%s", name);
    snprintf(contender->holder_info, sizeof contender->holder_info,
             "host=h&pid=%d&command=contract", ++number);
    if (suite->backend->configure)
        suite->backend->configure(backend, TTL_MS, contender->holder_info);
    if (suite->backend->connect(backend, soon(), &contender->conn, &error) != OP_OK)
        fail_msg("connect: %s", error.message);
    contender->lease = (struct backend_lease){.ttl_ms = TTL_MS, .grant = &contender->grant};
    contender->request = (struct lock_request){.name = contender->name,
                                               .name_len = strlen(contender->name),
                                               .ttl_ms = TTL_MS,
                                               .holder_info = contender->holder_info};
    if (suite->backend->caps.lease_scope != LEASE_SCOPE_NONE)
        contender->request.lease = &contender->lease;
    contender_new_owner(contender);
    contender->next = suite->parties;
    return suite->parties = contender;
}

struct contender *contender_new(struct suite *suite, const char *name) {
    struct contender *contender = make(suite, open_url(suite, suite->fixture->url()), name);
    contender->own_backend = true;
    return contender;
}

struct contender *contender_beside(struct suite *suite, struct contender *other, const char *name) {
    struct contender *contender = make(suite, other->backend, name);
    contender->notifier = other->notifier;
    return contender;
}

void contender_shared(struct contender *contender) {
    contender->request.shared = true;
}

void contender_ttl(struct contender *contender, int64_t ttl_ms) {
    contender->lease.ttl_ms = contender->request.ttl_ms = ttl_ms;
}

void contender_new_owner(struct contender *contender) {
    random_bytes(contender->request.owner, sizeof contender->request.owner);
}

/* The core sends to the session to which a claim or a grant is pinned. */
static struct backend_conn *claim_session(struct contender *contender) {
    return contender->request.pinned_conn ? contender->request.pinned_conn : contender->conn;
}
static struct backend_conn *grant_session(struct contender *contender) {
    return contender->grant.pinned_conn ? contender->grant.pinned_conn : contender->conn;
}

static bool yes(enum op_result result, const char *what, const pawl_error *error) {
    if (result != OP_OK && result != OP_REJECTED)
        fail_msg("%s: %s: %s", what, result == OP_INDETERMINATE ? "unknown" : "fault",
                 error->message);
    return result == OP_OK;
}

static void end_grant(struct suite *suite, struct contender *contender) {
    if (contender->held) suite->backend->free_grant(&contender->grant, false);
    contender->held = false;
}

static int waiting(const struct suite *suite) {
    int n = 0;
    for (const struct contender *contender = suite->parties; contender; contender = contender->next)
        n += contender->request.priv != NULL;
    return n;
}

bool contender_acquire(struct suite *suite, struct contender *contender, bool queue) {
    pawl_error error = PAWL_ERROR_INIT;
    const struct backend_ops *backend = suite->backend;
    if (queue && backend->caps.notifications && !contender->notifier)
        contender->notifier =
            backend->notify_fd(contender->backend) >= 0 || /* of the party beside it */
            yes(backend->notify_open(contender->backend, soon(), &error), "hub_open", &error);
    struct lock_grant grant = {0};
    bool waited = contender->request.priv;
    int64_t remaining_ms;
    if (backend->caps.lease_scope == LEASE_SCOPE_SHARED && !contender->lease.priv)
        yes(backend->create_lease(contender->conn, &contender->lease, soon(), &remaining_ms,
                                  &error),
            "begin_life", &error);
    if (!yes(backend->acquire(claim_session(contender), &contender->request, queue, soon(), &grant,
                              &contender->busy, &error),
             "take", &error)) {
        if (!waited && contender->request.priv && suite->fixture->settle)
            suite->fixture->settle(waiting(suite));
        return false;
    }
    end_grant(suite, contender);
    contender->grant = grant;
    contender->grant.request = &contender->request;
    contender->held = true;
    assert_in_range(contender->grant.token, 1, (UINT64_C(1) << 53) - 1);
    if (backend->caps.lease_scope == LEASE_SCOPE_LOCK)
        assert_in_range(contender->grant.remaining_ms, 1, contender->request.ttl_ms);
    return true;
}

static bool heard(const unsigned char owner[16], void *data) {
    struct suite *suite = data;
    bool any = false;
    for (struct contender *contender = suite->parties; contender; contender = contender->next) {
        if (owner && memcmp(owner, contender->request.owner, 16) != 0) continue;
        contender->woken++;
        any = true;
    }
    return any;
}

void contender_hear(struct suite *suite, struct contender *contender, int64_t at_ns) {
    pawl_error error = PAWL_ERROR_INIT;
    int fds[2] = {contender->notifier ? suite->backend->notify_fd(contender->backend) : -1,
                  contender->busy.queued ? contender->busy.wake_fd : -1};
    struct pollfd polls[2] = {{.fd = fds[0], .events = POLLIN}, {.fd = fds[1], .events = POLLIN}};
    poll(polls, 2, clock_poll_ms(clock_now_ns(), at_ns));
    if (polls[0].revents &&
        suite->backend->notify_read(contender->backend, heard, suite, &error) != OP_OK)
        fail_msg("hub_io: %s", error.message);
    if (polls[1].revents) contender->woken++;
}

void contender_hear_all(struct suite *suite) {
    for (int quiet = 0; quiet < 2;) {
        int before = 0, after = 0;
        for (struct contender *contender = suite->parties; contender; contender = contender->next)
            before += contender->woken;
        for (struct contender *contender = suite->parties; contender; contender = contender->next)
            if (contender->notifier)
                contender_hear(suite, contender, clock_after_ms(clock_now_ns(), 30));
        for (struct contender *contender = suite->parties; contender; contender = contender->next)
            after += contender->woken;
        quiet = before == after ? quiet + 1 : 0;
    }
}

bool contender_await(struct suite *suite, struct contender *contender) {
    int64_t end = soon().at_ns;
    while (!contender_acquire(suite, contender, true)) {
        int64_t now = clock_now_ns(), again = clock_after_ms(now, contender->busy.retry_after_ms);
        if (now >= end) return false;
        contender->woken = 0;
        while (!contender->woken && clock_now_ns() < again)
            contender_hear(suite, contender, again < end ? again : end);
    }
    return true;
}

bool contender_cancel(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    bool was_there =
        yes(suite->backend->cancel(claim_session(contender), &contender->request, soon(), &error),
            "forget", &error);
    end_grant(suite, contender);
    return was_there;
}

bool contender_release(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    struct lock_grant *one = &contender->grant;
    enum op_result result = OP_INDETERMINATE;
    assert_true(
        yes(suite->backend->release(grant_session(contender), &one, 1, soon(), &result, &error),
            "release", &error));
    return yes(result, "release", &error);
}

bool contender_renew(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    struct backend_lease *one = &contender->lease;
    enum op_result result = OP_INDETERMINATE;
    int64_t left = 0;
    assert_true(yes(suite->backend->renew(contender->conn, &one, 1, soon(), &result, &left, &error),
                    "renew", &error));
    if (result == OP_OK) assert_in_range(left, 1, contender->lease.ttl_ms);
    return yes(result, "renew", &error);
}

bool contender_verify(struct suite *suite, struct contender *contender) {
    pawl_error error = PAWL_ERROR_INIT;
    return yes(suite->backend->verify(grant_session(contender), &contender->grant, soon(), &error),
               "prove", &error);
}

struct count {
    int n;
    struct lock_record *last;
};

static bool count_record(const struct lock_record *record, void *data) {
    static char name[520], holder_info[300];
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

int contender_records(struct suite *suite, struct contender *contender, const char *name,
                      struct lock_record *ret_last) {
    pawl_error error = PAWL_ERROR_INIT;
    struct count count = {0, ret_last};
    assert_true(
        yes(suite->backend->list(contender->conn, name, count_record, &count, soon(), &error),
            "records", &error));
    return count.n;
}

void contender_gone(struct suite *suite, struct contender *contender) {
    end_grant(suite, contender);
    if (suite->backend->caps.lease_scope == LEASE_SCOPE_SHARED)
        suite->backend->free_lease(&contender->lease);
    if (contender->conn) suite->backend->disconnect(contender->conn, false);
    if (contender->own_backend) {
        if (contender->notifier) suite->backend->notify_close(contender->backend, false);
        suite->backend->close(contender->backend, false);
    }
    struct contender **at = &suite->parties;
    while (*at != contender)
        at = &(*at)->next;
    *at = contender->next;
    free(contender);
}

int contract_case_number;

int case_setup(void **state) {
    (void)state;
    contract_case_number++;
    return 0;
}

/* Those beside a client come before it in the list, so they go first. */
int case_teardown(void **state) {
    struct suite *suite = *state;
    pawl_error error = PAWL_ERROR_INIT;
    while (suite->parties) {
        struct contender *contender = suite->parties;
        suite->backend->cancel(claim_session(contender), &contender->request, soon(), &error);
        contender_gone(suite, contender);
    }
    return 0;
}
