#include "cli/common/format.h"
#include "os/clock.h"
#include <ctype.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define SECOND_MS INT64_C(1000)
#define MINUTE_MS (60 * SECOND_MS)
#define HOUR_MS (60 * MINUTE_MS)
#define DAY_MS (24 * HOUR_MS)
#define TEN_YEARS_MS (10 * 366 * DAY_MS)

/* Decimal places after the ninth are ignored. */
#define FRACTION_SCALE_MAX 1000000000

struct unit {
    const char *name;
    int64_t ms;
};

/* Returns the length of a unit in milliseconds, or 0 if the unit is unknown. */
static int64_t parse_unit(const char *text) {
    static const struct unit units[] = {
        {"ms", 1},        {"s", SECOND_MS}, {"", SECOND_MS},
        {"m", MINUTE_MS}, {"h", HOUR_MS},   {"d", DAY_MS},
    };
    for (size_t i = 0; i < sizeof units / sizeof *units; i++)
        if (strcmp(text, units[i].name) == 0) return units[i].ms;
    return 0;
}

bool parse_duration(const char *text, int64_t *ret_ms) {
    const char *cursor = text;
    int64_t whole = 0;
    for (; isdigit((unsigned char)*cursor); cursor++) {
        whole = whole * 10 + (*cursor - '0');
        if (whole > TEN_YEARS_MS) return false;
    }

    int64_t fraction = 0;
    int64_t scale = 1;
    if (*cursor == '.') {
        cursor++;
        if (!isdigit((unsigned char)*cursor)) return false;
        for (; isdigit((unsigned char)*cursor); cursor++) {
            if (scale >= FRACTION_SCALE_MAX) continue;
            fraction = fraction * 10 + (*cursor - '0');
            scale *= 10;
        }
    }

    int64_t unit_ms = parse_unit(cursor);
    if (cursor == text || !unit_ms || whole > TEN_YEARS_MS / unit_ms) return false;

    int64_t ms = whole * unit_ms + (fraction * unit_ms + scale - 1) / scale;
    if (ms > TEN_YEARS_MS) return false;
    *ret_ms = ms;
    return true;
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
