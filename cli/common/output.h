/* Exit codes, log messages and results.
 *
 * Only results go to stdout. Messages go to stderr as "pawl: NAME: text", or as one JSON object per
 * line with --log json. */
#ifndef PAWL_CLI_COMMON_OUTPUT_H
#define PAWL_CLI_COMMON_OUTPUT_H
#include "base/text.h"
#include "cli/common/format.h"
#include "cli/common/jsonl.h"
#include "pawl.h"
#include <stdio.h>

/* The exit codes of pawl itself, as documented in pawl(1). */
enum {
    EXIT_TICKET = 117,      /* the ticket is no longer valid */
    EXIT_SKIPPED = 118,     /* --once-per dropped a start that no other host has run */
    EXIT_REFUSED = 119,     /* the request is unsafe or unsupported in this setup */
    EXIT_UNREACHABLE = 120, /* an outage, after which a script may run its job unlocked */
    EXIT_STALE = 121,       /* a fence rejected a stale token */
    EXIT_LOST = 122,        /* the lock was lost or could not be verified */
    EXIT_BUSY = 123,        /* the lock is held, and -n was given */
    EXIT_TIMEOUT = 124,     /* the -w timeout expired */
    EXIT_FAILED = 125,      /* any other failure, including usage errors and denied access */
    EXIT_CANNOT_EXEC = 126,
    EXIT_NOT_FOUND = 127
};

/* Maps a PAWL_E* code to an exit code. */
int exit_code(int pawl_code);

/* parse_options sets these from -v, -q and --log. */
struct log_settings {
    bool verbose;
    bool quiet;
    bool json;
};
extern struct log_settings log_settings;

/* Logs an error, even with -q, and returns `code`. In all log functions, `name` is the lock or
 * path and may be NULL. */
int log_error(int code, const char *name, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Logs a library error and returns its exit code. */
int log_pawl_error(const char *name, const pawl_error *error);

/* These two log nothing with -q. */
void log_warning(const char *name, const char *format, ...) __attribute__((format(printf, 2, 3)));
void log_info(const char *name, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Logs only with -v. */
void log_verbose(const char *name, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Consumes `value` and prints it as one line on stdout. After a failure, flush_stdout fails too. */
void print_json_line(json_t *value);

/* Prints untrusted text. Bytes that are unsafe on a terminal are written as \xNN. */
void print_escaped(FILE *file, const char *text);
void add_escaped(struct text *out, const char *text);

/* Prints `prefix` and `text` as one line on stdout. On a terminal, the text wraps at `separator`
 * and is indented by the width of the prefix. Other output is not wrapped, so that grep works. */
void print_wrapped(const char *prefix, const char *text, const char *separator);

/* Flushes stdout and logs a write error. Returns false if any output has been lost so far. */
bool flush_stdout(const char *name);

/* Returns whether `fd` is a terminal and neither NO_COLOR nor TERM disables colors. */
bool use_color(int fd);

/* Logs that the portable build lacks a subcommand, and returns the exit code. */
int log_needs_linux(const char *subcommand);
#endif
