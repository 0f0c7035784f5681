/* Tests unusual names, URL parameters, expired deadlines and descriptor handling. */
#include "os/clock.h"
#include "tests/c/contract/contract.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/timing.h"
#include <stdio.h>
#include <string.h>

static const char *const odd_names[] = {"a",
                                        "ab",
                                        "A",
                                        "a/b",
                                        "a%2Fb",
                                        "a%2fb",
                                        "/",
                                        "/a",
                                        "..",
                                        ".",
                                        "../a",
                                        "%",
                                        "%%",
                                        "%25",
                                        "a\nb",
                                        "a\r\n",
                                        "\x01",
                                        "\x7f",
                                        "{a}",
                                        "a}b",
                                        "a:b",
                                        "%q:a",
                                        "%n",
                                        "%w:a",
                                        "a b",
                                        " ",
                                        "*",
                                        "a*",
                                        "?",
                                        "[a]",
                                        "'",
                                        "\"",
                                        "\\",
                                        "$(a)",
                                        "-a",
                                        "--",
                                        "a&b=c",
                                        "a=b",
                                        "a;b",
                                        "a.lock",
                                        ".a",
                                        "a~",
                                        "#a",
                                        "a\tb",
                                        "\xc3\xa9",
                                        "e\xcc\x81",
                                        "\xf0\x9f\x94\x92",
                                        "CON",
                                        "a,b"};
enum { ODD_NAMES = sizeof odd_names / sizeof *odd_names };

static void test_distinct_names_do_not_collide(void **state) {
    struct suite *suite = *state;
    char longest[513];
    char shorter[512];

    memset(longest, 'x', sizeof longest - 1);
    longest[512] = 0;
    memset(shorter, 'x', sizeof shorter - 1);
    shorter[511] = 0;
    const char *names[ODD_NAMES + 2] = {longest, shorter};
    struct contender *holders[ODD_NAMES + 2];
    struct lock_record record;

    /* A backend may refuse only the names that look like its own keys. */
    struct contender *client = contender_new(suite, longest);
    int n = 2;
    for (int i = 0; i < ODD_NAMES; i++) {
        const struct lock_ops *ops = suite->backend->lock;
        if (ops->check_name && ops->check_name(client->backend, odd_names[i], NULL))
            assert_int_equal(*odd_names[i], '%');
        else
            names[n++] = odd_names[i];
    }

    /* On Kubernetes, the first use of a name takes up to a second. Let these waits overlap. */
    for (int i = 0; i < n; i++) {
        holders[i] = i ? contender_new_sibling(suite, client, names[i]) : client;
        if (strcmp(suite->fixture->scheme, "kubernetes") == 0)
            blocking_acquire(suite->backend, &holders[i]->conn, &holders[i]->request, false,
                             test_deadline(), &holders[i]->grant, &holders[i]->busy, NULL);
    }

    for (int i = 0; i < n; i++) {
        if (!contender_acquire(suite, holders[i], false))
            fail_msg("name %d (%.40s) collides with another name", i, names[i]);
    }

    for (int i = 0; i < n; i++) {
        struct contender *other = contender_new_sibling(suite, holders[0], names[i]);
        if (contender_acquire(suite, other, false))
            fail_msg("name %d (%.40s) was acquired twice", i, names[i]);
        contender_free(suite, other);
        if (contender_count_records(suite, holders[0], names[i], &record) != 1)
            fail_msg("name %d (%.40s) is not listed exactly once", i, names[i]);
        assert_string_equal(record.name, names[i]);
    }

    assert_int_equal(contender_count_records(suite, holders[0], NULL, NULL), n);
    for (int i = 0; i < n; i++)
        assert_true(contender_release(suite, holders[i]));
    assert_int_equal(contender_count_records(suite, holders[0], NULL, NULL), 0);
}

