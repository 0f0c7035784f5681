/* A command writes to a pipe, and not to the draft itself. So pawl sees a full disk even if the
 * command ignores it, and no process that the command leaves behind can change the published file.
 */
#include "cli/cmd/fence_content.h"
#include "cli/common/output.h"
#include "cli/common/secrets.h"
#include "os/compat.h"
#include <errno.h>
#include <signal.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static volatile sig_atomic_t producer, received_signal;

int content_from_fd(pawl_draft *draft, const char *path, int fd) {
    static char buffer[128 * 1024];
    pawl_error error = PAWL_ERROR_INIT;

    for (ssize_t n; !received_signal && (n = read(fd, buffer, sizeof buffer)) != 0;) {
        if (n < 0 && errno != EINTR)
            return log_error(EXIT_FAILED, path, "cannot read the new content: %s", strerror(errno));
        if (n > 0 && pawl_draft_write(draft, buffer, (size_t)n, &error))
            return log_pawl_error(path, &error);
    }
    return 0;
}

static void forward_signal(int number) {
    received_signal = number;
    kill(producer, number);
}

/* Replaces the handlers of the signals that stop a job, except those that nohup ignores. */
static void handle_stop_signals(void (*handler)(int)) {
    static const int signals[] = {SIGHUP, SIGINT, SIGTERM};
    for (size_t i = 0; i < sizeof signals / sizeof *signals; i++) {
        struct sigaction old, action = {.sa_handler = handler};
        sigaction(signals[i], NULL, &old);
        if (old.sa_handler != SIG_IGN) sigaction(signals[i], &action, NULL);
    }
}

static _Noreturn void exec_producer(const char *path, char **command, const int output[2]) {
    const char *name = command[0]; /* before secrets_execvp restores a password in it */
    close(output[0]);
    if (dup2(output[1], STDOUT_FILENO) >= 0 && close(output[1]) == 0) secrets_execvp(command);
    int status = errno == ENOENT ? EXIT_NOT_FOUND : EXIT_CANNOT_EXEC;
    _exit(log_error(status, path, "cannot run %s: %s", name, strerror(errno)));
}

int content_from_command(pawl_draft *draft, const char *path, char **command) {
    int output[2], status;
    signal(SIGCHLD, SIG_DFL); /* SIG_IGN would discard the exit status */
    producer = pipe(output) ? -1 : fork();
    if (producer < 0)
        return log_error(EXIT_FAILED, path, "cannot start a process: %s", strerror(errno));
    if (producer == 0) exec_producer(path, command, output);

    handle_stop_signals(forward_signal);
    close(output[1]);
    int code = content_from_fd(draft, path, output[0]);
    close(output[0]);
    if (code) kill(producer, SIGTERM);
    if (TEMP_FAILURE_RETRY(waitpid(producer, &status, 0)) < 0)
        return log_error(EXIT_FAILED, path, "cannot wait for %s: %s", command[0], strerror(errno));
    handle_stop_signals(SIG_DFL);
    if (code) return code;

    /* A command that is asked to stop may exit with 0 before its output is complete. */
    if (received_signal || WIFSIGNALED(status)) {
        int number = received_signal ? received_signal : WTERMSIG(status);
        return log_error(128 + number, path, "%s was ended by signal %d. Nothing was changed.",
                         command[0], number);
    }

    code = WEXITSTATUS(status);
    return code ? log_error(code, path, "%s exited with status %d. Nothing was changed.",
                            command[0], code)
                : 0;
}
