/* Usage: worker LOG
 *
 * A job that is hard to kill. Its processes ignore SIGTERM, and each appends a record to LOG at
 * most once per millisecond. Appends are atomic, so the log shows the order of the writes without
 * relying on a clock. */
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum {
    WRITER_LEADER,  /* the command itself */
    WRITER_SESSION, /* a child in its own session */
    WRITER_ORPHAN,  /* a double-forked daemon without descriptors */
    WRITER_FORKING  /* a process that keeps changing its pid by forking and exiting */
};

struct log_record {
    int64_t token;
    int64_t kind;
};

static const char *log_path;
static int64_t token;

static void append_record(int kind) {
    struct log_record record = {.token = token, .kind = kind};
    int fd = open(log_path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (fd < 0 || write(fd, &record, sizeof record) != sizeof record) _exit(3);
    close(fd);
}

static _Noreturn void write_forever(int kind) {
    for (;;) {
        append_record(kind);
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
}

static void ignore_signals(void) {
    const int signals[] = {SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1, SIGPIPE};
    for (size_t i = 0; i < sizeof signals / sizeof *signals; i++)
        signal(signals[i], SIG_IGN);
}

static _Noreturn void fork_forever(void) {
    for (;;) {
        append_record(WRITER_FORKING);
        nanosleep(&(struct timespec){.tv_nsec = 2000000}, NULL);
        pid_t pid = fork();
        if (pid > 0) _exit(0);
    }
}

static _Noreturn void start_writers(void) {
    ignore_signals();
    signal(SIGCHLD, SIG_IGN);
    if (fork() == 0) {
        setsid();
        write_forever(WRITER_SESSION);
    }

    if (fork() == 0) {
        if (fork() != 0) _exit(0);
        setsid();
        close_range(0, ~0U, 0);
        write_forever(WRITER_ORPHAN);
    }

    if (fork() == 0) {
        setsid();
        close_range(0, ~0U, 0);
        fork_forever();
    }
    write_forever(WRITER_LEADER);
}

int main(int argc, char **argv) {
    const char *text = getenv("PAWL_TOKEN");
    if (argc != 2 || !text) return 2;

    log_path = argv[1];
    token = strtoll(text, NULL, 10);
    start_writers();
}
