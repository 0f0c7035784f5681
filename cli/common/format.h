/* Parsing and formatting of durations, times and exit codes. */
#ifndef PAWL_CLI_COMMON_FORMAT_H
#define PAWL_CLI_COMMON_FORMAT_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* A buffer of this size holds the result of any format function. */
enum { FORMAT_SIZE = 40 };

/* Like duration_parse, with seconds as the default unit. */
bool parse_duration(const char *text, int64_t *ret_ms);

/* Parses a number from 0 to 255. */
bool parse_exit_code(const char *text, int *ret);

/* Formats a duration in the syntax of parse_duration: "100ms", "15s", "24h". */
void format_duration_option(int64_t ms, char *ret, size_t size);

/* Formats a duration for display: "4 min 12 s", "3 s", "250 ms". */
void format_duration(int64_t ms, char *ret, size_t size);

/* Formats a Unix time in UTC: "2026-11-30T14:03:07.250Z". */
void format_time(int64_t wall_ms, char *ret, size_t size);

/* Formats a Unix time in the local time zone: "14:01:07". The date is added unless it is today. */
void format_clock(int64_t wall_ms, char *ret, size_t size);
#endif
