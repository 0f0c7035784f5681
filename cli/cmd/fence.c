/* pawl fence: manages the fences of a store. See also fence_write.c. */
#include "cli/cmd/fence.h"
#include "base/token.h"
#include "cli/cmd/commands.h"
#include "cli/common/open.h"
#include "cli/common/suggestion.h"
#include "cli/common/system.h"
#include "os/clock.h"
#include <ctype.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

enum { EXIT_NO_FENCE = 1, PROGRESS_INTERVAL_MS = 2000 };

#define STORE_HELP "STORE is a directory, a Redis, PostgreSQL or MySQL URL, or @PROFILE.\n"

int report_fence(int code, const char *name, const pawl_error *error) {
    if (code >= PAWL_ESTALE) return log_error(exit_code(code), name, "%s", error->message);
    return code ? log_pawl_error(name, error) : 0;
}

#ifdef PORTABLE_LAYER
int cmd_fence_exec(int argc, char **argv) {
    (void)argc;
    (void)argv;
    return log_needs_linux("fence exec");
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
    if (code) return report_fence(code, lock, &error);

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
    describe_process(system_caller(), NULL, parent, sizeof parent);
    code = pawl_store_list(store, lock, remember_token, &old, &error);
    if (!code && (old >= 0 || create))
        code = pawl_store_reset(store, lock, to, writer ? writer : parent, &error);
    pawl_store_close(store);

    if (code) return report_fence(code, lock, &error);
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
        code = report_fence(pawl_store_prune(store, &prune, &error), NULL, &error);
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
    } commands[] = {{"write", cmd_fence_write},
                    {"exec", cmd_fence_exec},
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
