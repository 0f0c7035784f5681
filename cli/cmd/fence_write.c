/* pawl fence write and pawl fence exec: write files under a fence. */
#include "base/token.h"
#include "cli/cmd/fence.h"
#include "cli/cmd/fence_content.h"
#include "cli/common/lock_name.h"
#include "cli/common/open.h"
#include "cli/supervisor/state.h"
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define WRITE_OPTIONS_HELP                                                                         \
    "      --lock NAME   the lock (default: PAWL_NAME, set by pawl run)\n"                         \
    "      --token N     its fencing token (default: PAWL_TOKEN)\n"                                \
    "      --writer TEXT the writer to record (default: the program that writes)\n"                \
    "      --single-use  refuse a token that has already written\n"                                \
    "  -w, --wait 10s    how long to wait for other writers\n"
#define WRITE_EXIT_HELP                                                                            \
    "119 the token is missing, damaged or local; 120 I/O error;\n"                                 \
    "121 the token is stale; 124 other writers kept the fence busy; 125 failed.\n"

struct write_request {
    pawl_grant grant;
    pawl_fence_options options;
    int64_t grace_ms; /* for exec, where -1 selects the default */
    char writer[256];
};

/* Compares --lock with PAWL_NAME, which holds the canonical spelling if the lock is a path. */
static bool is_same_lock(const char *given, const char *held) {
    char resolved[PATH_MAX];
    if (strcmp(given, held) == 0) return true;
    return fs_is_path(given) && fs_resolve(given, resolved) && strcmp(resolved, held) == 0;
}

/* Combines --lock and --token with the environment of `pawl run`. Returns 0 or an exit code. */
static int find_grant(const char *lock, const char *token, const char *path, pawl_grant *ret) {
    /* The token of a variable belongs to its own lock, and must not be used for another one. */
    const char *held_token = getenv("PAWL_NAME") ? NULL : getenv("PAWL_TOKEN");
    for (int i = 0; i < (lock ? PAWL_MAX_NAMES : 1) && !held_token; i++) {
        struct lock_variables variables = lock_name_variables(i);
        const char *held = getenv(variables.name);
        if (!held || (lock && !is_same_lock(lock, held))) continue;
        lock = held;
        held_token = getenv(variables.token);
    }

    uint64_t number;
    if (!token) token = held_token;
    if (!lock)
        return log_error(EXIT_FAILED, path,
                         "no lock specified; run this command under pawl run, or pass --lock");
    if (!token || !*token)
        return log_error(EXIT_REFUSED, path,
                         "no token: this needs the token of lock '%s'. Nothing was changed.", lock);
    if (!token_parse(token, &number))
        return log_error(EXIT_REFUSED, path,
                         "damaged token '%s': must be a number from 1 to %" PRIu64
                         ". Nothing was changed.",
                         token, TOKEN_MAX);

    const char *backend = held_token && !strcmp(token, held_token) ? getenv("PAWL_BACKEND") : NULL;
    *ret = (pawl_grant){sizeof *ret, lock, (int64_t)number,
                        backend && *backend ? backend : PAWL_UNKNOWN_BACKEND};
    return 0;
}

/* Adds the common parts to `subcommand`. Returns PARSE_CONTINUE or an exit code. */
static int parse_write(struct subcommand subcommand, int argc, char **argv,
                       struct write_request *ret) {
    const char *lock = NULL, *token = NULL;
    bool single_use = false;
    *ret = (struct write_request){.options = PAWL_FENCE_OPTIONS_INIT, .grace_ms = -1};
    const struct option_spec options[] = {{"grace", OPT_DURATION, &ret->grace_ms},
                                          {"lock", OPT_ONCE, &lock},
                                          {"token", OPT_ONCE, &token},
                                          {"writer", OPT_TEXT, &ret->options.writer},
                                          {"single-use", OPT_ON, &single_use},
                                          {"w wait", OPT_DURATION, &ret->options.wait_ms},
                                          {0}};
    bool is_exec = subcommand.min_operands > 1;
    subcommand.options = is_exec ? options : options + 1;
    subcommand.interleaved = true;
    subcommand.max_operands = -1;

    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    describe_process(argv[2] ? getpid() : getppid(), argv[2], ret->writer, sizeof ret->writer);
    if (!ret->options.writer) ret->options.writer = ret->writer;
    ret->options.single_use = single_use;
    if (strstr(argv[1], "://"))
        return log_error(EXIT_FAILED, NULL,
                         "%s needs a path; on a server, write with its own client and a fence "
                         "(see docs/fencing.md)",
                         subcommand.name);

    code = reject_secret("the path", argv[1]);
    if (!code) code = find_grant(lock, token, argv[1], &ret->grant);
    return code ? code : PARSE_CONTINUE;
}

