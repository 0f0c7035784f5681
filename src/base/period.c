#include "base/period.h"
#include "base/error.h"
#include "os/compat.h"
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { DAY_S = 24 * 3600, DAY_MS = DAY_S * 1000 };

/* --- the time zone --- */

static bool is_zone_file(const char *path) {
    char magic[4] = "";
    FILE *file = fopen(path, "re");
    if (!file) return false;

    size_t length = fread(magic, 1, sizeof magic, file);
    fclose(file);
    return length == sizeof magic && memcmp(magic, "TZif", sizeof magic) == 0;
}

/* Recognizes the values of TZ that need no file: UTC, and rules such as JST-9 or <+03>-3. */
static bool is_zone_rule(const char *zone) {
    if (!*zone || !strcmp(zone, "UTC") || !strcmp(zone, "Etc/UTC") || !strcmp(zone, "GMT"))
        return true;

    char name[16];
    char offset[2];
    return (sscanf(zone, "<%15[^>]>%1[-+0-9]", name, offset) == 2 ||
            sscanf(zone, "%15[A-Za-z]%1[-+0-9]", name, offset) == 2) &&
           strlen(name) >= 3;
}

/* For a value such as PST8PDT, glibc reads the file of that name. musl takes it for a rule without
 * dates, and applies summer time all year. Such a value is refused, because clients would disagree
 * about the period. */
static bool lacks_summer_dates(const char *zone) {
    char summer[2];
    return sscanf(zone, "%*[A-Za-z]%*[-+0-9:]%1[A-Za-z]", summer) == 1 && !strchr(zone, ',');
}

/* tzset reports no errors. It uses UTC if it cannot load the zone, so this repeats its search. */
static int check_zone(pawl_error *error) {
    const char *zone = getenv("TZ");
    const char *directory = COMPAT_TZSET_READS_TZDIR ? getenv("TZDIR") : NULL;
    char path[PATH_MAX] = "";
    char target[256] = "";
    if (!directory || !*directory) directory = "/usr/share/zoneinfo";

    if (!zone) {
        /* A system without this link uses UTC on purpose. */
        if (readlink("/etc/localtime", target, sizeof target - 1) < 0) return PAWL_OK;
        zone = "/etc/localtime";
    }
    if (lacks_summer_dates(zone))
        return error_set(error, PAWL_EINVALID, NULL,
                         "C libraries disagree about the time zone '%.100s', so clients could use "
                         "different periods; use a name such as America/New_York",
                         zone);

    if (*zone == ':') zone++;
    if (*zone == '/')
        snprintf(path, sizeof path, "%s", zone);
    else
        snprintf(path, sizeof path, "%s/%s", directory, zone);
    if (is_zone_rule(zone) || is_zone_file(path)) return PAWL_OK;

    return error_set(error, PAWL_EINVALID, NULL,
                     "cannot load the time zone '%.100s' from %.200s, and periods follow the local "
                     "clock; correct the name, or install tzdata",
                     *target ? target : zone, path);
}

int period_check(int64_t length_ms, int64_t offset_ms, pawl_error *error) {
    if (length_ms <= 0 || length_ms % 1000 != 0 || DAY_MS % length_ms != 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "a period must be whole seconds and divide 24h; choose one that fits into "
                         "the shortest gap between two starts, such as 24h for a weekly or monthly "
                         "job, 4h for '0 */5', or 4m for '*/7'");
    if (offset_ms % 1000 != 0 || offset_ms <= -length_ms || offset_ms >= length_ms)
        return error_set(error, PAWL_EINVALID, NULL,
                         "the offset must be whole seconds, and shorter than the period");
    return check_zone(error);
}

/* --- periods --- */

static long local_offset_s(time_t at) {
    struct tm local = {0};
    localtime_r(&at, &local);
    return local.tm_gmtoff;
}

/* Returns the second in (low, high] at which the clock changes. mktime is not used, because its
 * result is unspecified for a time that is skipped or repeated. */
static time_t find_clock_change(time_t low, time_t high) {
    long before_s = local_offset_s(low);
    while (high - low > 1) {
        time_t middle = low + (high - low) / 2;
        if (local_offset_s(middle) == before_s)
            low = middle;
        else
            high = middle;
    }
    return high;
}

/* Returns when the first period after `after` begins. */
static time_t next_boundary(time_t after, time_t length_s, time_t offset_s) {
    long before_s = local_offset_s(after);
    time_t boundary = after + length_s - (after + before_s - offset_s) % length_s;
    long after_s = local_offset_s(boundary);
    if (after_s == before_s) return boundary;

    /* The clock changes first, and now shows the boundary's time at another moment. */
    time_t change = find_clock_change(after, boundary);
    boundary += before_s - after_s;
    if (boundary <= change) return change;

    /* A clock that was set back can reach an earlier multiple again. */
    return length_s == DAY_S ? boundary : change + (boundary - change) % length_s;
}

static void format_rfc3339(time_t at, long offset_s, char *ret, size_t size) {
    time_t shifted = at + offset_s;
    struct tm fields = {0};
    gmtime_r(&shifted, &fields);

    size_t length = strftime(ret, size, "%Y-%m-%dT%H:%M:%S", &fields);
    long minutes = labs(offset_s) / 60;
    if (offset_s == 0)
        snprintf(ret + length, size - length, "Z");
    else
        snprintf(ret + length, size - length, "%c%02ld:%02ld", offset_s < 0 ? '-' : '+',
                 minutes / 60, minutes % 60);
}

pawl_period period_containing(int64_t now_ms, int64_t length_ms, int64_t offset_ms) {
    if (offset_ms < 0) return period_containing(now_ms - offset_ms, length_ms, 0);

    time_t now = now_ms / 1000;
    time_t length_s = length_ms / 1000;
    tzset();

    /* No period lasts for two lengths, so the search passes an earlier boundary first. */
    time_t start = now - 4 * length_s;
    time_t end = start;
    while (end <= now) {
        start = end;
        end = next_boundary(start, length_s, offset_ms / 1000);
    }

    pawl_period period = PAWL_PERIOD_INIT;
    period.now_ms = now_ms;
    period.start_ms = (int64_t)start * 1000;
    period.end_ms = (int64_t)end * 1000;
    period.length_ms = length_ms;
    format_rfc3339(start, local_offset_s(start), period.id, sizeof period.id);
    return period;
}

/* --- records --- */

enum period_verdict period_judge(const pawl_period *period, const char *host,
                                 const struct period_record *last, int64_t clock_ms) {
    /* The start is compared, and not its period, in case the hosts disagree about boundaries. */
    if (period->now_ms >= last->end_ms)
        return clock_ms - period->now_ms > period->length_ms ? PERIOD_EXPIRED : PERIOD_DUE;
    if (period->now_ms < last->start_ms)
        return last->start_ms - clock_ms > period->length_ms ? PERIOD_FUTURE : PERIOD_OVERTAKEN;

    int64_t apart_ms = llabs(period->now_ms - last->now_ms);
    if (apart_ms < PERIOD_SAME_START_MS) return PERIOD_DONE;

    bool is_other_host = strcmp(host, last->host) != 0;
    return is_other_host && apart_ms < period->length_ms / 2 ? PERIOD_DONE : PERIOD_REPEATED;
}
