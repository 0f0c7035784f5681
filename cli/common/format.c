#include "cli/common/format.h"
#include "base/duration.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

struct unit {
    const char *name;
    int64_t ms;
};

bool parse_duration(const char *text, int64_t *ret_ms) {
    return duration_parse(text, SECOND_MS, ret_ms);
}

bool parse_exit_code(const char *text, int *ret) {
    size_t length = strlen(text);
    if (length < 1 || length > 3 || strspn(text, "0123456789") != length || atoi(text) > 255)
        return false;

    *ret = atoi(text);
    return true;
}

void format_duration_option(int64_t ms, char *ret, size_t size) {
    if (ms && ms % HOUR_MS == 0)
        snprintf(ret, size, "%" PRId64 "h", ms / HOUR_MS);
    else if (ms % SECOND_MS == 0)
        snprintf(ret, size, "%" PRId64 "s", ms / SECOND_MS);
    else
        snprintf(ret, size, "%" PRId64 "ms", ms);
}

void format_duration(int64_t ms, char *ret, size_t size) {
    static const struct unit units[] = {
        {"d", DAY_MS}, {"h", HOUR_MS}, {"min", MINUTE_MS}, {"s", SECOND_MS}};
    if (ms < SECOND_MS) {
        snprintf(ret, size, "%" PRId64 " ms", ms < 0 ? 0 : ms);
        return;
    }

    const struct unit *unit = units;
    while (ms < unit->ms)
        unit++;

    const struct unit *smaller = unit + 1;
    int64_t remainder = unit->ms > SECOND_MS ? ms % unit->ms / smaller->ms : 0;
    if (remainder)
        snprintf(ret, size, "%" PRId64 " %s %" PRId64 " %s", ms / unit->ms, unit->name, remainder,
                 smaller->name);
    else
        snprintf(ret, size, "%" PRId64 " %s", ms / unit->ms, unit->name);
}

void format_time(int64_t wall_ms, char *ret, size_t size) {
    time_t seconds = wall_ms / SECOND_MS;
    struct tm date;
    char text[32];

    gmtime_r(&seconds, &date);
    strftime(text, sizeof text, "%Y-%m-%dT%H:%M:%S", &date);
    snprintf(ret, size, "%s.%03dZ", text, (int)(wall_ms % SECOND_MS));
}

void format_clock(int64_t wall_ms, char *ret, size_t size) {
    time_t seconds = wall_ms / SECOND_MS;
    time_t now = clock_wall_us() / 1000000;
    struct tm date, today;
    localtime_r(&seconds, &date);
    localtime_r(&now, &today);

    bool is_today = date.tm_year == today.tm_year && date.tm_yday == today.tm_yday;
    if (!strftime(ret, size, is_today ? "%H:%M:%S" : "%Y-%m-%d %H:%M:%S", &date) && size) *ret = 0;
}
