/* pawl guard: checks fencing tokens at the resource, for scripts that cannot call the library. */
#include "cli/cmd/guard.h"
#include "base/token.h"
#include "cli/cmd/commands.h"
#include "cli/common/lock_name.h"
#include "cli/common/suggestion.h"
#include "os/fs.h"
#include "pawl_private.h"
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define DATA_MAX (INT64_C(256) << 20)

/* --- Put, seal and exec --- */

struct write_command {
    /* Command-line options. */
    const char *lock;
    const char *token;
    const char *writer;
    const char *rule;
    int64_t grace_ms; /* for exec, where -1 selects the default */
    bool accept_jump;

    /* Set by prepare_write. */
    pawl_guard_write write;
    pawl_guard *guard;
};

#define WRITE_OPTIONS_HELP                                                                         \
    "  --lock NAME     the lock that protects the resource (default: PAWL_NAME)\n"                 \
    "  --token N       its fencing token (default: PAWL_TOKEN, set by pawl run)\n"                 \
    "  --by WORKER     the writer to record (default: the program that runs pawl)\n"               \
    "  --rule R        ge (token >= last, default) or gt (token > last);\n"                        \
    "                  the first write or seal sets the rule permanently\n"                        \
    "  --accept-jump   accept a token that is more than a day ahead of the clock\n"
#define EXIT_HELP                                                                                  \
    "119 the token is missing, invalid or for another lock; 120 unreachable or denied;\n"          \
    "121 the token is stale; 124 other writers kept the resource busy for 10 s; 125 failed.\n"

/* Leaves *ret unchanged if `name` is NULL. Returns 0, or logs an error and returns the exit code.
 */
static int parse_rule(const char *name, const char *resource, int *ret) {
    if (!name) return 0;

    for (int rule = PAWL_RULE_GE; rule <= PAWL_RULE_GT; rule++) {
        if (strcmp(pawl_guard_rule_name(rule), name) != 0) continue;
        *ret = rule;
        return 0;
    }
    return log_error(EXIT_FAILED, resource, "--rule '%s': must be ge or gt", name);
}

/* Compares --lock with PAWL_NAME, which holds the canonical spelling if the lock is a path. */
static bool is_same_lock(const char *given, const char *held) {
    char resolved[PATH_MAX];
    if (strcmp(given, held) == 0) return true;
    return fs_is_path(given) && fs_resolve(given, resolved) && strcmp(resolved, held) == 0;
}

/* Selects the variables of `lock` if it is a name of --also, and otherwise those of NAME. */
static struct lock_variables find_variables(const char *lock) {
    for (int i = 1; lock && i < PAWL_MAX_NAMES; i++) {
        struct lock_variables variables = lock_name_variables(i);
        const char *held = getenv(variables.name);
        if (held && is_same_lock(lock, held)) return variables;
    }
    return lock_name_variables(0);
}

/* Combines the options with the environment of `pawl run`. Returns 0 or an exit code. */
static int build_write(const struct write_command *command, const char *resource,
                       pawl_guard_write *ret) {
    struct lock_variables variables = find_variables(command->lock);
    const char *name = getenv(variables.name);
    const char *token = command->token;
    const char *service = NULL;

    /* PAWL_TOKEN belongs to the lock PAWL_NAME and must not be used for another lock. */
    bool other_lock = command->lock && name && !is_same_lock(command->lock, name);
    const char *held_token = other_lock ? NULL : getenv(variables.token);
    if (!token) token = held_token;
    if (held_token && strcmp(token, held_token) == 0) service = getenv("PAWL_SERVICE");

    uint64_t parsed_token = 0;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = resource;
    write.lock = other_lock || !name ? command->lock : name;
    write.writer = command->writer;
    write.service = service && *service ? service : NULL;
    write.flags = command->accept_jump ? PAWL_GUARD_ACCEPT_JUMP : 0;
    if (!write.lock)
        return log_error(EXIT_FAILED, resource,
                         "no lock specified; pass --lock, or run this command under pawl run");
    if (parse_rule(command->rule, resource, &write.rule)) return EXIT_FAILED;
    if (token && *token && !token_parse(token, &parsed_token))
        return log_error(EXIT_REFUSED, resource,
                         "damaged token '%s': must be a number from 1 to %" PRIu64
                         ". Nothing was changed.",
                         token, (uint64_t)TOKEN_MAX);

    write.token = (int64_t)parsed_token;
    *ret = write;
    return 0;
}

