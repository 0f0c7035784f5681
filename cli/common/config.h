/* The configuration file, an INI file with profiles. See pawl.conf(5).
 *
 * If PAWL_CONFIG is set, only that file is read. Otherwise the user's file overrides
 * /etc/pawl/config. Unknown keys are errors, and a file that contains a password must not be
 * readable by other users. */
#ifndef PAWL_CLI_COMMON_CONFIG_H
#define PAWL_CLI_COMMON_CONFIG_H
#include <stdbool.h>
#include <stdint.h>

enum { CONFIG_TTL_MIN_MS = 100, CONFIG_TTL_MAX_MS = 24 * 3600 * 1000 };

struct config {
    char *url;           /* includes the password and TLS parameters, or NULL if unset */
    char *file;          /* the file that set the URL */
    char *label;         /* NULL if unset */
    int64_t ttl_ms;      /* 0 if unset */
    int for_correctness; /* -1 if unset */
    int log_json;        /* -1 if unset */
};
#define CONFIG_INIT {.for_correctness = -1, .log_json = -1}

/* Reads the defaults above the first section, then applies `profile` unless it is NULL. The profile
 * must exist and have a URL. Returns 0, or logs an error and returns the exit code. */
int config_read(const char *profile, struct config *ret);

/* Like config_read without a profile, for a caller that has its own URL. */
int config_read_defaults(struct config *ret);

void config_free(struct config *config);
#endif
