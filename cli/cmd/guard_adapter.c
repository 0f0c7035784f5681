#include "cli/cmd/guard_adapter.h"
#include "base/url.h"
#include "cli/common/output.h"
#include "cli/common/secrets.h"
#include "os/clock.h"
#include "os/compat.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    REPLY_TIMEOUT_MS = 30000,
    REQUEST_ARGUMENTS_MAX = 8,
    READ_SIZE = 65536,
    REPLY_MAX = 4 << 20,
};

const char *adapter_result_name(enum adapter_result result) {
    static const char *const names[] = {"accepted", "stale",          "wrong lock", "damaged",
                                        "no token", "no such record", "error",      "unreachable"};
    return names[result];
}

void adapter_reply_free(struct adapter_reply *reply) {
    free(reply->buffer);
    *reply = (struct adapter_reply){0};
}

/* --- External programs --- */

struct program_run {
    pid_t pid;
    int in;           /* pipe to the program's stdin, or -1 once closed */
    int out;          /* pipe from its stdout, or -1 once closed */
    const char *data; /* input that has not been written yet */
    size_t remaining;
    char *text; /* output read so far */
    size_t used;
};

static enum adapter_result record_error(struct adapter *adapter, const char *message,
                                        const char *detail) {
    snprintf(adapter->error, sizeof adapter->error, "%s%s%.400s", message, detail ? ": " : "",
             detail ? detail : "");
    return FAILED;
}

/* An unreachable service does not count as a faulty guard. */
static enum adapter_result record_unreachable(struct adapter *adapter, const char *text) {
    snprintf(adapter->error, sizeof adapter->error, "%.500s", text);
    adapter->unreachable = true;
    return UNREACHABLE;
}

/* Appends `arguments` to those of the program. Returns only on failure. */
static void exec_program(char *const *program, const char *const *arguments) {
    size_t n = 0;
    while (program[n])
        n++;

    char **argv = calloc(n + REQUEST_ARGUMENTS_MAX, sizeof *argv);
    if (!argv) return;

    memcpy(argv, program, n * sizeof *argv);
    for (; *arguments; arguments++)
        argv[n++] = (char *)*arguments;
    secrets_execvp(argv);
    free(argv);
}

static bool start_program(struct adapter *adapter, const char *const *arguments,
                          struct program_run *ret) {
    int in[2], out[2];
    if (pipe2(in, O_CLOEXEC) < 0) return false;
    if (pipe2(out, O_CLOEXEC) < 0) {
        close(in[0]);
        close(in[1]);
        return false;
    }

    ret->pid = fork();
    if (ret->pid == 0) {
        dup2(in[0], 0);
        dup2(out[1], 1);
        signal(SIGPIPE, SIG_DFL);
        exec_program(adapter->program, arguments);
        _exit(EXIT_NOT_FOUND);
    }

    close(in[0]);
    close(out[1]);
    fcntl(in[1], F_SETFL, O_NONBLOCK);
    ret->in = in[1];
    ret->out = out[0];
    return ret->pid > 0;
}

static void close_fd(int *fd) {
    if (*fd >= 0) close(*fd);
    *fd = -1;
}

/* Writes the input and reads the output until the program closes stdout. Returns false on a timeout
 * or if the output is too large. */
static bool exchange_data(struct program_run *run) {
    int64_t deadline = clock_after_ms(clock_now_ns(), REPLY_TIMEOUT_MS);
    while (run->out >= 0) {
        if (run->remaining == 0) close_fd(&run->in);
        struct pollfd fds[2] = {{.fd = run->out, .events = POLLIN},
                                {.fd = run->in, .events = POLLOUT}};
        if (poll(fds, 2, clock_poll_ms(clock_now_ns(), deadline)) <= 0) return false;
        if (fds[1].revents) {
            ssize_t n = write(run->in, run->data, run->remaining);
            if (n > 0) {
                run->data += n;
                run->remaining -= (size_t)n;
            } else if (errno != EAGAIN && errno != EINTR)
                run->remaining = 0; /* the program may ignore its input */
        }
        if (fds[0].revents) {
            char *grown =
                run->used < REPLY_MAX ? realloc(run->text, run->used + READ_SIZE + 1) : NULL;
            if (!grown) return false;
            run->text = grown;
            ssize_t n = read(run->out, run->text + run->used, READ_SIZE);
            if (n > 0) run->used += (size_t)n;
            if (n == 0 || (n < 0 && errno != EINTR)) close_fd(&run->out);
            run->text[run->used] = 0;
        }
    }
    return true;
}