int guard_report(int code, const char *resource, const pawl_error *error) {
    if (code == PAWL_GNORECORD) return log_error(EXIT_NO_RECORD, resource, "%s", error->message);

    /* Codes above PAWL_EINTERNAL are rejections by the guard, so the server is not named. */
    if (code > PAWL_EINTERNAL) return log_error(exit_code(code), resource, "%s", error->message);
    return code ? log_pawl_error(resource, error) : 0;
}

/* Parses the arguments and opens the guard. Returns PARSE_CONTINUE or an exit code. */
static int prepare_write(const char *name, const char *usage, bool is_exec, int argc, char **argv,
                         struct write_command *command) {
    const struct option_spec grace = {"grace", OPT_DURATION, &command->grace_ms};
    const struct option_spec options[] = {{"lock", OPT_TEXT, &command->lock},
                                          {"token", OPT_TEXT, &command->token},
                                          {"by", OPT_TEXT, &command->writer},
                                          {"rule", OPT_TEXT, &command->rule},
                                          {"accept-jump", OPT_ON, &command->accept_jump},
                                          is_exec ? grace : (struct option_spec){0},
                                          {0}};
    const struct subcommand subcommand = {
        .name = name,
        .usage = usage,
        .options = options,
        .interleaved = true,
        .min_operands = is_exec ? 3 : 2,
        .max_operands = is_exec ? -1 : 2,
        .operands = is_exec ? "URL RESOURCE -- CMD" : "URL RESOURCE",
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    code = build_write(command, argv[2], &command->write);
    if (!code) code = open_guard(argv[1], argv[2], &command->guard);
    return code ? code : PARSE_CONTINUE;
}

/* Reads stdin to its end. The caller frees *ret. Returns 0 or an exit code. */
static int read_stdin(const char *resource, char **ret, size_t *ret_length) {
    if (stdin_holds_password())
        return log_error(
            EXIT_FAILED, resource,
            "cannot read both the password and the data from stdin; use password-file=/dev/fd/3");

    size_t size = 65536, used = 0;
    char *data = malloc(size);
    for (;;) {
        if (used == size && size < DATA_MAX) {
            char *grown = realloc(data, size *= 2);
            if (!grown) break;
            data = grown;
        }
        ssize_t n = data ? read(STDIN_FILENO, data + used, size - used) : -1;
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
                     used >= DATA_MAX ? "cannot write more than 256 MiB of data"
                                      : "cannot read stdin");
}

static int cmd_guard_put(int argc, char **argv) {
    static const char usage[] =
        "pawl guard put URL RESOURCE [options] < DATA\n\n"
        "Replaces the data of RESOURCE with stdin, unless the token is stale.\n"
        "URL is dir:DIRECTORY, redis://HOST, postgresql://HOST, mysql://HOST/DB or\n"
        "etcd://HOST.\n\n" WRITE_OPTIONS_HELP "\nExit: 0 written; " EXIT_HELP;
    struct write_command command = {0};
    pawl_error error = PAWL_ERROR_INIT;
    char *data = NULL;
    size_t length = 0;
    int code = prepare_write("guard put", usage, false, argc, argv, &command);
    if (code != PARSE_CONTINUE) return code;

    code = read_stdin(argv[2], &data, &length);
    if (code == 0) {
        code = guard_report(pawl_guard_put(command.guard, &command.write, data, length, &error),
                            argv[2], &error);
        free(data);
    }

    pawl_guard_close(command.guard);
    return code;
}

static int cmd_guard_seal(int argc, char **argv) {
    static const char usage[] =
        "pawl guard seal URL RESOURCE [options]\n\n"
        "Stores the token without changing the data, so that earlier holders are rejected.\n"
        "pawl run --seal URL#RESOURCE does this before its command starts.\n\n" WRITE_OPTIONS_HELP
        "\nExit: 0 sealed; " EXIT_HELP;
    struct write_command command = {0};
    pawl_error error = PAWL_ERROR_INIT;
    int code = prepare_write("guard seal", usage, false, argc, argv, &command);
    if (code != PARSE_CONTINUE) return code;

    code = guard_report(pawl_guard_seal(command.guard, &command.write, &error), argv[2], &error);
    pawl_guard_close(command.guard);
    return code;
}

static int cmd_guard_exec(int argc, char **argv) {
    static const char usage[] =
        "pawl guard exec URL RESOURCE [options] -- CMD [ARG...]\n\n"
        "Checks the token, then runs CMD while other writers of RESOURCE wait. Use it for data\n"
        "that is stored outside the guard. It supports only dir: URLs.\n\n" WRITE_OPTIONS_HELP
        "  --grace 2s      time between SIGTERM and SIGKILL for descendants of a signalled CMD\n"
        "\nExit: the status of CMD (126, 127: it cannot be run), or\n" EXIT_HELP;
    struct write_command command = {.grace_ms = -1};
    pawl_error error = PAWL_ERROR_INIT;
    int code = prepare_write("guard exec", usage, true, argc, argv, &command);
    if (code != PARSE_CONTINUE) return code;

    code = guard_report(pawl_guard_enter(command.guard, &command.write, &error), argv[2], &error);
    if (code == 0) code = guard_exec(command.guard, argv[2], command.grace_ms, argv + 3);
    pawl_guard_close(command.guard);
    return code;
}

/* --- Install and reset --- */

#define INSTALL_QUOTE "$pawl_guard_install$"

/* The options of guard install; NULL if not given. */
struct install_options {
    pawl_protection protection;
    const char *grant;
    const char *revoke;
};

/* Prints an SQL literal. The E'' form does not depend on standard_conforming_strings. Dollar signs
 * are escaped so that they cannot end INSTALL_QUOTE. */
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

static void print_protect(const pawl_protection *protection) {
    if (!protection->table) return;

    fputs("PERFORM pawl.protect(", stdout);
    print_literal(protection->table);
    fputs(protection->lock ? ", " : ", expression => ", stdout);
    print_literal(protection->lock ? protection->lock : protection->expression);
    puts(protection->log_only ? ", log_only => true);" : ");");
}

/* Prints nothing if `role` is NULL. */
static void print_access(const char *function, const char *role) {
    if (!role) return;

    printf("PERFORM pawl.%s(", function);
    print_literal(role);
    puts(");");
}

/* Prints a single statement, so that psql cannot continue after a refused installation. */
static int print_install(pawl_guard *guard, const struct install_options *install) {
    const char *text = pawl_guard_install_script(guard);
    if (!text)
        return log_error(EXIT_FAILED, NULL,
                         "guard install --print is for postgresql: and mysql: URLs only");

    printf("DO " INSTALL_QUOTE " BEGIN\n%s", text);
    print_protect(&install->protection);
    print_access("grant_guard", install->grant);
    print_access("revoke_guard", install->revoke);
    puts("END " INSTALL_QUOTE ";");
    return 0;
}

static int run_install(pawl_guard *guard, const struct install_options *install) {
    pawl_error error = PAWL_ERROR_INIT;
    int result = pawl_guard_install(guard, &error);
    if (!result && *error.message) log_warning(NULL, "%s", error.message);
    if (!result && install->protection.table)
        result = pawl_guard_protect(guard, &install->protection, &error);
    if (!result && install->grant) result = pawl_guard_set_access(guard, install->grant, 1, &error);
    if (!result && install->revoke)
        result = pawl_guard_set_access(guard, install->revoke, 0, &error);
    return guard_report(result, NULL, &error);
}

static int cmd_guard_install(int argc, char **argv) {
    struct install_options install = {0};
    pawl_protection *protection = &install.protection;
    bool print = false;
    const struct option_spec options[] = {{"protect", OPT_ONCE, &protection->table},
                                          {"lock", OPT_ONCE, &protection->lock},
                                          {"lock-expression", OPT_ONCE, &protection->expression},
                                          {"log-only", OPT_ON, &protection->log_only},
                                          {"grant", OPT_ONCE, &install.grant},
                                          {"revoke", OPT_ONCE, &install.revoke},
                                          {"print", OPT_ON, &print},
                                          {0}};
    const struct subcommand subcommand = {
        .name = "guard install",
        .usage = "pawl guard install URL [--protect TABLE --lock NAME|--lock-expression SQL "
                 "[--log-only]]\n"
                 "                       [--grant ROLE] [--revoke ROLE] [--print]\n\n"
                 "Initializes PostgreSQL or MySQL, as pawl init does. Other stores need no "
                 "preparation.\n"
                 "\n"
                 "  --protect TABLE        refuse writes of transactions that have not called "
                 "pawl.fence\n"
                 "  --lock NAME            the lock that protects all rows of TABLE\n"
                 "  --lock-expression SQL  computes the lock of each row: \"'account:' || id\"\n"
                 "  --log-only             allow such writes, and log a warning\n"
                 "  --grant ROLE           let ROLE use all fences and guarded resources\n"
                 "  --revoke ROLE          undo --grant; ROLE can still use locks\n"
                 "  --print                print the SQL instead of running it\n\n"
                 "Exit: 0 ready; 119 another role owns the schema; 120 unreachable or denied;\n"
                 "125 failed.\n",
        .options = options,
        .interleaved = true,
        SUBCOMMAND_OPERANDS(1, "URL"),
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    if (!protection->table && (protection->lock || protection->expression || protection->log_only))
        return log_error(EXIT_FAILED, NULL,
                         "--lock, --lock-expression and --log-only need --protect TABLE");
    if (protection->table && !protection->lock == !protection->expression)
        return log_error(EXIT_FAILED, NULL,
                         "--protect needs either --lock NAME or --lock-expression SQL");

    pawl_guard *guard;
    code = open_guard(argv[1], NULL, &guard);
    if (code) return code;

    code = print ? print_install(guard, &install) : run_install(guard, &install);
    pawl_guard_close(guard);
    return code;
}

static int cmd_guard_reset(int argc, char **argv) {
    const char *to = NULL;
    const char *writer = NULL;
    const struct option_spec options[] = {{"to", OPT_TEXT, &to}, {"by", OPT_TEXT, &writer}, {0}};
    const struct subcommand subcommand = {
        .name = "guard reset",
        .usage =
            "pawl guard reset URL RESOURCE --to N [--by AUTHOR]\n"
            "\n"
            "Sets the stored token to N. Use it when a service has permanently lost its token\n"
            "counter, or to allow local locks again. The data, the lock and the rule are kept.\n"
            "On PostgreSQL and MySQL, RESOURCE can also be the name of a lock, whose fence is then "
            "set.\n"
            "\n"
            "  --by AUTHOR   the writer to record (default: the program that runs pawl)\n"
            "\n"
            "Exit: 0 done; 1 no such record; 120 unreachable or denied;\n"
            "124 other writers kept the resource busy; 125 failed.\n",
        .options = options,
        .interleaved = true,
        SUBCOMMAND_OPERANDS(2, "URL RESOURCE"),
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    uint64_t parsed_token;
    if (!to) return log_error(EXIT_FAILED, argv[2], "guard reset requires --to N");
    if (!token_parse(to, &parsed_token))
        return log_error(EXIT_FAILED, argv[2], "--to %s: must be a number from 1 to %" PRIu64, to,
                         (uint64_t)TOKEN_MAX);

    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard *guard;
    code = open_guard(argv[1], argv[2], &guard);
    if (code) return code;

    code = pawl_guard_reset(guard, argv[2], (int64_t)parsed_token, writer, &error);
    pawl_guard_close(guard);
    return guard_report(code, argv[2], &error);
}

int cmd_guard(int argc, char **argv) {
    static const struct {
        const char *name;
        int (*run)(int argc, char **argv);
    } commands[] = {{"put", cmd_guard_put},         {"get", cmd_guard_get},
                    {"seal", cmd_guard_seal},       {"exec", cmd_guard_exec},
                    {"install", cmd_guard_install}, {"reset", cmd_guard_reset}};
    static const struct subcommand subcommand = {
        .name = "guard",
        .usage = "pawl guard put|seal|exec|get|install|reset ...\n\n"
                 "A guard stores the highest fencing token with the data and rejects lower ones.\n"
                 "\n"
                 "  put URL RESOURCE < DATA          write data unless the token is stale\n"
                 "  seal URL RESOURCE                reject earlier holders from now on\n"
                 "  exec URL RESOURCE -- CMD         run CMD while other writers wait\n"
                 "  get URL RESOURCE [--json]        print the data or the whole record\n"
                 "  install URL [--protect TABLE]    initialize a database or protect a table\n"
                 "  reset URL RESOURCE --to N        overwrite the stored token\n"
                 "\n"
                 "URL is dir:DIRECTORY, or a Redis, PostgreSQL, MySQL or etcd URL.\n"
                 "See pawl guard SUBCOMMAND --help for details.\n",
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
        return log_error(EXIT_FAILED, NULL, "guard: put options after the subcommand");
    return log_error(EXIT_FAILED, NULL, "guard: unknown subcommand '%s'%s (try: pawl guard --help)",
                     argv[1], suggestion.hint);
}