/* Returns the number of arguments after the first "--", or -1 if there is none. */
static int count_after_dashes(int argc, char **argv) {
    for (int i = 1; i < argc; i++)
        if (strcmp(argv[i], "--") == 0) return argc - i - 1;
    return -1;
}

/* The operands after FILE must be exactly the arguments after "--". Otherwise an empty variable or
 * an unquoted space could empty the file, or run the wrong program. Returns 0 or an exit code. */
static int check_command(char **command, int n_after_dashes) {
    int n = 0;
    while (command[n])
        n++;

    if (n_after_dashes == 0)
        return log_error(EXIT_FAILED, NULL, "fence write: CMD is missing after --");
    if (n < n_after_dashes)
        return log_error(EXIT_FAILED, NULL, "fence write: FILE is missing before --");
    if (n > 0 && n != n_after_dashes)
        return log_error(EXIT_FAILED, NULL,
                         "fence write: extra operand '%.200s'; put -- before a command", *command);
    return 0;
}

int cmd_fence_write(int argc, char **argv) {
    const struct subcommand subcommand = {
        .name = "fence write",
        .usage = "pawl fence write FILE [options] -- CMD [ARG...]\n"
                 "pawl fence write FILE [options] < CONTENT\n\n"
                 "Replaces FILE with the output of CMD, atomically and durably, if CMD exits with\n"
                 "0 and the token is current. Without CMD, the content is standard input.\n"
                 "The token must have sealed the directory, with pawl run --seal DIR or, if it\n"
                 "came from elsewhere, with pawl fence exec DIR.\n"
                 "\n" WRITE_OPTIONS_HELP
                 "\nExit: the status of CMD (126, 127: it cannot be run), or\n" WRITE_EXIT_HELP,
        .min_operands = 1,
        .operands = "FILE",
    };
    int n_after_dashes = count_after_dashes(argc, argv);
    struct write_request request;
    int code = parse_write(subcommand, argc, argv, &request);
    if (code != PARSE_CONTINUE) return code;

    const char *path = argv[1];
    char **command = argv + 2;
    code = check_command(command, n_after_dashes);
    if (code) return code;

    pawl_error error = PAWL_ERROR_INIT;
    pawl_draft *draft;
    code = pawl_draft_open(path, &request.grant, &request.options, &draft, &error);
    if (code) return report_fence(code, path, &error);

    code = *command ? content_from_command(draft, path, command)
                    : content_from_fd(draft, path, STDIN_FILENO);
    if (!code) code = report_fence(pawl_draft_publish(draft, &error), path, &error);
    pawl_draft_close(draft);
    return code;
}

#ifndef PORTABLE_LAYER
/* The processes of `pawl run` supervise the command (state.h), so later holders wait until the job
 * is gone, however it ends. */
int cmd_fence_exec(int argc, char **argv) {
    const struct subcommand subcommand = {
        .name = "fence exec",
        .usage = "pawl fence exec DIR [options] -- CMD [ARG...]\n\n"
                 "Seals DIR unless the token is stale, then runs CMD while other writers wait.\n"
                 "\n" WRITE_OPTIONS_HELP
                 "      --grace 2s    time between SIGTERM and SIGKILL when pawl ends the job\n"
                 "\nExit: the status of CMD (126, 127: it cannot be run), or\n" WRITE_EXIT_HELP,
        .min_operands = 2,
        .operands = "DIR -- CMD",
    };
    struct write_request request;
    int code = parse_write(subcommand, argc, argv, &request);
    if (code != PARSE_CONTINUE) return code;

    struct run run = {
        .options.common = COMMON_INIT,
        .options.name = argv[1],
        .options.command = argv + 2,
        .options.grace_ms = request.grace_ms,
        .fence_only = true,
        .receipt_fd = -1,
    };
    code = frontend_check_proc(&run.options);
    if (!code) code = deadlines_init(&run);
    if (code) return code;

    pawl_error error = PAWL_ERROR_INIT;
    pawl_passage *passage;
    code = pawl_fence_enter(argv[1], &request.grant, &request.options, &passage, &error);
    if (code) return report_fence(code, argv[1], &error);

    int status = frontend_run(&run);
    code = report_fence(pawl_fence_leave(passage, &error), argv[1], &error);

    /* A command such as rsync --delete must not leave the directory open to old holders. */
    request.options.single_use = false;
    if (code)
        report_fence(pawl_seal_directory(argv[1], &request.grant, PAWL_SEAL_REPEATABLE,
                                         &request.options, &error),
                     argv[1], &error);
    return status ? status : code;
}
#endif
