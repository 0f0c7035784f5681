/* The model of periods and records, in virtual time. */
#include "base/period.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <cmocka.h>

#define SECOND_MS INT64_C(1000)
#define MINUTE_MS (60 * SECOND_MS)
#define HOUR_MS (60 * MINUTE_MS)
#define DAY_MS (24 * HOUR_MS)
#define NEW_YEAR_MS INT64_C(1798761600000) /* 2027-01-01T00:00:00Z */
#define YEAR_MINUTES (365 * 24 * 60)

static void test_length_must_divide_a_day(void **state) {
    (void)state;
    setenv("TZ", "UTC", 1);
    assert_int_equal(period_check(SECOND_MS, 0, NULL), PAWL_OK);
    assert_int_equal(period_check(DAY_MS, DAY_MS - SECOND_MS, NULL), PAWL_OK);

    const int64_t invalid[] = {-HOUR_MS, 500, 7 * HOUR_MS, 2 * DAY_MS};
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        assert_int_equal(period_check(invalid[i], 0, NULL), PAWL_EINVALID);
        assert_int_equal(period_check(HOUR_MS, invalid[i], NULL), PAWL_EINVALID);
    }
    assert_int_equal(period_check(0, 0, NULL), PAWL_EINVALID);
}

static void test_a_zone_that_cannot_be_loaded_is_named(void **state) {
    (void)state;
    const char *const valid[] = {"", ":Europe/Berlin", "Etc/GMT+5", "CET-1CEST,M3.5.0,M10.5.0/3",
                                 "<+03>-3"};
    for (size_t i = 0; i < sizeof valid / sizeof *valid; i++) {
        setenv("TZ", valid[i], 1);
        assert_int_equal(period_check(HOUR_MS, 0, NULL), PAWL_OK);
    }

    const char *const invalid[] = {"Europe/Berln", "Europe", "PDT",
                                   "PST8PDT",      "+02:00", "/dev/null"};
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        pawl_error error = PAWL_ERROR_INIT;
        setenv("TZ", invalid[i], 1);
        assert_int_equal(period_check(HOUR_MS, 0, &error), PAWL_EINVALID);
        assert_non_null(strstr(error.message, invalid[i]));
    }
}

static void test_periods_follow_the_local_clock(void **state) {
    (void)state;
    static const struct {
        const char *zone;
        int64_t now_s;
        int64_t length_ms;
        int64_t offset_ms;
        const char *id;
        int64_t duration_ms;
    } rows[] = {
        {"UTC", 1798761599, HOUR_MS, 0, "2026-12-31T23:00:00Z", HOUR_MS},
        {"UTC", 1798761600, DAY_MS, 12 * HOUR_MS, "2026-12-31T12:00:00Z", DAY_MS},
        {"Asia/Kathmandu", 1798761600, HOUR_MS, 0, "2027-01-01T05:00:00+05:45", HOUR_MS},
        /* These are the first seconds after a change of the clock. */
        {"Europe/Berlin", 1806195600, 2 * HOUR_MS, 0, "2027-03-28T03:00:00+02:00", HOUR_MS},
        {"Europe/Berlin", 1806195600, 6 * HOUR_MS, 0, "2027-03-28T00:00:00+01:00", 5 * HOUR_MS},
        {"Europe/Berlin", 1824944400, 2 * HOUR_MS, 0, "2027-10-31T02:00:00+01:00", 2 * HOUR_MS},
        {"America/Havana", 1825563600, DAY_MS, 0, "2027-11-07T00:00:00-04:00", 25 * HOUR_MS},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        setenv("TZ", rows[i].zone, 1);
        pawl_period period =
            period_containing(rows[i].now_s * 1000, rows[i].length_ms, rows[i].offset_ms);
        assert_string_equal(period.id, rows[i].id);
        assert_int_equal(period.end_ms - period.start_ms, rows[i].duration_ms);
    }
}

