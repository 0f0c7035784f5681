/* Implements --receipt, which appends one JSON line for each outcome. The file is opened first, so
 * that the command does not run if its outcome cannot be recorded. */
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include "os/posix/fs.h"
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

/* A receipt may be a link, a FIFO or a device such as /dev/stderr, except in a public directory,
 * where another user could have planted it. */
static int open_for_append(const char *path, int *ret_fd, pawl_error *error) {
    char parent[PATH_MAX];
    struct stat dir, file;
    int flags = O_WRONLY | O_APPEND | O_CREAT | O_NOCTTY;

    if (!fs_parent(path, parent, &dir))
        return error_errno(error, PAWL_EINVALID, NULL, "cannot open the receipt %s", path);
    if (fs_is_public(&dir)) flags |= O_NOFOLLOW | O_NONBLOCK;

    int fd = open(path, flags | O_EXCL | O_CLOEXEC, 0664);
    bool created = fd >= 0;
    if (!created) fd = open(path, flags | O_CLOEXEC, 0664);
    if (fd < 0 && fs_is_public(&dir) && lstat(path, &file) == 0 &&
        fs_check_file("receipt", parent, fs_last_component(path), &dir, &file, error))
        return PAWL_EUNSAFE;

    int code = PAWL_OK;
    if (fd < 0 || fstat(fd, &file) != 0 || (created && !fs_share_with_group(fd, &dir)))
        code = error_errno(error, PAWL_EINVALID, NULL, "cannot open the receipt %s", path);
    else if (fs_is_public(&dir))
        code = fs_check_file("receipt", parent, fs_last_component(path), &dir, &file, error);

    if (code == PAWL_OK)
        *ret_fd = fd;
    else if (fd >= 0)
        close(fd);
    return code;
}

int receipt_open(struct run *run) {
    pawl_error error = PAWL_ERROR_INIT;
    run->receipt_fd = -1;
    if (run->options.receipt && open_for_append(run->options.receipt, &run->receipt_fd, &error))
        return log_pawl_error(run->options.name, &error);
    return 0;
}

static const char *outcome_name(const struct run_result *result) {
    switch (result->outcome) {
    case OUTCOME_RAN:
        return result->code == PAWL_ELOST || result->unconfirmed ? "lost" : "ran";
    case OUTCOME_DONE:
        return "done";
    case OUTCOME_LOST:
        return "lost";
    case OUTCOME_CANCELLED:
        return "cancelled";
    case OUTCOME_CANNOT_EXEC:
    case OUTCOME_NONE:
        return "error";
    case OUTCOME_NOT_ACQUIRED:
        break;
    }

    switch (result->code) {
    case PAWL_EBUSY:
        return "busy";
    case PAWL_ETIMEOUT:
        return "timeout";
    case PAWL_ESKIPPED:
        return "skipped";
    case PAWL_ELOST:
        return "lost";
    case PAWL_EUNREACHABLE:
        return "unreachable";
    case PAWL_ETICKET:
    case PAWL_EUNSAFE:
    case PAWL_EUNSUPPORTED:
    case PAWL_ESTALE:
    case PAWL_EWRONGLOCK:
    case PAWL_EBADTOKEN:
        return "refused"; /* the refusals of a fence come from --seal */
    default:
        return "error";
    }
}

static json_t *receipt_to_json(const struct run *run, const struct run_result *result,
                               int exit_code) {
    char *url = display_url(run->options.common.url);
    json_t *receipt = json_object();
    json_object_set_new(receipt, "time", jsonl_time(clock_wall_us() / 1000));
    json_object_set_new(receipt, "name", jsonl_string(run->options.name));
    json_object_set_new(receipt, "url", jsonl_string(url));
    free(url);

    json_object_set_new(receipt, "outcome", jsonl_string(outcome_name(result)));
    json_object_set_new(receipt, "exit", json_integer(exit_code));
    if (result->token) json_object_set_new(receipt, "token", jsonl_token(result->token));
    json_object_set_new(receipt, "waited_ms", json_integer(result->waited_ms));
    if (result->granted) json_object_set_new(receipt, "held_ms", json_integer(result->held_ms));

    grant_add_to_json(&run->options, result, receipt);
    if (*result->period.id) {
        json_object_set_new(receipt, "period", json_string(result->period.id));
        json_object_set_new(receipt, "recorded", json_boolean(result->period_recorded));
    }

    json_object_set_new(receipt, "command", jsonl_string(run->options.command[0]));
    if (result->command_pid && result->status >= 0 && result->outcome != OUTCOME_CANCELLED) {
        if (WIFSIGNALED(result->status))
            json_object_set_new(receipt, "signal", json_integer(WTERMSIG(result->status)));
        else
            json_object_set_new(receipt, "status", json_integer(WEXITSTATUS(result->status)));
    }

    if (*result->left_behind)
        json_object_set_new(receipt, "left_behind", jsonl_string(result->left_behind));
    if (result->outcome == OUTCOME_CANNOT_EXEC)
        json_object_set_new(receipt, "reason", jsonl_string(strerror(result->exec_errno)));
    else if (result->period_error.code)
        json_object_set_new(receipt, "reason", jsonl_string(result->period_error.message));
    else if (*result->text)
        json_object_set_new(receipt, "reason", jsonl_string(result->text));
    return receipt;
}

static void receipt_write(const struct run *run, const struct run_result *result, int exit_code) {
    if (run->receipt_fd < 0) return;

    char *line = jsonl_encode(receipt_to_json(run, result, exit_code));
    if (!line) return;

    /* The newline replaces the terminator, so that a single write appends the whole line. */
    size_t length = strlen(line);
    line[length++] = '\n';
    if (write(run->receipt_fd, line, length) != (ssize_t)length)
        log_error(0, run->options.name, "cannot write the receipt %s: %s", run->options.receipt,
                  strerror(errno));
    free(line);
}

void record_outcome(const struct run *run, const struct run_result *result, int exit_code) {
    receipt_write(run, result, exit_code);
    metrics_add_run(run, result, exit_code);
}
