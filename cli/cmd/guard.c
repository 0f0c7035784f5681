/* guard.c: pawl guard: the resource side, for shells and for whoever has no binding. */
#include "cli/cmd/guard.h"
#include "base/token.h"
#include "cli/cmd/commands.h"
#include "cli/common/suggestion.h"
#include "os/fs.h"
#include <errno.h>
#include <inttypes.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define DATA_MAX (INT64_C(256) << 20)

/* --- what the writing verbs share --- */

struct writing {
    const char *lock, *token, *by, *rule;
    int64_t seq;
    int64_t grace_ms; /* exec only; -1: the default */
    bool accept_jump;
    pawl_guard_write write; /* as it was asked for */
    pawl_guard *guard;
};

#define WRITING_HELP                                                                               \
    "  --lock NAME     the lock that protects the resource (default: PAWL_NAME, set by pawl "      \
    "run)\n"                                                                                       \
    "  --token N       its fencing token (default: PAWL_TOKEN, set by pawl run)\n"                 \
    "  --by WORKER     who writes (default: the program that runs pawl)\n"                         \
    "  --rule R        ge: token >= last (default), gt: token > last, seq: see --seq; the first "  \
    "write fixes it\n"                                                                             \
    "  --accept-jump   accept a token that is more than a day ahead of the clock\n"
#define WRITING_SEQ                                                                                \
    "  --seq N         rule seq: the number of this write; it must rise within a grant\n"
#define WRITING_EXIT                                                                               \
    "119 the token is missing, damaged, or of another lock; 120 unreachable or denied;\n"          \
    "121 stale: a later holder has written or sealed; 124 other writers kept the resource busy\n"  \
    "for 10 s; 125 failed.\n"

/* Whether --lock means PAWL_NAME, which is the canonical spelling if the lock is a path. */
static bool is_same_lock(const char *given, const char *held) {
    char resolved[PATH_MAX];
    if (strcmp(given, held) == 0) return true;
    return fs_is_path(given) && fs_resolve(given, resolved) && strcmp(resolved, held) == 0;
}

/* 0, or the exit code after a complaint. */
static int fill(const struct writing *w, const char *resource, pawl_guard_write *ret) {
    static const char *const rules[] = {"ge", "gt", "seq"};
    const char *name = getenv("PAWL_NAME"), *token = w->token, *service = NULL;
    /* PAWL_TOKEN is of the lock PAWL_NAME: for another one it says nothing. */
    bool other_lock = w->lock && name && !is_same_lock(w->lock, name);
    if (!token && !other_lock) {
        token = getenv("PAWL_TOKEN");
        service = getenv("PAWL_SERVICE");
    }
    uint64_t number = 0;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = resource;
    write.lock = other_lock || !name ? w->lock : name;
    write.writer = w->by;
    write.seq = w->seq;
    write.service = service && *service ? service : NULL;
    write.flags = w->accept_jump ? PAWL_GUARD_ACCEPT_JUMP : 0;
    if (!write.lock)
        return log_error(EXIT_FAILED, resource,
                         "which lock? Give --lock, or use pawl run (PAWL_NAME)");
    for (int i = 0; w->rule && !write.rule && i < 3; i++)
        if (strcmp(rules[i], w->rule) == 0) write.rule = PAWL_RULE_GE + i;
    if (w->rule && !write.rule)
        return log_error(EXIT_FAILED, resource, "--rule %s: ge, gt or seq", w->rule);
    if (token && *token && !token_parse(token, &number))
        return log_error(EXIT_REFUSED, resource,
                         "damaged token '%s': a token is 1 to %" PRIu64 ". Nothing was changed.",
                         token, (uint64_t)TOKEN_MAX);
    write.token = (int64_t)number;
    *ret = write;
    return 0;
}

static int answer(int code, const char *resource, const pawl_error *error) {
    /* a refusal */
    if (code > PAWL_EINTERNAL) return log_error(exit_code(code), resource, "%s", error->message);
    return code ? log_pawl_error(resource, error) : 0;
}

/* Options and operands URL RESOURCE into *w, and the guard opened. -1: go on; else the exit code.
 */