static void test_error_names_unknown_url_parameter(void **state) {
    struct suite *suite = *state;
    pawl_error error = PAWL_ERROR_INIT;
    struct url *url = NULL;
    struct backend *backend = NULL;
    char text[1024];
    const char *valid_url = suite->fixture->url();

    snprintf(text, sizeof text, "%s%cbogus=1", valid_url, strchr(valid_url, '?') ? '&' : '?');
    assert_int_equal(url_parse(text, &url, &error), PAWL_OK);
    assert_int_equal(password_attach(url, NULL, &error), PAWL_OK);
    assert_int_equal(blocking_open(suite->backend, url, &backend, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EINVALID);
    assert_non_null(strstr(error.message, "bogus"));
    assert_null(backend);
    url_free(url);
}

static void test_expired_deadline_returns_immediately(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "past");
    struct contender *waiter = contender_new(suite, "past");
    pawl_error error = PAWL_ERROR_INIT;
    struct lock_grant grant = {0};

    assert_true(contender_acquire(suite, holder, false));
    int64_t start = active_clock_ns();
    struct deadline past = {clock_now_ns() - NS_PER_S, -1};
    enum op_result result = blocking_acquire(suite->backend, &waiter->conn, &waiter->request, true,
                                             past, &grant, &waiter->busy, &error);
    assert_int_not_equal(result, OP_OK);
    assert_elapsed_ms(active_elapsed_ms(start), 0, 1000);
    if (result == OP_FAILED || result == OP_INDETERMINATE) {
        assert_int_not_equal(error.code, PAWL_OK);
        blocking_disconnect(suite->backend, &waiter->conn);
        assert_int_equal(
            suite->backend->conn->connect(waiter->backend, test_deadline(), &waiter->conn, &error),
            OP_OK);
    }

    assert_true(contender_release(suite, holder));
}

static void test_backend_leaks_no_descriptors(void **state) {
    struct suite *suite = *state;
    int before = 0;

    for (int i = 0; i < 12; i++) {
        /* The server may not have noticed yet that the previous holder has disconnected. */
        char name[32];
        snprintf(name, sizeof name, "descriptors-%d", i);

        struct contender *holder = contender_new(suite, name);
        struct contender *waiter = contender_new(suite, name);
        assert_true(contender_acquire(suite, holder, false));
        assert_false(contender_acquire(suite, waiter, true));
        if (i % 2) assert_true(contender_release(suite, holder));
        contender_cancel(suite, waiter);
        case_teardown(state);
        /* The first rounds may open process-wide descriptors. */
        if (i == 1) before = count_open_fds();
    }

    assert_int_equal(count_open_fds(), before);
}

/* The process may fork between open and the first use. */
static void test_open_creates_no_descriptor(void **state) {
    struct suite *suite = *state;
    struct backend_caps caps = suite->backend->caps;
    struct backend *backend;
    struct url *url;

    assert_int_equal(url_parse(suite->fixture->url(), &url, NULL), PAWL_OK);
    assert_int_equal(password_attach(url, NULL, NULL), PAWL_OK);
    int before = count_open_fds();
    assert_int_equal(suite->backend->conn->open(url, &caps, &backend, NULL), OP_OK);
    assert_true(count_open_fds() <= before);
    suite->backend->conn->close(backend, false);
    url_free(url);
}

static void test_descriptors_are_close_on_exec(void **state) {
    struct suite *suite = *state;
    struct contender *holder = contender_new(suite, "exec");
    struct contender *waiter = contender_new(suite, "exec");

    assert_true(contender_acquire(suite, holder, false));
    assert_false(contender_acquire(suite, waiter, true));

    const struct backend_ops *ops = suite->backend;
    int fds[2 * WAIT_SET_MAX_FDS + 1];
    int n = 0;
    if (ops->lock->grant_fd) fds[n++] = ops->lock->grant_fd(&holder->grant);
    struct backend_conn *conns[] = {holder->conn, waiter->subscription};
    for (int c = 0; c < 2; c++) {
        struct wait_set set = WAIT_SET_INIT;
        if (conns[c] && ops->conn->wait_set) ops->conn->wait_set(conns[c], &set);
        for (int i = 0; i < set.n_fds; i++)
            if (set.fds[i].fd >= 0) fds[n++] = set.fds[i].fd;
    }

    for (int i = 0; i < n; i++)
        assert_false(system_is_inherited(fds[i]));
}

const struct contract_case limit_cases[] = {
    CASE(test_distinct_names_do_not_collide, ALWAYS),
    CASE(test_error_names_unknown_url_parameter, ALWAYS),
    CASE(test_expired_deadline_returns_immediately, ALWAYS),
    CASE(test_backend_leaks_no_descriptors, ALWAYS),
    CASE(test_open_creates_no_descriptor, ALWAYS),
    CASE(test_descriptors_are_close_on_exec, ALWAYS),
    {0},
};
