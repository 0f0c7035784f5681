/* receipt.c: --receipt FILE: one JSON line appended for every outcome, whatever it is. The file is
 * opened before anything else happens, so that a command never runs without the receipt that was
 * asked for; the line is one write. */
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include "os/fs.h"
#include "pawl_guard.h"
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
        fs_check_file("receipt", parent, basename(path), &dir, &file, error))
        return PAWL_EUNSAFE;

    int code = PAWL_OK;
    if (fd < 0 || fstat(fd, &file) != 0 || (created && !fs_share_with_group(fd, &dir)))
        code = error_errno(error, PAWL_EINVALID, NULL, "cannot open the receipt %s", path);
    else if (fs_is_public(&dir))
        code = fs_check_file("receipt", parent, basename(path), &dir, &file, error);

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

static const char *outcome_word(const struct run_result *result) {
    switch (result->outcome) {
    case OUTCOME_RAN:
        return result->code == PAWL_ELOST || result->unproven ? "lost" : "ran";
    case OUTCOME_LOST:
        return "lost";
    case OUTCOME_CANCELLED:
        return "cancelled";
    case OUTCOME_CANNOT_EXEC:
    case OUTCOME_NONE:
        return "error";
    case OUTCOME_NOT_TAKEN:
        break;
    }
    switch (result->code) {
    case PAWL_EBUSY:
        return "busy";
    case PAWL_ETIMEOUT:
        return "timeout";
    case PAWL_EUNREACHABLE:
    case PAWL_EDENIED:
        return "unreachable";
    case PAWL_EUNSAFE:
    case PAWL_EUNSUPPORTED:
    case PAWL_GSTALE:
    case PAWL_GWRONGLOCK:
    case PAWL_GBADTOKEN:
        return "refused"; /* G: by the guard of --seal */
    default:
        return "error";
    }
}

static void field(FILE *file, const char *key, const char *value) {
    fprintf(file, ",\"%s\":", key);
    print_json_string(file, value);
}

static void receipt_write(const struct run *run, const struct run_result *result, int exit_code) {
    char *line = NULL, *shown, when[40];
    size_t length;
    if (run->receipt_fd < 0) return;
    FILE *file = open_memstream(&line, &length);
    if (!file) return;
    format_time(clock_wall_us() / 1000, when, sizeof when);
    fprintf(file, "{\"time\":\"%s\"", when);
    field(file, "name", run->options.name);
    field(file, "url", shown = display_url(run->options.common.url));
    field(file, "outcome", outcome_word(result));
    fprintf(file, ",\"exit\":%d", exit_code);
    if (result->token) fprintf(file, ",\"token\":\"%" PRId64 "\"", result->token);
    fprintf(file, ",\"waited_ms\":%" PRId64, result->waited_ms);
    if (result->token) fprintf(file, ",\"held_ms\":%" PRId64, result->held_ms);
    field(file, "command", run->options.command[0]);
    if (result->cmd && result->status >= 0 && result->outcome != OUTCOME_CANCELLED)
        fprintf(file, WIFSIGNALED(result->status) ? ",\"signal\":%d" : ",\"status\":%d",
                WIFSIGNALED(result->status) ? WTERMSIG(result->status)
                                            : WEXITSTATUS(result->status));
    if (*result->left_behind) field(file, "left_behind", result->left_behind);
    if (result->outcome == OUTCOME_CANNOT_EXEC)
        field(file, "reason", strerror(result->exec_errno));
    else if (*result->text)
        field(file, "reason", result->text);
    fputs("}\n", file);
    free(shown);
    if (fclose(file) == 0 && write(run->receipt_fd, line, length) != (ssize_t)length)
        log_error(0, run->options.name, "cannot write the receipt %s: %s", run->options.receipt,
                  strerror(errno));
    free(line);
}

void record_outcome(const struct run *run, const struct run_result *result, int exit_code) {
    receipt_write(run, result, exit_code);
    metrics_add_run(run, result, exit_code);
}