static enum adapter_result map_exit_status(struct adapter *adapter, int status, const char *text) {
    char detail[128];
    int code = WIFEXITED(status) ? WEXITSTATUS(status) : -1;
    if (code == 0) return ACCEPTED;
    if (code == EXIT_NO_RECORD) return NO_RECORD;
    if (code == EXIT_STALE) return STALE;
    if (code == EXIT_REFUSED && strncmp(text, "wrong-lock", 10) == 0) return WRONG_LOCK;
    if (code == EXIT_REFUSED && strncmp(text, "damaged", 7) == 0) return BAD_TOKEN;
    if (code == EXIT_REFUSED && strncmp(text, "no-token", 8) == 0) return NO_TOKEN;
    if (code < 0)
        snprintf(detail, sizeof detail, "signal %d", WTERMSIG(status));
    else
        snprintf(detail, sizeof detail, "exit code %d, output '%.60s'", code, text);
    return record_error(adapter, "unexpected result from the program", detail);
}

/* Runs the program once. On success, the caller frees *ret_text unless ret_text is NULL. */
static enum adapter_result run_program(struct adapter *adapter, const char *const *arguments,
                                       const char *data, size_t length, char **ret_text,
                                       size_t *ret_used) {
    struct program_run run = {.in = -1, .out = -1, .data = data, .remaining = length};
    int status = 0;
    if (!start_program(adapter, arguments, &run))
        return record_error(adapter, "cannot start the program", strerror(errno));

    bool done = exchange_data(&run);
    int pidfd = done ? pidfd_open(run.pid, 0) : -1;
    if (pidfd >= 0)
        done =
            clock_wait_fd(pidfd, POLLIN, clock_after_ms(clock_now_ns(), REPLY_TIMEOUT_MS), -1) == 1;
    if (!done) kill(run.pid, SIGKILL);
    waitpid(run.pid, &status, 0);
    close_fd(&pidfd);
    close_fd(&run.in);
    close_fd(&run.out);

    const char *output = run.text ? run.text : "";
    enum adapter_result result =
        done ? map_exit_status(adapter, status, output)
             : record_error(adapter, "the program did not finish within 30 s", arguments[0]);
    if (ret_text && result == ACCEPTED) {
        *ret_text = run.text;
        *ret_used = run.used;
    } else
        free(run.text);
    return result;
}

static enum adapter_result program_write(struct adapter *adapter, const char *subcommand,
                                         const struct adapter_request *request) {
    char token[24] = "";
    if (request->token) snprintf(token, sizeof token, "%" PRId64, request->token);
    const char *arguments[] = {
        subcommand, request->resource, request->lock,
        token,      request->writer,   request->accept_jump ? "accept-jump" : NULL,
        NULL};
    return run_program(adapter, arguments, request->data, request->length, NULL, NULL);
}

static char *next_line(char **cursor) {
    char *line = *cursor, *end = line ? strchr(line, '\n') : NULL;
    if (!end) return NULL;

    *end = 0;
    *cursor = end + 1;
    return line;
}

