/* Tests the validation of lock names and option structs. */
#include "pawl_private.h"
#include "tests/c/contract/calls.h"
#include <stdio.h>
#include <string.h>

static void test_invalid_names_and_ranges_are_refused(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pawl_lock *lock = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    char longest[514];

    memset(longest, 'n', sizeof longest - 1);
    longest[513] = 0;
    const char *names[] = {"", longest, "\xff", "a\xc3", "\xed\xa0\x80", NULL};

    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        error.code = 0;
        assert_int_equal(pawl_acquire(client, names[i], NULL, &lock, &error), PAWL_EINVALID);
        assert_int_equal(error.code, PAWL_EINVALID);
        assert_true(strlen(error.message) > 5);
    }

    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    int64_t invalid[][3] = {
        {-1, 0, 0}, {0, 99, 0}, {0, 24 * 3600 * 1000 + 1, 0}, {0, -1, 0}, {0, 0, -1}};

    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        options.wait_ms = invalid[i][0];
        options.ttl_ms = invalid[i][1];
        options.max_hold_ms = invalid[i][2];
        if (pawl_acquire(client, "range", &options, &lock, NULL) != PAWL_EINVALID)
            fail_msg("invalid option set %zu was not refused", i);
    }

    options = (pawl_acquire_options)PAWL_ACQUIRE_INIT;
    options.cancel_fd = 9999;
    assert_int_equal(pawl_acquire(client, "cancel", &options, &lock, &error), PAWL_EINVALID);
    assert_non_null(strstr(error.message, "9999"));

    longest[512] = 0;
    assert_int_equal(call_try(client, longest), PAWL_OK);
    assert_null(lock);
    pawl_close(client);
}

static void test_invalid_option_structs_are_refused(void **state) {
    struct suite *suite = *state;
    const char *url = suite->fixture->url();
    pawl_client *client = NULL;
    pawl_client *valid_client = call_open(suite);
    pawl_lock *lock = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_options no_size = {.for_correctness = 1};
    pawl_options margin = PAWL_OPTIONS_INIT;

    /* Without a size, the library would ignore for_correctness. */
    assert_int_equal(pawl_open(url, &no_size, &client, &error), PAWL_EINVALID);
    assert_non_null(strstr(error.message, "INIT"));

    const int64_t margins[] = {INT64_MAX, INT64_MAX - 100000, INT64_MAX / 2 + 1, 1001};
    margin.ttl_ms = 2000;

    for (size_t i = 0; i < sizeof margins / sizeof *margins; i++) {
        margin.margin_ms = margins[i];
        assert_int_equal(pawl_open(url, &margin, &client, NULL), PAWL_EINVALID);
    }

    /* A struct from a newer header is accepted only if its unknown fields are zero. */
    struct {
        pawl_acquire_options known;
        int64_t future_field;
    } newer = {PAWL_ACQUIRE_INIT, 0};
    newer.known.size = sizeof newer;
    assert_int_equal(pawl_acquire(valid_client, "newer", &newer.known, &lock, NULL), PAWL_OK);
    call_release(lock);
    newer.future_field = 1;
    assert_int_equal(pawl_acquire(valid_client, "newer", &newer.known, &lock, NULL), PAWL_EINVALID);
    newer.known.size = 0;
    assert_int_equal(pawl_acquire(valid_client, "newer", &newer.known, &lock, NULL), PAWL_EINVALID);
    pawl_close(valid_client);
}

static void test_options_of_an_older_header_get_defaults(void **state) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.size = offsetof(pawl_options, max_pending);
    options.max_pending = -1;
    pawl_client *client = call_open_with(*state, &options);

    pawl_acquire_options older = PAWL_ACQUIRE_INIT;
    older.ticket = "beyond the end";
    older.size = offsetof(pawl_acquire_options, ticket);
    call_expect_acquire(client, "older", older, PAWL_OK);
    older.wait_ms = 0;
    call_expect_acquire(client, "older", older, PAWL_EBUSY);
    older.size--;
    call_expect_acquire(client, "older", older, PAWL_EINVALID);
    pawl_close(client);
}

static void test_ttl_of_a_lock_is_applied_or_refused(void **state) {
    struct suite *suite = *state;
    pawl_client *client = call_open(suite);
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.ttl_ms = 20000; /* less than the client's */

    int expected = suite->backend->session ? PAWL_EUNSUPPORTED : PAWL_OK;
    pawl_lock *lock = call_expect_acquire(client, "own-ttl", options, expected);
    if (lock) assert_in_range(pawl_assured_ms(lock), 1, options.ttl_ms);
    pawl_close(client);
}

enum { LABEL_SIZE = 256 };

static int copy_label(const pawl_entry *entry, void *ret) {
    snprintf(ret, LABEL_SIZE, "%s", entry->label);
    return 0;
}

/* Guarantees: all-13 */
static void test_label_is_shown_in_full_or_refused(void **state) {
    static const int lengths[] = {52, 53, 200, 201}; /* around the limits in pawl.h */
    const struct suite *suite = *state;
    pawl_client *client = call_open(*state);
    int lowest_limit = strcmp(suite->fixture->scheme, "postgresql") == 0 ? 52 : 200;

    for (size_t i = 0; i < sizeof lengths / sizeof *lengths; i++) {
        char label[LABEL_SIZE] = "";
        char shown[LABEL_SIZE] = "";
        pawl_acquire_options options = PAWL_ACQUIRE_INIT;
        pawl_error error = PAWL_ERROR_INIT;
        pawl_lock *lock;
        options.label = memset(label, 'x', (size_t)lengths[i]);

        if (pawl_acquire(client, "labelled", &options, &lock, &error) != PAWL_OK) {
            assert_true(lengths[i] > lowest_limit);
            assert_non_null(strstr(error.message, "label"));
            continue;
        }
        int code = pawl_inspect(client, "labelled", AWAIT_MS, copy_label, shown, NULL);
        assert_int_equal(code, PAWL_OK);
        assert_string_equal(shown, label);
        call_release(lock);
    }
    pawl_close(client);
}

const struct contract_case argument_cases[] = {
    CASE(test_invalid_names_and_ranges_are_refused, ALWAYS),
    CASE(test_invalid_option_structs_are_refused, ALWAYS),
    CASE(test_options_of_an_older_header_get_defaults, ALWAYS),
    CASE(test_ttl_of_a_lock_is_applied_or_refused, SERVERS),
    CASE(test_label_is_shown_in_full_or_refused, ADMIN),
    {0},
};
