/* options.h: one small option parser for all verbs, with the options that they share.
 *
 * A verb describes itself in a struct subcommand, and parse_options does the rest: it refuses what
 * is unknown and says what was probably meant, prints --help, reads the configuration, settles the
 * URL, and hides passwords from ps. */
#ifndef PAWL_CLI_COMMON_OPTIONS_H
#define PAWL_CLI_COMMON_OPTIONS_H
#include "cli/common/output.h"

enum option_kind {
    OPT_ON,       /* *(bool *)to = true */
    OPT_OFF,      /* *(bool *)to = false */
    OPT_TEXT,     /* *(const char **)to: points into argv */
    OPT_ONCE,     /* like OPT_TEXT, but starts as NULL and must not be repeated */
    OPT_LIST,     /* *(struct option_list *)to: each occurrence adds a value */
    OPT_DURATION, /* *(int64_t *)to in ms, from min to max (0: 10 years) */
    OPT_NUMBER,   /* *(int64_t *)to, from min to max */
    OPT_EXIT_CODE /* *(int *)to, 0 .. 255 */
};

enum { OPTION_LIST_MAX = 32 };

struct option_list {
    const char *values[OPTION_LIST_MAX];
    int count;
};

struct option_spec {
    /* "w wait timeout": one letter is -w, more are --wait; the first long one is used in messages
     */
    const char *names;
    enum option_kind kind;
    void *target;
    int64_t min, max;
};

/* Which of the common options a verb has. */
enum {
    COMMON_URL = 1,  /* -u --url; the URL is settled */
    COMMON_LOCK = 2, /* -t --ttl, --label, --for */
    COMMON_JSON = 4  /* --json */
};
/* Every verb has -v -q --log --help. */
struct common_options {
    const char *url;   /* settled: never NULL after parse_options with COMMON_URL */
    const char *label; /* NULL: none */
    /* where the URL came from: "-u", "PAWL_URL", a configuration file, "default" */
    const char *url_source;
    bool url_is_explicit; /* the URL or profile was given on the command line */
    int64_t ttl_ms;
    bool for_correctness, for_efficiency, json; /* for_...: what was said; neither: nothing */
};
#define COMMON_INIT                                                                                \
    { .ttl_ms = 15000 }

struct subcommand {
    const char *name;
    const char *usage;                 /* the text of --help, ended by a newline */
    const struct option_spec *options; /* own options, ended by one without names; NULL: none */
    unsigned common;                   /* COMMON_... */
    /* options may stand behind operands; else everything behind the first is left alone */
    bool interleaved;
    int min_operands, max_operands; /* operands; most < 0: any number */
    const char *operands;           /* for the message: "NAME" */
    int url_operand;                /* the operand that may be there instead of -u; 0: none */
};

/* Compacts argv: afterwards argv[1 .. *ret_operands] are the operands ("--" in front of the first
 * is gone). -1: go on. Else the exit code with which to end: 0 after --help, or 125 and the culprit
 * was named. */
int parse_options(const struct subcommand *subcommand, int argc, char **argv,
                  struct common_options *common, int *ret_operands);

/* What pawl_open is to be given. */
void make_client_options(const struct common_options *common, pawl_options *ret);
/* 0, or the exit code if the name is the URL of a service: -u was forgotten, and the lock would be
 * one of this machine. */
int reject_url_as_name(const char *name);
/* Opens the settled URL. 0, or the exit code and the reason was printed. */
int open_client(const struct common_options *common, const char *name, pawl_client **ret);
/* The same with options that began as make_client_options: an observer, a margin. */
int open_client_with(const struct common_options *common, const pawl_options *options,
                     const char *name, pawl_client **ret);
/* A URL for people: without its secrets, and file: with its directory; to be freed. */
char *display_url(const char *url);
/* Sets *ret to the original of a URL from the arguments or PAWL_URL (see secrets.h). Returns 0,
 * or prints an error and returns the exit code. */
int reveal_url(const char *url, const char **ret);
/* Returns 0, or prints an error and returns the exit code if the argument contained a secret. */
int reject_secret(const char *what, const char *argument);
#endif