static enum adapter_result program_get(struct adapter *adapter, const char *resource,
                                       struct adapter_reply *ret) {
    const char *arguments[] = {"get", resource, NULL};
    struct adapter_reply reply = {0};
    size_t used = 0;
    enum adapter_result result = run_program(adapter, arguments, "", 0, &reply.buffer, &used);
    if (result != ACCEPTED) return result;

    char *cursor = reply.buffer;
    reply.token = next_line(&cursor);
    reply.lock = next_line(&cursor);
    reply.writer = next_line(&cursor);
    if (!reply.writer) {
        adapter_reply_free(&reply);
        return record_error(adapter, "get", "expected three lines: token, lock, writer");
    }

    reply.data = cursor;
    reply.length = used - (size_t)(cursor - reply.buffer);
    *ret = reply;
    return result;
}

/* --- Built-in guards --- */

static enum adapter_result map_pawl_code(struct adapter *adapter, int code,
                                         const pawl_error *error) {
    switch (code) {
    case PAWL_OK:
        return ACCEPTED;
    case PAWL_GSTALE:
        return STALE;
    case PAWL_GWRONGLOCK:
        return WRONG_LOCK;
    case PAWL_GBADTOKEN:
        return BAD_TOKEN;
    case PAWL_GNORECORD:
        return NO_RECORD;
    case PAWL_GNOTOKEN:
        return NO_TOKEN;
    case PAWL_EUNREACHABLE:
    case PAWL_EDENIED:
        return record_unreachable(adapter, error->message);
    default:
        return record_error(adapter, pawl_strerror(code), error->message);
    }
}

/* Opens the guard for a single request, as an external program would. Returns NULL on failure. */
static pawl_guard *open_tested_guard(struct adapter *adapter) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    pawl_guard *guard = NULL;
    options.wait_ms = REPLY_TIMEOUT_MS;
    if (pawl_guard_open(adapter->url, &options, &guard, &error))
        record_error(adapter, "open", error.message);
    return guard;
}

static enum adapter_result url_write(struct adapter *adapter, bool seal,
                                     const struct adapter_request *request) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    pawl_guard *guard = open_tested_guard(adapter);
    if (!guard) return FAILED;

    write.resource = request->resource;
    write.lock = request->lock;
    write.token = request->token;
    write.writer = request->writer;
    write.rule = request->rule;
    write.seq = request->seq;
    write.flags = request->accept_jump ? PAWL_GUARD_ACCEPT_JUMP : 0;
    int code = seal ? pawl_guard_seal(guard, &write, &error)
                    : pawl_guard_put(guard, &write, request->data, request->length, &error);
    pawl_guard_close(guard);
    return map_pawl_code(adapter, code, &error);
}

static enum adapter_result url_get(struct adapter *adapter, const char *resource, bool audit,
                                   struct adapter_reply *ret) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard *guard = open_tested_guard(adapter);
    pawl_guard_record *record = NULL;
    if (!guard) return FAILED;

    int code = pawl_guard_get(guard, resource, &record, &error);
    pawl_guard_close(guard);
    if (code) return map_pawl_code(adapter, code, &error);

    char *buffer = NULL;
    size_t size = 0, offsets[3], n = 0;
    FILE *file = open_memstream(&buffer, &size);
    if (!file) {
        pawl_guard_free(record);
        return record_error(adapter, "out of memory", NULL);
    }

    fprintf(file, "%" PRId64 "%c", record->token, 0);
    offsets[n++] = (size_t)ftell(file);
    fprintf(file, "%s%c", record->lock, 0);
    offsets[n++] = (size_t)ftell(file);
    fprintf(file, "%s%c", record->writer, 0);
    offsets[n++] = (size_t)ftell(file);
    for (size_t i = 0; audit && i < record->n_resets; i++)
        fprintf(file, "%" PRId64 " %" PRId64 " %s %s\n", record->resets[i].from,
                record->resets[i].to, record->resets[i].writer, record->resets[i].reason);
    if (!audit) fwrite(record->data, 1, record->length, file);
    fputc(0, file);
    pawl_guard_free(record);
    if (fclose(file) != 0) {
        free(buffer);
        return record_error(adapter, "out of memory", NULL);
    }

    *ret = (struct adapter_reply){buffer,
                                  buffer + offsets[0],
                                  buffer + offsets[1],
                                  buffer + offsets[2],
                                  size - offsets[2] - 1,
                                  buffer};
    return ACCEPTED;
}

