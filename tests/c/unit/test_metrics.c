/* Tests of lock classes, the Prometheus text format and the library's counters. */
#include "base/metrics.h"
#include "pawl.h"
#include <locale.h>
#include <poll.h>
#include <semaphore.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

static struct metrics *new_metrics(void) {
    struct metrics *metrics = calloc(1, sizeof *metrics);
    assert_non_null(metrics);
    pthread_mutex_init(&metrics->mutex, NULL);
    return metrics;
}

static char *format_counters(struct metrics *metrics) {
    struct text out = {0};
    metrics_write(metrics, false, &out);
    return text_finish(&out);
}

static void test_class_is_the_name_prefix(void **state) {
    (void)state;
    static const char *const pairs[][2] = {{"nightly", "nightly"},
                                           {"order:42", "order"},
                                           {"a/b:c", "a"},
                                           {":x", "other"},
                                           {"ä/x", "ä"}};
    char name[METRICS_CLASS_NAME];
    char longest[200];

    for (size_t i = 0; i < sizeof pairs / sizeof *pairs; i++) {
        metrics_class_name(pairs[i][0], name);
        assert_string_equal(name, pairs[i][1]);
    }

    memset(longest, 'x', sizeof longest);
    memcpy(longest + 62, "ä", 2); /* this character straddles the length limit */
    longest[199] = 0;
    metrics_class_name(longest, name);
    assert_int_equal(strlen(name), 62);
}

static void test_excess_classes_are_counted_as_other(void **state) {
    (void)state;
    struct metrics *metrics = new_metrics();
    char name[32];

    for (int i = 0; i < 1000; i++) {
        snprintf(name, sizeof name, "name%d", i);
        metrics_acquired(metrics_class(metrics, name), PAWL_OK);
    }

    assert_int_equal(metrics->n_classes, METRICS_CLASSES + 1);
    assert_string_equal(metrics->classes[METRICS_CLASSES].name, METRICS_OTHER);
    assert_int_equal(metrics->classes[METRICS_CLASSES].acquire[PAWL_OK], 900);
    assert_ptr_equal(metrics_class(metrics, "name7"), &metrics->classes[7]);
    free(metrics);
}

static void test_text_format_round_trips(void **state) {
    (void)state;
    struct metrics *metrics = new_metrics();
    struct metrics *parsed = new_metrics();
    struct metrics_class *class = metrics_class(metrics, "we\"ird\\na\nme:x");
    static const int64_t times[] = {0, 1000, 1001, 700000, 90000000000};

    for (size_t i = 0; i < 5; i++) {
        metrics_observe(&class->acquisition, times[i]);
        metrics_observe(&class->held, times[i] / 2);
    }
    for (int code = 0; code <= PAWL_EINTERNAL; code++)
        metrics_acquired(class, code);
    metrics_lost(class, PAWL_LOST_REVOKED);
    class->stale = 3;
    char *first = format_counters(metrics);
    char *copy = strdup(first);
    char *save = NULL;

    for (char *line = strtok_r(copy, "\n", &save); line; line = strtok_r(NULL, "\n", &save))
        assert_int_equal(metrics_read(parsed, line), *line != '#');
    char *second = format_counters(parsed);
    assert_string_equal(first, second);
    assert_non_null(
        strstr(first, "pawl_lost_total{class=\"we\\\"ird\\\\na\\nme\",reason=\"revoked\"} 1"));
    assert_non_null(strstr(first, "le=\"0.001\"} 2\n"));
    free(first);
    free(second);
    free(copy);
    free(metrics);
    free(parsed);
}

static void test_malformed_lines_are_rejected(void **state) {
    (void)state;
    static const char *const lines[] = {
        "",
        "# HELP pawl_lost_total x",
        "pawl_acquire_total 3",
        "node_load1{class=\"x\"} 3",
        "pawl_acquire_total{class=\"x\",result=\"busy\"} -1",
        "pawl_acquire_total{class=\"x\",result=\"busy\"",
        "pawl_acquire_total{class=\"x",
        "pawl_lock_held_duration_seconds_bucket{class=\"x\",le=\"1\"} 1e99"};
    struct metrics *metrics = new_metrics();

    for (size_t i = 0; i < sizeof lines / sizeof *lines; i++)
        assert_false(metrics_read(metrics, lines[i]));
    for (int i = 0; i < metrics->n_classes; i++)
        assert_int_equal(metrics->classes[i].acquire[PAWL_EBUSY], 0);
    free(metrics);
}