static void test_only_the_run_of_another_host_or_of_the_same_start_is_done(void **state) {
    (void)state;
    static const struct {
        int64_t start_ms; /* after the start in the record, which is at 00:10 */
        int64_t waited_ms;
        const char *host;
        enum period_verdict verdict;
    } rows[] = {
        {5 * SECOND_MS, 0, "a", PERIOD_DONE},
        {MINUTE_MS, 0, "a", PERIOD_REPEATED},
        {-MINUTE_MS, 0, "a", PERIOD_REPEATED},
        {MINUTE_MS, 2 * HOUR_MS, "b", PERIOD_DONE},
        {HOUR_MS, HOUR_MS, "a", PERIOD_DUE},
        {HOUR_MS, HOUR_MS + 1, "a", PERIOD_EXPIRED},
        {-HOUR_MS, 0, "b", PERIOD_OVERTAKEN},
        {-5 * HOUR_MS, 5 * HOUR_MS, "b", PERIOD_OVERTAKEN},
        {-5 * HOUR_MS, 0, "b", PERIOD_FUTURE},
        {29 * MINUTE_MS, 0, "b", PERIOD_DONE},
        {49 * MINUTE_MS, 0, "b", PERIOD_REPEATED},
    };
    struct period_record last = {NEW_YEAR_MS, NEW_YEAR_MS + HOUR_MS, NEW_YEAR_MS + 10 * MINUTE_MS,
                                 "a"};
    setenv("TZ", "UTC", 1);
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        pawl_period period = period_containing(last.now_ms + rows[i].start_ms, HOUR_MS, 0);
        int64_t clock_ms = period.now_ms + rows[i].waited_ms;
        assert_int_equal(period_judge(&period, rows[i].host, &last, clock_ms), rows[i].verdict);
    }
}

/* --- a year of crontab lines --- */

static const struct job {
    const char *line; /* the fields are *, a step, a range, or a list of two numbers */
    int64_t length_ms;
    int64_t offset_ms;
    int64_t early_ms; /* the scheduler's clock can be ahead of the host's by this much */
} jobs[] = {
    {"*/5 * * * *", 5 * MINUTE_MS, 0, 0},
    {"*/7 * * * *", 4 * MINUTE_MS, 0, 0},
    {"*/15 * * * *", 15 * MINUTE_MS, 0, 0},
    {"0 * * * *", HOUR_MS, 0, 0},
    {"0 * * * *", HOUR_MS, -MINUTE_MS, 5 * SECOND_MS},
    {"0 * * * *", HOUR_MS, 30 * MINUTE_MS, 0},
    {"0 */2 * * *", 2 * HOUR_MS, -MINUTE_MS, 5 * SECOND_MS},
    {"17 * * * *", HOUR_MS, 0, 5 * SECOND_MS},
    {"45 * * * *", HOUR_MS, 40 * MINUTE_MS, 5 * SECOND_MS},
    {"30 0-6 * * *", HOUR_MS, 30 * MINUTE_MS, 0},
    {"0 */2 * * *", 2 * HOUR_MS, 0, 0},
    {"0 */3 * * *", 3 * HOUR_MS, 0, 0},
    {"0 */5 * * *", 4 * HOUR_MS, 0, 0},
    {"0 */6 * * *", 6 * HOUR_MS, 0, 0},
    {"0 0,12 * * *", 12 * HOUR_MS, 0, 0},
    {"0 9,17 * * *", 12 * HOUR_MS, 0, 0},
    {"0 9,17 * * *", 8 * HOUR_MS, 0, 0},
    {"0 9-17 * * 1-5", HOUR_MS, 0, 0},
    {"0 0 * * *", DAY_MS, 0, 0},
    {"0 0 * * *", DAY_MS, -MINUTE_MS, 5 * SECOND_MS},
    {"30 2 * * *", DAY_MS, 0, 0},
    {"30 2 * * *", DAY_MS, 150 * MINUTE_MS, 0},
    {"55 23 * * *", DAY_MS, 0, 0},
    {"55 23 * * *", DAY_MS, 12 * HOUR_MS, 0},
    {"0 2 * * 0", DAY_MS, 0, 0},
    {"0 6 * * 1-5", DAY_MS, 0, 0},
    {"0 0 1 * *", DAY_MS, 0, 0},
};

/* They differ only at a change of the clock. */
enum scheduler {
    VIXIE, /* makes up for a skipped fixed time at once, and repeats only times with a wildcard */
    ONCE,  /* starts a repeated time once, and drops a skipped one, as systemd's timers do */
    N_SCHEDULERS
};

struct schedule {
    uint64_t minutes, hours, days, weekdays;
    bool has_wildcard;
};

static uint64_t parse_field(const char *text) {
    int first = 0, last = 63, step = 1;
    if (sscanf(text, "%d,%d", &first, &last) == 2)
        step = last - first;
    else if (sscanf(text, "%d-%d", &first, &last) == 1)
        last = first;
    sscanf(text, "*/%d", &step);

    uint64_t set = 0;
    for (int i = first; i <= last; i += step)
        set |= UINT64_C(1) << i;
    return set;
}

static struct schedule parse_line(const char *line) {
    char minute[8], hour[8], day[8], weekday[8];
    assert_int_equal(sscanf(line, "%7s %7s %7s * %7s", minute, hour, day, weekday), 4);
    return (struct schedule){parse_field(minute), parse_field(hour), parse_field(day),
                             parse_field(weekday), *minute == '*' || *hour == '*'};
}

