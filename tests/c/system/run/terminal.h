/* Drives an interactive bash on a pseudoterminal by typing input and waiting for output. */
#ifndef PAWL_TESTS_SYSTEM_RUN_TERMINAL_H
#define PAWL_TESTS_SYSTEM_RUN_TERMINAL_H
#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

struct pty {
    int fd;
    pid_t bash;
    char transcript[65536]; /* all output so far, NUL-terminated */
    size_t length;
    size_t cursor; /* the end of the last match */
};

/* Starts bash without startup files and waits for its prompt. */
void pty_open(struct pty *pty);

/* Hangs up the terminal, then kills and reaps bash. */
void pty_close(struct pty *pty);

/* Types raw input, which may contain control characters. */
void pty_type(struct pty *pty, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Waits for `text` after the previous match. On a timeout, prints the transcript and fails. */
void pty_expect(struct pty *pty, const char *text);

/* Types a command and skips its echo, so that the next match is in the command's output. */
void pty_line(struct pty *pty, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Waits for the next shell prompt. */
void pty_prompt(struct pty *pty);

/* Counts the occurrences of `text` between two offsets of the transcript. */
int pty_count(const struct pty *pty, size_t from, size_t to, const char *text);

/* Collects output for `ms` milliseconds. */
void pty_idle(struct pty *pty, int ms);
#endif
