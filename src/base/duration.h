/* Durations in options, configuration files and URLs. */
#ifndef PAWL_BASE_DURATION_H
#define PAWL_BASE_DURATION_H
#include <stdbool.h>
#include <stdint.h>

#define SECOND_MS INT64_C(1000)
#define MINUTE_MS (60 * SECOND_MS)
#define HOUR_MS (60 * MINUTE_MS)
#define DAY_MS (24 * HOUR_MS)

/* Parses "250ms", "1.5s", "2m", "1h", "1d" or a sum such as "1h30m", and rounds each term up to
 * milliseconds. A plain number has the default unit. Returns false if the text is malformed,
 * negative or longer than 10 years. */
bool duration_parse(const char *text, int64_t default_unit_ms, int64_t *ret_ms);
#endif