static bool matches(const struct schedule *schedule, int64_t local_minute) {
    if (!(schedule->minutes >> local_minute % 60 & schedule->hours >> local_minute / 60 % 24 & 1))
        return false;

    time_t at = local_minute * 60;
    struct tm date;
    gmtime_r(&at, &date);
    return schedule->days >> date.tm_mday & schedule->weekdays >> date.tm_wday & 1;
}

/* `latest` is the highest value that the local clock has shown before `minute`. */
static bool is_started(enum scheduler scheduler, const struct schedule *schedule, int64_t minute,
                       int64_t latest) {
    if (scheduler == ONCE) return minute > latest && matches(schedule, minute);
    if (schedule->has_wildcard) return matches(schedule, minute);

    while (++latest <= minute)
        if (matches(schedule, latest)) return true;
    return false;
}

/* Three hosts start the job a little late by their own clocks, which are off by up to 5 s. They get
 * the lock in any order. The first must run the job, and the others must find it done. */
static void start_hosts(const struct job *job, int64_t due_ms, struct period_record *record) {
    static const char *const hosts[] = {"a", "b", "c"};
    long first = lrand48();
    for (int i = 0; i < 3; i++) {
        const char *host = hosts[(first + i) % 3];
        int64_t now_ms = due_ms - job->early_ms + lrand48() % (10 * SECOND_MS);
        int64_t clock_ms = now_ms + i * 20 * SECOND_MS + lrand48() % (10 * SECOND_MS);
        pawl_period period = period_containing(now_ms, job->length_ms, job->offset_ms);

        enum period_verdict verdict = period_judge(&period, host, record, clock_ms);
        if (verdict != (i == 0 ? PERIOD_DUE : PERIOD_DONE))
            fail_msg("%s in %s: verdict %d for host %d at %lld", job->line, getenv("TZ"), verdict,
                     i, (long long)now_ms);
        if (i > 0) continue;

        *record = (struct period_record){period.start_ms, period.end_ms, now_ms, ""};
        strcpy(record->host, host);
    }
}

/* The first and the last day of the year count too. */
static bool is_near_change(const int64_t *clock, int i) {
    enum { DAY = 24 * 60 };
    return i < DAY || i + DAY >= YEAR_MINUTES || clock[i + DAY] - clock[i - DAY] != 2 * DAY;
}

/* Only the long tier runs frequent jobs on ordinary days. */
static void check_year(const struct job *job, enum scheduler scheduler, const int64_t *clock) {
    struct schedule schedule = parse_line(job->line);
    struct period_record record = {0};
    int64_t latest = clock[0] - 1;
    const char *tier = getenv("PAWL_TEST_FULL");
    bool is_full = job->length_ms >= 6 * HOUR_MS || (tier && *tier);
    int starts = 0;

    for (int i = 0; i < YEAR_MINUTES; i++) {
        bool is_covered = is_full || is_near_change(clock, i);
        if (is_covered && is_started(scheduler, &schedule, clock[i], latest)) {
            start_hosts(job, NEW_YEAR_MS + i * MINUTE_MS, &record);
            starts++;
        }
        if (clock[i] > latest) latest = clock[i];
    }
    assert_true(starts >= 9);
}

/* Guarantees: run-9 */
static void test_every_start_of_a_year_runs_once(void **state) {
    (void)state;
    static const char *const zones[] = {"UTC",
                                        "Europe/London",
                                        "Europe/Berlin",
                                        "America/Chicago",
                                        "America/New_York",
                                        "America/Santiago",
                                        "America/Havana",
                                        "Australia/Lord_Howe",
                                        "Asia/Kolkata",
                                        "Asia/Kathmandu"};
    static int64_t clock[YEAR_MINUTES]; /* the local time of each minute, in minutes */

    for (size_t zone = 0; zone < sizeof zones / sizeof *zones; zone++) {
        setenv("TZ", zones[zone], 1);
        assert_int_equal(period_check(HOUR_MS, 0, NULL), PAWL_OK);
        tzset();
        for (int i = 0; i < YEAR_MINUTES; i++) {
            time_t at = NEW_YEAR_MS / 1000 + i * 60;
            struct tm local;
            clock[i] = (at + localtime_r(&at, &local)->tm_gmtoff) / 60;
        }

        for (size_t job = 0; job < sizeof jobs / sizeof *jobs; job++)
            for (enum scheduler scheduler = VIXIE; scheduler < N_SCHEDULERS; scheduler++)
                check_year(&jobs[job], scheduler, clock);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_length_must_divide_a_day),
        cmocka_unit_test(test_a_zone_that_cannot_be_loaded_is_named),
        cmocka_unit_test(test_periods_follow_the_local_clock),
        cmocka_unit_test(test_only_the_run_of_another_host_or_of_the_same_start_is_done),
        cmocka_unit_test(test_every_start_of_a_year_runs_once),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
