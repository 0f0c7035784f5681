#include "tests/c/system/run/terminal.h"
#include "os/clock.h"
#include <errno.h>
#include <poll.h>
#include <pty.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum { TIMEOUT_MS = 20000 };

void pty_open(struct pty *pty) {
    *pty = (struct pty){.fd = -1};
    struct winsize size = {.ws_row = 30, .ws_col = 200};
    pid_t parent = getpid();
    pty->bash = forkpty(&pty->fd, NULL, NULL, &size);
    assert_true(pty->bash >= 0);
    if (pty->bash == 0) {
        sigset_t none;
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != parent) _exit(1);
        sigemptyset(&none);
        sigprocmask(SIG_SETMASK, &none, NULL);
        for (int sig = 1; sig < NSIG; sig++)
            signal(sig, SIG_DFL);
        setenv("PS1", "PS> ", 1);
        setenv("TERM", "dumb", 1);
        setenv("LC_ALL", "C", 1);
        unsetenv("PROMPT_COMMAND");
        execlp("bash", "bash", "--norc", "--noprofile", "--noediting", "-i", (char *)NULL);
        _exit(127);
    }
    pty_prompt(pty);
}

/* Appends output to the transcript. Returns false at EOF or at the deadline. */
static bool read_output(struct pty *pty, int64_t deadline) {
    struct pollfd poll_fd = {.fd = pty->fd, .events = POLLIN};
    if (poll(&poll_fd, 1, clock_poll_ms(clock_now_ns(), deadline)) <= 0) return false;

    ssize_t n =
        read(pty->fd, pty->transcript + pty->length, sizeof pty->transcript - 1 - pty->length);
    if (n <= 0) return false;

    pty->length += (size_t)n;
    pty->transcript[pty->length] = 0;
    return true;
}

void pty_close(struct pty *pty) {
    if (pty->fd >= 0) close(pty->fd);
    pty->fd = -1;
    kill(pty->bash, SIGKILL);
    waitpid(pty->bash, NULL, 0);
    pty->bash = 0;
}

static void type_formatted(struct pty *pty, const char *format, va_list args) {
    char text[4096];
    int n = vsnprintf(text, sizeof text, format, args);
    assert_true(n >= 0 && n < (int)sizeof text);
    assert_int_equal(write(pty->fd, text, (size_t)n), n);
}

void pty_type(struct pty *pty, const char *format, ...) {
    va_list args;
    va_start(args, format);
    type_formatted(pty, format, args);
    va_end(args);
}

void pty_expect(struct pty *pty, const char *text) {
    int64_t deadline = clock_after_ms(clock_now_ns(), TIMEOUT_MS);
    for (;;) {
        char *found = strstr(pty->transcript + pty->cursor, text);
        if (found) {
            pty->cursor = (size_t)(found - pty->transcript) + strlen(text);
            return;
        }
        if (read_output(pty, deadline)) continue;
        fprintf(stderr, "transcript:\n%s\n", pty->transcript); /* too long for cmocka */
        fail_msg("timed out waiting for '%s'", text);
    }
}

void pty_line(struct pty *pty, const char *format, ...) {
    va_list args;
    va_start(args, format);
    type_formatted(pty, format, args);
    va_end(args);

    /* Earlier commands may still print, and their output can split the echo at any byte. The marker
     * is therefore one byte that no command prints. */
    pty_type(pty, " #`\r");
    pty_expect(pty, "`");
    pty_expect(pty, "\r\n");
}

void pty_prompt(struct pty *pty) {
    pty_expect(pty, "PS> ");
}

int pty_count(const struct pty *pty, size_t from, size_t to, const char *text) {
    int n = 0;
    for (const char *cursor = pty->transcript + from;
         (cursor = strstr(cursor, text)) && (size_t)(cursor - pty->transcript) < to; cursor++)
        n++;
    return n;
}

void pty_idle(struct pty *pty, int ms) {
    int64_t deadline = clock_after_ms(clock_now_ns(), ms);
    while (read_output(pty, deadline)) {
    }
}