/* --- Common interface --- */

enum adapter_result adapter_put(struct adapter *adapter, const struct adapter_request *request) {
    return adapter->program ? program_write(adapter, "put", request)
                            : url_write(adapter, false, request);
}

enum adapter_result adapter_seal(struct adapter *adapter, const struct adapter_request *request) {
    return adapter->program ? program_write(adapter, "seal", request)
                            : url_write(adapter, true, request);
}

enum adapter_result adapter_get(struct adapter *adapter, const char *resource,
                                struct adapter_reply *ret) {
    return adapter->program ? program_get(adapter, resource, ret)
                            : url_get(adapter, resource, false, ret);
}

enum adapter_result adapter_audit(struct adapter *adapter, const char *resource,
                                  struct adapter_reply *ret) {
    if (!adapter->program) return url_get(adapter, resource, true, ret);

    const char *arguments[] = {"audit", resource, NULL};
    struct adapter_reply reply = {0};
    enum adapter_result result =
        run_program(adapter, arguments, "", 0, &reply.buffer, &reply.length);
    reply.data = reply.buffer;
    if (result == ACCEPTED) *ret = reply;
    return result;
}

enum adapter_result adapter_reset(struct adapter *adapter, const char *resource, int64_t to,
                                  const char *writer, const char *reason) {
    if (adapter->program) {
        char number[24];
        snprintf(number, sizeof number, "%" PRId64, to);
        const char *arguments[] = {"reset", resource, number, writer, reason, NULL};
        return run_program(adapter, arguments, "", 0, NULL, NULL);
    }

    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard *guard = open_tested_guard(adapter);
    if (!guard) return FAILED;

    int code = pawl_guard_reset(guard, resource, to, writer, reason, &error);
    pawl_guard_close(guard);
    return map_pawl_code(adapter, code, &error);
}

/* --- Temporary directory --- */

int scratch_create(const char *url, struct scratch *ret) {
    struct url *parsed;
    char escaped[3 * PATH_MAX] = "";
    if (strncmp(url, "dir:", 4) != 0 || url_parse(url, &parsed, NULL)) return 0;

    /* open_guard reports an invalid URL. */
    bool valid = *parsed->path && !parsed->authority && !parsed->n_params;
    if (valid) ret->parent = strdup(parsed->path);
    url_free(parsed);
    if (!valid) return 0;

    ret->created_parent = ret->parent && mkdir(ret->parent, 0775) == 0;
    if (!ret->parent || asprintf(&ret->directory, "%s/.pawl-test-XXXXXX", ret->parent) < 0)
        ret->directory = NULL;
    if (!ret->directory || !mkdtemp(ret->directory)) {
        int code = log_error(EXIT_UNREACHABLE, NULL, "cannot create a directory in %s: %s", url,
                             strerror(errno));
        free(ret->directory);
        ret->directory = NULL;
        return code;
    }

    url_escape(escaped, sizeof escaped, ret->directory, strlen(ret->directory), "/._-");
    if (asprintf(&ret->url, "dir:%s", escaped) < 0) ret->url = NULL;
    return ret->url ? 0 : log_error(EXIT_FAILED, NULL, "out of memory");
}

void scratch_remove(struct scratch *scratch) {
    DIR *listing = scratch->directory ? opendir(scratch->directory) : NULL;
    for (const struct dirent *entry; listing && (entry = readdir(listing));)
        unlinkat(dirfd(listing), entry->d_name, 0); /* fails harmlessly for "." and ".." */
    if (listing) closedir(listing);
    if (scratch->directory) rmdir(scratch->directory);
    if (scratch->created_parent) rmdir(scratch->parent);
    free(scratch->directory);
    free(scratch->parent);
    free(scratch->url);
}