static int begin(const char *name, const char *usage, bool has_seq, int most, int argc, char **argv,
                 struct writing *w) {
    const struct option_spec seq = {"seq", OPT_NUMBER, &w->seq, 1, INT64_MAX};
    const struct option_spec grace = {"grace", OPT_DURATION, &w->grace_ms};
    const struct option_spec rows[] = {{"lock", OPT_TEXT, &w->lock},
                                       {"token", OPT_TEXT, &w->token},
                                       {"by", OPT_TEXT, &w->by},
                                       {"rule", OPT_TEXT, &w->rule},
                                       {"accept-jump", OPT_ON, &w->accept_jump},
                                       has_seq ? seq : (struct option_spec){0},
                                       most < 0 ? grace : (struct option_spec){0},
                                       {0}};
    const struct subcommand subcommand = {.name = name,
                                          .usage = usage,
                                          .options = rows,
                                          .interleaved = true,
                                          .min_operands = most < 0 ? 3 : 2,
                                          .max_operands = most,
                                          .operands =
                                              most < 0 ? "URL RESOURCE -- CMD" : "URL RESOURCE"};
    struct common_options common = COMMON_INIT;
    int n, code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code >= 0) return code;
    code = fill(w, argv[2], &w->write);
    if (!code) code = open_guard(argv[1], argv[2], &w->guard);
    return code ? code : -1;
}

/* All of stdin. */
static int read_data(const char *resource, char **ret, size_t *ret_length) {
    size_t size = 65536, used = 0;
    char *data = malloc(size);
    for (;;) {
        if (used == size && size < DATA_MAX) {
            char *more = realloc(data, size *= 2);
            if (!more) break;
            data = more;
        }
        ssize_t n = data ? read(0, data + used, size - used) : -1;
        if (n < 0 && data && errno == EINTR) continue;
        if (n == 0 && used < size) {
            *ret = data;
            *ret_length = used;
            return 0;
        }
        if (n <= 0) break;
        used += (size_t)n;
    }
    free(data);
    return log_error(EXIT_FAILED, resource,
                     used >= DATA_MAX ? "more than 256 MiB of data" : "cannot read stdin");
}

/* --- verbs --- */

static int guard_put(int argc, char **argv) {
    static const char usage[] =
        "pawl guard put URL RESOURCE [options] < DATA\n\n"
        "Replaces the data of RESOURCE with stdin, if the token is new enough.\n"
        "URL is dir:DIRECTORY, sqlite:FILE, redis://HOST, postgresql://HOST, or "
        "etcd://HOST.\n\n" WRITING_HELP WRITING_SEQ "\nExit: 0 written; " WRITING_EXIT;
    struct writing w = {0};
    pawl_error error = PAWL_ERROR_INIT;
    char *data = NULL;
    size_t length = 0;
    int code = begin("guard put", usage, true, 2, argc, argv, &w);
    if (code >= 0) return code;
    if ((code = read_data(argv[2], &data, &length)) == 0) {
        code = answer(pawl_guard_put(w.guard, &w.write, data, length, &error), argv[2], &error);
        free(data);
    }
    pawl_guard_close(w.guard);
    return code;
}

static int guard_seal(int argc, char **argv) {
    static const char usage[] =
        "pawl guard seal URL RESOURCE [options]\n\n"
        "Raises the mark of RESOURCE without a write: every earlier holder is refused from now "
        "on.\n"
        "pawl run --seal URL#RESOURCE does it before its command starts.\n\n" WRITING_HELP
        "\nExit: 0 sealed; " WRITING_EXIT;
    struct writing w = {0};
    pawl_error error = PAWL_ERROR_INIT;
    int code = begin("guard seal", usage, false, 2, argc, argv, &w);
    if (code >= 0) return code;
    code = answer(pawl_guard_seal(w.guard, &w.write, &error), argv[2], &error);
    pawl_guard_close(w.guard);
    return code;
}

static int guard_run(int argc, char **argv) {
    static const char usage[] =
        "pawl guard exec URL RESOURCE [options] -- CMD [ARG...]\n\n"
        "Checks the token, then runs CMD while every other writer of RESOURCE waits. Use it for "
        "data that is\n"
        "kept elsewhere. Only for dir: and sqlite:; with sqlite:FILE, CMD must not write to "
        "FILE.\n\n" WRITING_HELP WRITING_SEQ
        "  --grace 2s      time between SIGTERM and SIGKILL for descendants of a signalled CMD\n"
        "\nExit: the status of CMD (126, 127: it cannot be run), or\n" WRITING_EXIT;
    struct writing w = {.grace_ms = -1};
    pawl_error error = PAWL_ERROR_INIT;
    int code = begin("guard exec", usage, true, -1, argc, argv, &w);
    if (code >= 0) return code;
    if ((code = answer(pawl_guard_enter(w.guard, &w.write, &error), argv[2], &error)) == 0)
        code = guard_exec(w.guard, argv[2], w.grace_ms, argv + 3);
    pawl_guard_close(w.guard);
    return code;
}

#define INSTALL_QUOTE "$pawl_guard_install$"

/* The options of guard install; NULL if not given. */
struct installation {
    const char *rule;
    const char *table;
    const char *expression;
    const char *grant;
    const char *revoke;
};

/* An escape string means the same whatever standard_conforming_strings is, and can hide a dollar
 * sign from the quoting around it. */
