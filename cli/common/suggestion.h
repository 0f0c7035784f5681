/* Finds the closest match for a mistyped subcommand, option or configuration key. */
#ifndef PAWL_CLI_COMMON_SUGGESTION_H
#define PAWL_CLI_COMMON_SUGGESTION_H
#include <stddef.h>

/* Initialize `text` and zero the other fields. */
struct suggestion {
    const char *text; /* the user's input */
    const char *word; /* the best candidate so far, or NULL if none is close enough */
    size_t distance;
    char hint[64]; /* "; did you mean 'WORD'?", or empty */
};

void suggestion_consider(struct suggestion *suggestion, const char *candidate);
#endif
