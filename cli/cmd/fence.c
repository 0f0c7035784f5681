/* pawl fence: writes files under a fence, and manages the fences of a store. */
#include "base/token.h"
#include "cli/cmd/commands.h"
#include "cli/cmd/fence_content.h"
#include "cli/common/lock_name.h"
#include "cli/common/open.h"
#include "cli/common/suggestion.h"
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include <ctype.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { EXIT_NO_FENCE = 1, PROGRESS_INTERVAL_MS = 2000 };

#define STORE_HELP "STORE is a directory, a Redis, PostgreSQL or MySQL URL, or @PROFILE.\n"

/* Logs the error of a call, unless `code` is PAWL_OK. A refusal does not name the server. */
static int report(int code, const char *name, const pawl_error *error) {
    if (code >= PAWL_ESTALE) return log_error(exit_code(code), name, "%s", error->message);
    return code ? log_pawl_error(name, error) : 0;
}

/* --- write and exec --- */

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

static int cmd_write(int argc, char **argv) {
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
    if (code) return report(code, path, &error);

    code = *command ? content_from_command(draft, path, command)
                    : content_from_fd(draft, path, STDIN_FILENO);
    if (!code) code = report(pawl_draft_publish(draft, &error), path, &error);
    pawl_draft_close(draft);
    return code;
}

#ifdef PORTABLE_LAYER
static int cmd_exec(int argc, char **argv) {
    (void)argc;
    (void)argv;
    return log_needs_linux("fence exec");
}
#else
/* The processes of `pawl run` supervise the command (state.h), so later holders wait until the job
 * is gone, however it ends. */
static int cmd_exec(int argc, char **argv) {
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
    if (code) return report(code, argv[1], &error);

    int status = frontend_run(&run);
    code = report(pawl_fence_leave(passage, &error), argv[1], &error);

    /* A command such as rsync --delete must not leave the directory open to old holders. */
    request.options.single_use = false;
    if (code)
        report(pawl_seal_directory(argv[1], &request.grant, PAWL_SEAL_REPEATABLE, &request.options,
                                   &error),
               argv[1], &error);
    return status ? status : code;
}
#endif

/* --- show and reset --- */

struct shown {
    bool json;
    int64_t count;
    int64_t damaged;
};

static int print_fence(const pawl_fence_entry *fence, void *data) {
    struct shown *shown = data;
    shown->damaged += !fence->token;
    if (shown->count++ == 0 && !shown->json)
        printf("%-16s  %-24s  %-10s  %s\n", "TOKEN", "USED", "BACKEND", "LOCK (WRITER)");

    if (shown->json) {
        print_json_line(json_pack("{so so so so so}", "lock", jsonl_string(fence->lock), "token",
                                  jsonl_token(fence->token), "backend",
                                  jsonl_nonempty(fence->backend), "writer",
                                  jsonl_nonempty(fence->writer), "at",
                                  fence->at_ms ? jsonl_time(fence->at_ms) : json_null()));
        return ferror(stdout);
    }

    char token[24] = "damaged", time[FORMAT_SIZE] = "-";
    if (fence->token) snprintf(token, sizeof token, "%" PRId64, fence->token);
    if (fence->at_ms) format_time(fence->at_ms, time, sizeof time);
    printf("%-16s  %-24s  ", token, time);
    print_escaped(stdout, fence->backend);
    printf("%-*s  ", (int)max_i64(10 - (int64_t)strlen(fence->backend), 0),
           *fence->backend ? "" : "-");
    print_escaped(stdout, fence->lock);
    if (*fence->writer) {
        fputs(" (", stdout);
        print_escaped(stdout, fence->writer);
        putchar(')');
    }
    putchar('\n');
    return ferror(stdout);
}

static int cmd_show(int argc, char **argv) {
    static const struct subcommand subcommand = {
        .name = "fence show",
        .usage = "pawl fence show STORE [LOCK] [--json]\n\n"
                 "Prints the fence of LOCK, or all fences.\n" STORE_HELP "\n"
                 "      --json        print one JSON object per fence\n"
                 "  -w, --wait 10s    how long to wait for each reply\n\n"
                 "Exit: 0 done; 1 LOCK has no fence; 119 a fence is damaged;\n"
                 "120 unreachable; 125 failed.\n",
        .common = COMMON_JSON,
        .has_timeout = true,
        .interleaved = true,
        .min_operands = 1,
        .max_operands = 2,
        .operands = "STORE",
    };
    struct common_options common = COMMON_INIT;
    pawl_store *store;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    const char *lock = argv[2];
    code = open_store(argv[1], lock, common.timeout_ms, &store);
    if (code) return code;

    pawl_error error = PAWL_ERROR_INIT;
    struct shown shown = {.json = common.json};
    code = pawl_store_list(store, lock, print_fence, &shown, &error);
    pawl_store_close(store);
    if (code) return report(code, lock, &error);

    if (shown.damaged)
        return log_error(EXIT_REFUSED, lock, "a fence is damaged; repair it with pawl fence reset");
    return lock && !shown.count ? log_error(EXIT_NO_FENCE, lock, "this lock has no fence here") : 0;
}