static void print_literal(const char *text) {
    fputs(strpbrk(text, "\\$") ? "E'" : "'", stdout);
    for (; *text; text++) {
        if (*text == '\'' || *text == '\\') putchar(*text);
        if (*text == '$')
            fputs("\\044", stdout);
        else
            putchar(*text);
    }
    putchar('\'');
}

/* Prints nothing if `first` is NULL. */
static void print_call(const char *function, const char *first, const char *second) {
    if (!first) return;

    printf("PERFORM pawl.%s(", function);
    print_literal(first);
    if (second) {
        fputs(", ", stdout);
        print_literal(second);
    }
    puts(");");
}

/* Prints a single statement, so that psql cannot continue after a refused installation. */
static int print_install(pawl_guard *guard, const struct installation *wanted) {
    const char *text = pawl_guard_install_script(guard);
    if (!text)
        return log_error(EXIT_FAILED, NULL,
                         "guard install --print: only postgresql: is prepared by SQL");

    printf("DO " INSTALL_QUOTE " BEGIN\n%s", text);
    if (wanted->rule)
        printf("INSERT INTO pawl.guard_set (rule) VALUES ('%s') ON CONFLICT DO NOTHING;\n",
               wanted->rule);
    print_call("protect", wanted->table, wanted->expression);
    print_call("grant_guard", wanted->grant, NULL);
    print_call("revoke_guard", wanted->revoke, NULL);
    puts("END " INSTALL_QUOTE ";");
    return 0;
}

static int run_install(pawl_guard *guard, const struct installation *wanted, int rule) {
    pawl_error error = PAWL_ERROR_INIT;
    int result = wanted->rule ? pawl_guard_install(guard, rule, &error) : PAWL_OK;
    if (!result && wanted->table)
        result = pawl_guard_protect(guard, wanted->table, wanted->expression, &error);
    if (!result && wanted->grant) result = pawl_guard_set_access(guard, wanted->grant, 1, &error);
    if (!result && wanted->revoke) result = pawl_guard_set_access(guard, wanted->revoke, 0, &error);
    return answer(result, NULL, &error);
}

static int guard_install(int argc, char **argv) {
    struct installation wanted = {0};
    bool print = false;
    const struct option_spec rows[] = {{"rule", OPT_TEXT, &wanted.rule},
                                       {"protect", OPT_ONCE, &wanted.table},
                                       {"resource", OPT_ONCE, &wanted.expression},
                                       {"grant", OPT_ONCE, &wanted.grant},
                                       {"revoke", OPT_ONCE, &wanted.revoke},
                                       {"print", OPT_ON, &print, 1},
                                       {0}};
    const struct subcommand subcommand = {
        .name = "guard install",
        .usage =
            "pawl guard install URL [--rule ge|gt|seq] [--protect TABLE [--resource EXPR]]\n"
            "                       [--grant ROLE] [--revoke ROLE] [--print]\n\n"
            "Prepares the place of a guard, and sets the rule for new resources. Only postgresql: "
            "needs it\n"
            "(or pawl init); elsewhere the first write does it, with the rule ge.\n\n"
            "  --protect TABLE   postgresql: refuse each INSERT, UPDATE and DELETE without a "
            "current token\n"
            "                    (SET LOCAL pawl.lock, pawl.token). This stops programs that "
            "forget the\n"
            "                    token, not a role that invents one.\n"
            "  --resource EXPR   SQL over the columns of a row that gives the name of its "
            "resource\n"
            "                    (default: TABLE:PRIMARY KEY)\n"
            "  --grant ROLE      postgresql: let ROLE read, write and seal all guarded resources\n"
            "  --revoke ROLE     postgresql: undo --grant; ROLE can still use locks\n"
            "  --print           print the SQL instead of running it\n\n"
            "Exit: 0 ready; 119 another role owns the schema; 120 unreachable or denied;\n"
            "125 failed, or installed before with another rule.\n",
        .options = rows,
        .interleaved = true,
        .min_operands = 1,
        .max_operands = 1,
        .operands = "URL"};
    struct common_options common = COMMON_INIT;
    int n, code = parse_options(&subcommand, argc, argv, &common, &n), number = PAWL_RULE_DEFAULT;
    if (code >= 0) return code;

    bool changes_only_access = (wanted.grant || wanted.revoke) && !wanted.table;
    if (!wanted.rule && !changes_only_access) wanted.rule = "ge";
    for (int i = PAWL_RULE_GE; wanted.rule && i <= PAWL_RULE_SEQ; i++)
        if (strcmp(pawl_guard_rule_name(i), wanted.rule) == 0) number = i;
    if (wanted.rule && !number)
        return log_error(EXIT_FAILED, NULL, "--rule %s: ge, gt or seq", wanted.rule);
    if (wanted.expression && !wanted.table)
        return log_error(EXIT_FAILED, NULL, "--resource needs --protect TABLE");

    pawl_guard *guard;
    if ((code = open_guard(argv[1], NULL, &guard))) return code;
    code = print ? print_install(guard, &wanted) : run_install(guard, &wanted, number);
    pawl_guard_close(guard);
    return code;
}

