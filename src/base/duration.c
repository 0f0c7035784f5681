#include "base/duration.h"
#include <ctype.h>
#include <string.h>

#define TEN_YEARS_MS (10 * 366 * DAY_MS)

/* Decimal places after the ninth are ignored. */
#define FRACTION_SCALE_MAX 1000000000

/* The value is whole + fraction / scale. */
struct decimal {
    int64_t whole;
    int64_t fraction;
    int64_t scale;
};

/* Returns the end of the number, or NULL if it is missing or too large. */
static const char *read_decimal(const char *text, struct decimal *number) {
    const char *cursor = text;
    *number = (struct decimal){.scale = 1};
    for (; isdigit((unsigned char)*cursor); cursor++) {
        number->whole = number->whole * 10 + (*cursor - '0');
        if (number->whole > TEN_YEARS_MS) return NULL;
    }
    if (*cursor != '.') return cursor == text ? NULL : cursor;

    cursor++;
    if (!isdigit((unsigned char)*cursor)) return NULL;
    for (; isdigit((unsigned char)*cursor); cursor++) {
        if (number->scale >= FRACTION_SCALE_MAX) continue;
        number->fraction = number->fraction * 10 + (*cursor - '0');
        number->scale *= 10;
    }
    return cursor;
}

/* Advances *cursor past a unit. Returns its length in milliseconds, or 0 if it is unknown. */
static int64_t read_unit(const char **cursor) {
    static const struct {
        const char *name;
        int64_t ms;
    } units[] = {{"ms", 1}, {"s", SECOND_MS}, {"m", MINUTE_MS}, {"h", HOUR_MS}, {"d", DAY_MS}};

    for (size_t i = 0; i < sizeof units / sizeof *units; i++) {
        size_t length = strlen(units[i].name);
        if (strncmp(*cursor, units[i].name, length) != 0) continue;
        *cursor += length;
        return units[i].ms;
    }
    return 0;
}

bool duration_parse(const char *text, int64_t default_unit_ms, int64_t *ret_ms) {
    const char *cursor = text;
    int64_t ms = 0;
    do {
        struct decimal number;
        bool is_first = cursor == text;
        cursor = read_decimal(cursor, &number);
        if (!cursor) return false;

        /* The default unit applies only to a lone number. In "1h30", it would not be the unit that
         * the writer means. */
        int64_t unit_ms = is_first && !*cursor ? default_unit_ms : read_unit(&cursor);
        if (!unit_ms || number.whole > TEN_YEARS_MS / unit_ms) return false;

        ms += number.whole * unit_ms;
        ms += (number.fraction * unit_ms + number.scale - 1) / number.scale;
        if (ms > TEN_YEARS_MS) return false;
    } while (*cursor);

    *ret_ms = ms;
    return true;
}