static int remember_token(const pawl_fence_entry *fence, void *data) {
    *(int64_t *)data = fence->token;
    return 0;
}

static int cmd_reset(int argc, char **argv) {
    int64_t to = 0;
    bool create = false;
    const char *writer = NULL;
    const struct option_spec options[] = {{"to", OPT_NUMBER, &to, 1, TOKEN_MAX},
                                          {"create", OPT_ON, &create},
                                          {"writer", OPT_TEXT, &writer},
                                          {0}};
    const struct subcommand subcommand = {
        .name = "fence reset",
        .usage = "pawl fence reset STORE LOCK --to N [options]\n\n"
                 "Sets the fence of LOCK to N, even if that is lower, and accepts local locks\n"
                 "again. Stop the old holders first. After a failover or a move to a new service,\n"
                 "prefer pawl token advance.\n" STORE_HELP "\n"
                 "      --create      create the fence if LOCK has none\n"
                 "      --writer TEXT the writer to record (default: the program that runs pawl)\n"
                 "      --json        print the old and the new token as JSON\n"
                 "  -w, --wait 10s    how long to wait for writers, and for each reply\n\n"
                 "Exit: 0 done; 1 LOCK has no fence; 120 unreachable;\n"
                 "124 writers kept the fence busy; 125 failed.\n",
        .options = options,
        .common = COMMON_JSON,
        .has_timeout = true,
        .interleaved = true,
        SUBCOMMAND_OPERANDS(2, "STORE LOCK"),
    };
    struct common_options common = COMMON_INIT;
    pawl_store *store;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    const char *lock = argv[2];
    if (!to) return log_error(EXIT_FAILED, NULL, "fence reset requires --to N");
    code = open_store(argv[1], lock, common.timeout_ms, &store);
    if (code) return code;

    char parent[256];
    int64_t old = -1;
    pawl_error error = PAWL_ERROR_INIT;
    describe_process(getppid(), NULL, parent, sizeof parent);
    code = pawl_store_list(store, lock, remember_token, &old, &error);
    if (!code && (old >= 0 || create))
        code = pawl_store_reset(store, lock, to, writer ? writer : parent, &error);
    pawl_store_close(store);

    if (code) return report(code, lock, &error);
    if (old < 0 && !create)
        return log_error(EXIT_NO_FENCE, lock, "this lock has no fence here; --create adds one");
    if (common.json)
        print_json_line(json_pack("{so so so}", "lock", jsonl_string(lock), "token",
                                  jsonl_token(to), "previous", jsonl_token(max_i64(old, 0))));
    else if (old > 0)
        log_info(lock, "the fence was %" PRId64 ", and is now %" PRId64, old, to);
    return 0;
}

/* --- prune --- */

struct pruning {
    const char *backend; /* of the lock service */
    int64_t reported_ns;
};

/* A fence that does not know its backend is attributed to the one that the user has named. */
static bool is_on_backend(const char *backend, void *data) {
    const struct pruning *pruning = data;
    return !*backend || strcmp(backend_of_url(backend), pruning->backend) == 0;
}

static void report_progress_of_prune(const pawl_prune *prune) {
    struct pruning *pruning = prune->data;
    if (clock_now_ns() < clock_after_ms(pruning->reported_ns, PROGRESS_INTERVAL_MS)) return;

    pruning->reported_ns = clock_now_ns();
    log_info(NULL, "examined %" PRId64 " fences so far, and %s %" PRId64, prune->examined,
             prune->dry_run ? "would remove" : "removed", prune->removed);
}

static void print_pruned(const pawl_prune *prune, const struct pruning *pruning, bool json) {
    if (json)
        print_json_line(json_pack("{sI sI sI sI sI sb}", "examined", (json_int_t)prune->examined,
                                  "removed", (json_int_t)prune->removed, "held",
                                  (json_int_t)prune->held, "elsewhere",
                                  (json_int_t)prune->elsewhere, "undated",
                                  (json_int_t)prune->undated, "dry_run", prune->dry_run));
    else if (!log_settings.quiet)
        printf("%s %" PRId64 " of %" PRId64 " fences; %" PRId64 " old ones belong to held locks\n",
               prune->dry_run ? "would remove" : "removed", prune->removed, prune->examined,
               prune->held);

    if (prune->elsewhere)
        log_warning(NULL,
                    "kept %" PRId64 " old fences whose locks may be held on another service than "
                    "%s:; name it with -u URL, or pass --ignore-locks",
                    prune->elsewhere, pruning->backend);
    if (prune->undated)
        log_warning(NULL, "kept %" PRId64 " fences that are damaged or have no time of use",
                    prune->undated);
}

