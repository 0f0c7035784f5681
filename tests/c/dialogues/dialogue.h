/* Runs the dialogues of one backend. See README.md. */
#ifndef PAWL_TESTS_DIALOGUES_DIALOGUE_H
#define PAWL_TESTS_DIALOGUES_DIALOGUE_H
#include "backend.h"

#define LINE_SIZE 20000
#define CLIENT_ID "cccccccccccccccc" /* Every random byte is 0xcc. */

struct abbreviation {
    const char *label; /* in angle brackets */
    const char *text;
};

/* Takes the place of a backend's servers. Each program defines `server`. */
extern const struct scripted_server {
    const struct backend_ops *ops;
    const char *url;
    const char *owner_prefix;                 /* precedes lock_request.owner in an owner ID */
    const struct abbreviation *abbreviations; /* optional; ends with NULL */

    /* Optional. Replaces the backend's own function. */
    struct backend_conn *(*connect)(struct backend *);
    /* Optional. Reports the new requests, and returns whether there were any. */
    bool (*read_requests)(void);
    /* Handles an input that dialogue.c does not know. */
    void (*reply)(char *line);
    /* Optional. These run before and after the connection is closed. */
    void (*hang_up)(void);
    void (*clean_up)(void);
} server;

/* The lease of all requests, if the backend shares leases. */
extern struct backend_lease shared_lease;

/* Adds a line of output. */
void say(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Appends to a string of LINE_SIZE bytes. */
void append(char *text, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Returns the next input, for a backend that blocks until its reply arrives. */
char *await_reply(void);

/* Removes the first word from *text. Returns "" at the end. */
char *next_word(char **text);

bool is_word(const char *word, const char *expected);
#endif
