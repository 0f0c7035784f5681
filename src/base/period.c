#include "base/period.h"
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

enum { DAY_S = 24 * 3600, DAY_MS = DAY_S * 1000 };

bool period_is_valid_length(int64_t length_ms) {
    return length_ms > 0 && length_ms % 1000 == 0 && DAY_MS % length_ms == 0;
}

static long local_offset_s(time_t at) {
    struct tm local = {0};
    localtime_r(&at, &local);
    return local.tm_gmtoff;
}

static time_t local_day(time_t at) {
    return (at + local_offset_s(at)) / DAY_S;
}

/* Returns the first second in (low, high] that belongs to `day` or a later one. mktime is not used,
 * because its result is unspecified where daylight saving time skips or repeats midnight. */
static time_t find_day_start(time_t day, time_t low, time_t high) {
    while (high - low > 1) {
        time_t middle = low + (high - low) / 2;
        if (local_day(middle) >= day)
            high = middle;
        else
            low = middle;
    }
    return high;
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

pawl_period period_containing(int64_t now_ms, int64_t length_ms) {
    time_t now = now_ms / 1000;
    time_t start = now - now % (length_ms / 1000);
    time_t end = start + length_ms / 1000;
    long offset_s = 0;

    if (length_ms == DAY_MS) {
        tzset();
        time_t today = local_day(now);
        start = find_day_start(today, now - 2 * DAY_S, now);
        end = find_day_start(today + 1, now, now + 2 * DAY_S);
        offset_s = local_offset_s(start);
    }

    pawl_period period = PAWL_PERIOD_INIT;
    period.now_ms = now_ms;
    period.start_ms = (int64_t)start * 1000;
    period.end_ms = (int64_t)end * 1000;
    format_rfc3339(start, offset_s, period.id, sizeof period.id);
    return period;
}
