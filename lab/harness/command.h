/* Exit statuses, argument parsing and output helpers for the subcommands of pawl-lab. */
#ifndef PAWL_LAB_HARNESS_COMMAND_H
#define PAWL_LAB_HARNESS_COMMAND_H
#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

enum {
    LAB_OK = 0,
    LAB_VIOLATION = 1, /* a guarantee was violated, or a scenario had an unexpected result */
    LAB_FAILED = 125,  /* no result, because of a usage error, bad input or a missing service */
};

/* Prints an error message to stderr and returns LAB_FAILED. */
int lab_error(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Reports a ':' or '?' result of getopt_long for `argument`. Returns LAB_FAILED. */
int lab_option_error(int result, const char *argument);

/* Checks that an output file can be written, so that a long run does not fail at its end.
 * Returns LAB_OK, or prints an error and returns LAB_FAILED. */
int lab_check_writable(const char *path);

/* Parses a non-negative duration with the unit us, ms, s (the default), m or h. */
bool lab_parse_duration(const char *text, int64_t *ret_ns);

/* Parses a decimal integer between `min` and `max`, inclusive. */
bool lab_parse_int(const char *text, int64_t min, int64_t max, int64_t *ret);

/* These parse getopt's `optarg`. They return LAB_OK, or print an error and return LAB_FAILED. */
int lab_option_int(const char *option, int min, int max, int *ret);
int lab_option_duration(const char *option, int64_t *ret_ns);

/* Prints `json` to stdout as one line and frees it. `flags` are passed to json_dumpf. */
void lab_print_json(json_t *json, size_t flags);

/* Flushes stdout. Returns `status`, or LAB_FAILED if any output was lost. */
int lab_finish_output(int status);

/* Raises the limit on open descriptors as far as permitted. */
void lab_raise_fd_limit(void);
#endif