/* A service that does not have the locks would report them all as free, so there is no default. */
static int open_lock_service(struct common_options *common, struct pruning *pruning,
                             pawl_client **ret) {
    if (strcmp(common->url_source, "default") == 0)
        return log_error(EXIT_FAILED, NULL,
                         "fence prune must ask the lock service which locks are held; name it with "
                         "-u URL, such as -u file:, or pass --ignore-locks");

    common->for_correctness = false;
    pruning->backend = backend_of_url(common->url);
    return open_client(common, NULL, ret);
}

static int cmd_prune(int argc, char **argv) {
    struct pruning pruning = {.reported_ns = clock_now_ns()};
    pawl_prune prune = {
        .is_on_backend = is_on_backend, .progress = report_progress_of_prune, .data = &pruning};
    const char *age = NULL;
    bool ignore_locks = false;
    const struct option_spec options[] = {{"older-than", OPT_TEXT, &age},
                                          {"dry-run", OPT_ON, &prune.dry_run},
                                          {"ignore-locks", OPT_ON, &ignore_locks},
                                          {0}};
    const struct subcommand subcommand = {
        .name = "fence prune",
        .usage =
            "pawl fence prune STORE --older-than DUR [options]\n\n"
            "Removes the fences that were last sealed over DUR ago, unless their lock is held.\n"
            "Choose a DUR, such as 30d, after which no paused holder can still resume.\n" STORE_HELP
            "\n"
            "  -u, --url URL       the lock service (default: PAWL_URL or the configuration)\n"
            "      --ignore-locks  do not ask a lock service, and go by the age alone\n"
            "      --dry-run       only count the fences\n"
            "      --json          print the counts as JSON\n"
            "  -w, --wait 60s      how long to wait for the list of locks, and each reply\n\n"
            "Exit: 0 done; 119 the locks cannot be listed; 120 unreachable;\n"
            "125 failed.\n",
        .options = options,
        .common = COMMON_URL | COMMON_JSON,
        .has_timeout = true,
        .interleaved = true,
        SUBCOMMAND_OPERANDS(1, "STORE"),
    };
    struct common_options common = COMMON_INIT;
    pawl_store *store = NULL;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    /* Elsewhere a bare number means seconds, but here it is more likely meant as days. */
    if (!age || !parse_duration(age, &prune.older_than_ms) ||
        !isalpha((unsigned char)age[strlen(age) - 1]))
        return log_error(EXIT_FAILED, NULL,
                         "fence prune requires --older-than DUR with a unit, such as 30d, and of "
                         "10 years at most");
    if (ignore_locks && common.url_is_explicit)
        return log_error(EXIT_FAILED, NULL, "cannot combine -u and --ignore-locks");

    code = open_store(argv[1], NULL, common.timeout_ms, &store);
    if (!code && !ignore_locks) code = open_lock_service(&common, &pruning, &prune.locks);
    if (!code) {
        pawl_error error = PAWL_ERROR_INIT;
        code = report(pawl_store_prune(store, &prune, &error), NULL, &error);
        if (!code || prune.examined) print_pruned(&prune, &pruning, common.json);
    }
    pawl_close(prune.locks);
    pawl_store_close(store);
    return code;
}

int cmd_fence(int argc, char **argv) {
    static const struct {
        const char *name;
        int (*run)(int argc, char **argv);
    } commands[] = {{"write", cmd_write},
                    {"exec", cmd_exec},
                    {"show", cmd_show},
                    {"reset", cmd_reset},
                    {"prune", cmd_prune}};
    static const struct subcommand subcommand = {
        .name = "fence",
        .usage = "pawl fence write|exec|show|reset|prune ...\n\n"
                 "A fence is the highest token of a lock that has sealed a store. Only that token\n"
                 "can write, so a holder that has lost its lock cannot overwrite newer data.\n"
                 "\n"
                 "  write FILE -- CMD              replace FILE with the output of CMD\n"
                 "  exec DIR -- CMD                run CMD while other writers wait\n"
                 "  show STORE [LOCK]              print fences\n"
                 "  reset STORE LOCK --to N        set a fence\n"
                 "  prune STORE --older-than DUR   remove unused fences\n"
                 "\n" STORE_HELP "See pawl fence SUBCOMMAND --help for details.\n",
        .min_operands = 1,
        .max_operands = -1,
        .operands = "SUBCOMMAND",
    };
    struct common_options common = COMMON_INIT;
    struct suggestion suggestion = {.text = argc > 1 ? argv[1] : ""};
    for (size_t i = 0; argc > 1 && i < sizeof commands / sizeof *commands; i++) {
        if (strcmp(argv[1], commands[i].name) == 0) return commands[i].run(argc - 1, argv + 1);
        suggestion_consider(&suggestion, commands[i].name);
    }

    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;
    if (*suggestion.text == '-')
        return log_error(EXIT_FAILED, NULL, "fence: put options after the subcommand");
    return log_error(EXIT_FAILED, NULL, "fence: unknown subcommand '%s'%s (try: pawl fence --help)",
                     argv[1], suggestion.hint);
}