static int guard_reset(int argc, char **argv) {
    const char *to = NULL, *why = NULL, *by = NULL, *lock = NULL;
    const struct option_spec rows[] = {{"to", OPT_TEXT, &to},
                                       {"why", OPT_TEXT, &why},
                                       {"by", OPT_TEXT, &by},
                                       {"lock", OPT_TEXT, &lock},
                                       {0}};
    const struct subcommand subcommand = {
        .name = "guard reset",
        .usage =
            "pawl guard reset URL RESOURCE --to N --why TEXT [--lock NAME] [--by WHO]\n\n"
            "Sets the stored token to N, after the tokens of a service were lost for good. Data "
            "and\n"
            "rule stay. The record keeps the reset and its reason; pawl guard audit lists them.\n\n"
            "  --lock NAME   also bind the resource to this lock (default: keep its lock)\n\n"
            "Exit: 0 done; 1 no such record; 120 unreachable or denied; 124 other writers kept it "
            "busy;\n"
            "125 failed.\n",
        .options = rows,
        .interleaved = true,
        .min_operands = 2,
        .max_operands = 2,
        .operands = "URL RESOURCE"};
    struct common_options common = COMMON_INIT;
    int n, code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code >= 0) return code;
    uint64_t number;
    if (!to || !why)
        return log_error(EXIT_FAILED, argv[2], "guard reset wants --to N and --why TEXT");
    if (!token_parse(to, &number))
        return log_error(EXIT_FAILED, argv[2], "--to %s: a token is 1 to %" PRIu64, to,
                         (uint64_t)TOKEN_MAX);
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard *guard;
    if ((code = open_guard(argv[1], argv[2], &guard))) return code;
    code = pawl_guard_rebind(guard, argv[2], lock, (int64_t)number, by, why, &error);
    code = code == PAWL_GNORECORD ? log_error(1, argv[2], "%s", error.message)
                                  : answer(code, argv[2], &error);
    pawl_guard_close(guard);
    return code;
}

int cmd_guard(int argc, char **argv) {
    static const struct {
        const char *name;
        int (*run)(int argc, char **argv);
    } verbs[] = {{"put", guard_put},     {"get", cmd_guard_get},     {"seal", guard_seal},
                 {"exec", guard_run},    {"install", guard_install}, {"audit", cmd_guard_audit},
                 {"reset", guard_reset}, {"test", cmd_guard_test}};
    static const struct subcommand subcommand = {
        .name = "guard",
        .usage = "pawl guard put|seal|exec|get|audit|install|reset|test ...\n\n"
                 "The resource's side of a fencing token: keeps the highest token beside the data, "
                 "and refuses a lower "
                 "one.\n\n"
                 "  put URL RESOURCE < DATA          write, if the token is new enough\n"
                 "  seal URL RESOURCE                refuse earlier holders from now on\n"
                 "  exec URL RESOURCE -- CMD         run CMD while every other writer waits\n"
                 "  get URL RESOURCE [--json]        the data, or all of the record\n"
                 "  audit URL RESOURCE [--json]      the resets of the record\n"
                 "  install URL [--rule ge|gt|seq]   prepare a set of resources; protect a table\n"
                 "  reset URL RESOURCE --to N --why TEXT\n"
                 "  test URL | --exec PROGRAM        does this guard keep its promises?\n\n"
                 "URL is dir:DIRECTORY, sqlite:FILE, redis://HOST (all forms of it),\n"
                 "postgresql://HOST, or etcd://HOST.\n"
                 "pawl guard VERB --help tells the rest.\n",
        .min_operands = 1,
        .max_operands = -1,
        .operands = "VERB"};
    struct common_options common = COMMON_INIT;
    struct suggestion nearest = {.text = argc > 1 ? argv[1] : ""};
    for (size_t i = 0; argc > 1 && i < sizeof verbs / sizeof *verbs; i++) {
        if (strcmp(argv[1], verbs[i].name) == 0) return verbs[i].run(argc - 1, argv + 1);
        suggestion_consider(&nearest, verbs[i].name);
    }
    int n, code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code >= 0) return code;
    return log_error(EXIT_FAILED, NULL, "guard: unknown verb '%s'%s%s%s (try: pawl guard --help)",
                     argv[1], nearest.word ? "; did you mean '" : "",
                     nearest.word ? nearest.word : "", nearest.word ? "'?" : "");
}