static void test_losses_are_counted_by_reason(void **state) {
    (void)state;
    struct metrics *metrics = new_metrics();
    static const char *const expected[] = {"expired", "revoked", "session", "max_hold",
                                           "supervisor"};
    struct metrics_class *class = metrics_class(metrics, "n");
    char line[80];

    for (int i = 0; i < METRICS_REASONS; i++)
        for (int n = 0; n <= i; n++)
            metrics_lost(class, i);
    metrics_lost(class, 99); /* an unknown reason counts as an expiry */
    char *text = format_counters(metrics);

    for (int i = 0; i < METRICS_REASONS; i++) {
        snprintf(line, sizeof line, "pawl_lost_total{class=\"n\",reason=\"%s\"} %d\n", expected[i],
                 i ? i + 1 : 2);
        assert_non_null(strstr(text, line));
    }

    free(text);
    free(metrics);
}

/* --- process-wide metrics --- */

static int64_t sample_value(const char *series) {
    char *text = malloc(1 << 20);
    char *match;
    size_t length = pawl_metrics(text, 1 << 20);
    assert_int_equal(length, strlen(text));
    assert_int_equal(pawl_metrics(NULL, 0), length);
    match = strstr(text, series);
    int64_t n = match ? atoll(match + strlen(series)) : -1;
    free(text);
    return n;
}

static void test_lock_operations_update_the_metrics(void **state) {
    (void)state;
    pawl_client *client;
    pawl_lock *lock;
    pawl_lock *waiting;
    pawl_acquire_options try_once = PAWL_ACQUIRE_INIT;
    try_once.wait_ms = 0;
    assert_int_equal(pawl_open("mem:", NULL, &client, NULL), PAWL_OK);
    assert_int_equal(pawl_acquire(client, "lib:1", NULL, &lock, NULL), PAWL_OK);
    assert_int_equal(sample_value("pawl_locks_held{class=\"lib\"} "), 1);
    assert_int_equal(pawl_acquire(client, "lib:1", &try_once, &waiting, NULL), PAWL_EBUSY);
    assert_int_equal(pawl_acquire_async(client, "lib:1", NULL, NULL, &waiting, NULL), PAWL_OK);
    assert_int_equal(pawl_release(waiting, 0, NULL), PAWL_OK);
    assert_int_equal(pawl_release(lock, 1000, NULL), PAWL_OK);
    assert_int_equal(pawl_acquire(client, "lib:2", NULL, &lock, NULL), PAWL_OK);

    pawl_close(client); /* closes while a lock is held */
    assert_int_equal(sample_value("pawl_locks_held{class=\"lib\"} "), 0);
    assert_int_equal(sample_value("pawl_lock_waiters{class=\"lib\"} "), 0);
    assert_int_equal(sample_value("pawl_acquire_total{class=\"lib\",result=\"granted\"} "), 2);
    assert_int_equal(sample_value("pawl_acquire_total{class=\"lib\",result=\"cancelled\"} "), 1);
    assert_int_equal(sample_value("pawl_lock_acquisition_duration_seconds_count{class=\"lib\"} "),
                     2);
    assert_int_equal(sample_value("pawl_lock_held_duration_seconds_count{class=\"lib\"} "), 2);

    char small_buffer[8];
    assert_true(pawl_metrics(small_buffer, sizeof small_buffer) > sizeof small_buffer);
    assert_int_equal(strlen(small_buffer), 7);
}

/* Returns the gauges of the class "forked" as two decimal digits. */
static int held_and_waiting(void) {
    return (int)(10 * sample_value("pawl_locks_held{class=\"forked\"} ") +
                 sample_value("pawl_lock_waiters{class=\"forked\"} "));
}

