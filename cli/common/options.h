/* Command-line parsing. Each subcommand describes its options and operands in a table.
 * parse_options validates the arguments, prints --help, reads the configuration and selects the
 * URL. */
#ifndef PAWL_CLI_COMMON_OPTIONS_H
#define PAWL_CLI_COMMON_OPTIONS_H
#include "cli/common/output.h"

/* The kind of an option determines the type of its target. */
enum option_kind {
    OPT_ON,       /* bool, set to true */
    OPT_OFF,      /* bool, set to false */
    OPT_TEXT,     /* const char *, points into argv */
    OPT_ONCE,     /* like OPT_TEXT, but starts as NULL and must not be repeated */
    OPT_TICKET,   /* const char *, the original of a ticket, or the value of env:VARIABLE */
    OPT_LIST,     /* struct option_list, to which each occurrence adds a value */
    OPT_DURATION, /* int64_t milliseconds from min to max, where a max of 0 means 10 years */
    OPT_NUMBER,   /* int64_t from min to max */
    OPT_EXIT_CODE /* int from 0 to 255 */
};

enum { OPTION_LIST_MAX = PAWL_MAX_NAMES };

struct option_list {
    const char *values[OPTION_LIST_MAX];
    int count;
};

struct option_spec {
    const char *names; /* "w wait timeout" defines -w, --wait and --timeout */
    enum option_kind kind;
    void *target;
    int64_t min;
    int64_t max;
};

/* Groups of shared options. Every subcommand also accepts -v, -q, --log and --help. */
enum {
    COMMON_URL = 1,  /* --url */
    COMMON_LOCK = 2, /* --ttl, --label, --for */
    COMMON_JSON = 4  /* --json */
};

struct common_options {
    const char *url;        /* never NULL with COMMON_URL */
    const char *url_source; /* "-u", "PAWL_URL", "default", or the path of a configuration file */
    bool url_is_explicit;   /* the URL or profile was given on the command line */
    const char *label;      /* may be NULL */
    int64_t ttl_ms;
    int64_t timeout_ms; /* see has_timeout; 0 selects the library's default */
    bool json;

    /* Both are false unless --for or the configuration states a purpose. */
    bool for_correctness;
    bool for_efficiency;
};
#define COMMON_INIT {.ttl_ms = 15000}

struct subcommand {
    const char *name;
    const char *usage;                 /* the --help text, with a final newline */
    const struct option_spec *options; /* NULL, or an array that ends with a zeroed entry */
    unsigned common;                   /* COMMON_* flags */
    bool has_timeout;                  /* -w is accepted as the timeout for requests */
    bool interleaved;                  /* options may follow operands */
    int min_operands;
    int max_operands;     /* negative for no limit */
    const char *operands; /* names the required operands in error messages */
    int url_operand;      /* position of an operand that can replace -u, or 0 */
};

enum { PARSE_CONTINUE = -1, DEFAULT_TIMEOUT_MS = 5000 };

/* The fields of a subcommand that sends requests to a service and prints the result. */
#define SUBCOMMAND_QUERY                                                                           \
    .common = COMMON_URL | COMMON_JSON, .has_timeout = true, .interleaved = true

/* The fields of a subcommand that takes exactly `count` operands. */
#define SUBCOMMAND_OPERANDS(count, names)                                                          \
    .min_operands = (count), .max_operands = (count), .operands = (names)

/* Parses the arguments, moves the operands to argv[1..n] and terminates them with NULL. Stores n in
 * *ret_operands unless that is NULL. Returns PARSE_CONTINUE on success. Any other result is the
 * exit code after --help or after a logged error. */
int parse_options(const struct subcommand *subcommand, int argc, char **argv,
                  struct common_options *common, int *ret_operands);

/* Returns a URL without its secrets, and expands "file:" to the default directory. The caller
 * frees the result, which is NULL if memory is exhausted. */
char *display_url(const char *url);

/* Returns the original of a URL from the arguments or PAWL_URL (see secrets.h). */
const char *reveal_url(const char *url);

/* Returns 0, or logs an error and returns the exit code if the argument contained a secret. */
int reject_secret(const char *description, const char *argument);
#endif