static void test_forked_child_neither_holds_nor_waits(void **state) {
    (void)state;
    pawl_client *client;
    pawl_lock *lock;
    int status;
    assert_int_equal(pawl_open("mem:", NULL, &client, NULL), PAWL_OK);
    assert_int_equal(pawl_acquire(client, "forked", NULL, &lock, NULL), PAWL_OK);
    assert_int_equal(pawl_acquire_async(client, "forked", NULL, NULL, &lock, NULL), PAWL_OK);
    for (int i = 0; i < 20000 && held_and_waiting() != 11; i++)
        poll(NULL, 0, 1);

    pid_t child = fork();
    if (child == 0) {
        pawl_close(client);
        _exit(held_and_waiting());
    }
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
    assert_int_equal(held_and_waiting(), 11);
    pawl_close(client);
}

static void test_decimal_separator_ignores_the_locale(void **state) {
    (void)state;
    static const char *const comma_locales[] = {"de_DE.UTF-8", "de_DE.utf8", "fr_FR.UTF-8",
                                                "pt_BR.UTF-8"};
    const char *locale = NULL; /* the C locale is used if none is installed */
    for (size_t i = 0; i < sizeof comma_locales / sizeof *comma_locales && !locale; i++)
        locale = setlocale(LC_NUMERIC, comma_locales[i]);
    struct metrics *metrics = new_metrics();
    metrics_observe(&metrics_class(metrics, "n")->held, 1500);
    metrics_class(metrics, "n")->renewal_lag_us = 70;
    struct text out = {0};
    metrics_write(metrics, true, &out);
    char *text = text_finish(&out);
    setlocale(LC_NUMERIC, "C");
    assert_non_null(strstr(text, "_bucket{class=\"n\",le=\"0.001\"} 0\n"));
    assert_non_null(strstr(text, "_bucket{class=\"n\",le=\"0.5\"} 1\n"));
    assert_non_null(strstr(text, "_bucket{class=\"n\",le=\"86400\"} 1\n"));
    assert_non_null(strstr(text, "_sum{class=\"n\"} 0.001500\n"));
    assert_non_null(strstr(text, "pawl_renewal_lag_seconds{class=\"n\"} 0.000070\n"));

    free(text);
    free(metrics);
}

static char state_of_main(void) {
    char path[64];
    char text[256] = "";
    snprintf(path, sizeof path, "/proc/self/task/%d/stat", (int)getpid());
    FILE *file = fopen(path, "r");
    size_t n = file ? fread(text, 1, sizeof text - 1, file) : 0;
    if (file) fclose(file);
    const char *end = n ? strrchr(text, ')') : NULL;
    return end ? end[2] : 'S';
}

/* Holds the metrics mutex until the main thread blocks, either in its fork handler or in
 * waitpid. */
static void *hold_mutex(void *locked) {
    pthread_mutex_lock(&process_metrics.mutex);
    sem_post(locked);
    while (state_of_main() != 'S')
        sched_yield();
    pthread_mutex_unlock(&process_metrics.mutex);
    return NULL;
}

static void test_fork_does_not_deadlock_on_the_metrics_mutex(void **state) {
    (void)state;
    pthread_t thread;
    sem_t locked;
    int status;
    sem_init(&locked, 0, 0);
    assert_int_equal(pthread_create(&thread, NULL, hold_mutex, &locked), 0);
    pthread_detach(thread); /* ThreadSanitizer would report an unjoined thread in the child */

    sem_wait(&locked);
    pid_t child = fork();
    if (child == 0) {
        alarm(20);
        metrics_class(&process_metrics, "of the child");
        _exit(0);
    }

    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
    sem_destroy(&locked);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_class_is_the_name_prefix),
        cmocka_unit_test(test_excess_classes_are_counted_as_other),
        cmocka_unit_test(test_text_format_round_trips),
        cmocka_unit_test(test_malformed_lines_are_rejected),
        cmocka_unit_test(test_losses_are_counted_by_reason),
        cmocka_unit_test(test_decimal_separator_ignores_the_locale),
        cmocka_unit_test(test_fork_does_not_deadlock_on_the_metrics_mutex),
        cmocka_unit_test(test_forked_child_neither_holds_nor_waits),
        cmocka_unit_test(test_lock_operations_update_the_metrics)};
    return cmocka_run_group_tests_name("metrics", tests, NULL, NULL);
}
