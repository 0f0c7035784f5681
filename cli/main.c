/* The entry point of the pawl command and the table of its subcommands. */
#include "cli/cmd/commands.h"
#include "cli/common/output.h"
#include "cli/common/secrets.h"
#include "cli/common/suggestion.h"
#include "cli/common/system.h"
#include <stdio.h>
#include <string.h>
#include <unistd.h>

static int cmd_help(int argc, char **argv);

#ifdef PORTABLE_LAYER
static int cmd_unavailable(int argc, char **argv) {
    (void)argc;
    return log_needs_linux(argv[0]);
}
#define ON_LINUX(function) cmd_unavailable
#else
#define ON_LINUX(function) function
#endif

static const struct command {
    const char *name;
    int (*run)(int argc, char **argv);
    const char *operands;
    const char *summary;
} commands[] = {
    {"run", ON_LINUX(cmd_run), "[options] NAME CMD...", "hold a lock while CMD runs"},
    {"hold", ON_LINUX(cmd_hold), "[-d] NAME", "hold a lock for a script and print events as JSON"},
    {"release", cmd_release, "HANDLE", "release a lock from hold -d or hold --detach"},
    {"who", cmd_who, "NAME", "show the holders and waiters of a lock"},
    {"ls", cmd_ls, "", "list all locks"},
    {"watch", cmd_watch, "NAME", "show each change of holders and waiters"},
    {"break", cmd_break, "NAME", "revoke a stuck lock from its holder"},
    {"doctor", cmd_doctor, "[URL]", "check whether a service is safe for locks"},
    {"init", cmd_init, "[URL] [--print]", "initialize a service (PostgreSQL, MySQL, Redlock)"},
    {"token", cmd_token, "show|advance [URL]", "show or advance the token counter"},
    {"fence", cmd_fence, "write|exec|show|...", "protect files from stale holders; manage fences"},
    {"demo", ON_LINUX(cmd_demo), "[zombie]", "show how a fencing token stops a stale write"},
    {"version", cmd_version, "", "print the version and the available backends"},
    {"help", cmd_help, "[SUBCOMMAND]", "show help for a subcommand"},
};

enum { N_COMMANDS = sizeof commands / sizeof *commands, SYNOPSIS_WIDTH = 30 };

static void print_help(void) {
    const char *bold = use_color(STDOUT_FILENO) ? "\033[1m" : "";
    const char *normal = *bold ? "\033[0m" : "";
    printf(
        "%spawl%s: locks with fencing tokens, on this machine or over Redis, PostgreSQL, MySQL,\n"
        "etcd and Kubernetes.\n\n",
        bold, normal);

    for (int i = 0; i < N_COMMANDS; i++) {
        const struct command *command = &commands[i];
        int width = SYNOPSIS_WIDTH - (int)strlen(command->name);
        printf("  pawl %s%s%s %-*s%s\n", bold, command->name, normal, width, command->operands,
               command->summary);
    }

    puts("\n"
         "  -u, --url URL   lock service: file:DIR (default file:), redis://HOST, @PROFILE\n"
         "  -t, --ttl 15s   how long a lock outlives a crashed holder (not for file:)\n"
         "  -v, -q          print more or fewer messages\n"
         "  --log json      print messages as JSON\n"
         "\n"
         "See also: pawl SUBCOMMAND --help, pawl(1), pawl-url(7), pawl.conf(5).");
}

static const struct command *find_command(const char *name) {
    for (int i = 0; i < N_COMMANDS; i++)
        if (strcmp(name, commands[i].name) == 0) return &commands[i];
    return NULL;
}

static int unknown_command(const char *name) {
    struct suggestion suggestion = {.text = name};
    for (int i = 0; i < N_COMMANDS; i++)
        suggestion_consider(&suggestion, commands[i].name);

    bool is_option = *name == '-';
    const char *hint = suggestion.hint;
    if (is_option && !suggestion.word) hint = "; put options after the subcommand";
    return log_error(EXIT_FAILED, NULL, "unknown %s '%s'%s (try: pawl --help)",
                     is_option ? "option" : "subcommand", name, hint);
}

static int cmd_help(int argc, char **argv) {
    if (argc < 2 || argv[1][0] == '-' || strcmp(argv[1], "help") == 0) {
        print_help();
        return 0;
    }

    const struct command *command = find_command(argv[1]);
    if (!command) return unknown_command(argv[1]);

    char *arguments[] = {argv[1], (char[]){"--help"}, NULL};
    return command->run(2, arguments);
}

int main(int argc, char **argv) {
    system_prepare_streams();
    if (!secrets_hide(argc, argv)) return log_error(EXIT_FAILED, NULL, "out of memory");
    if (argc < 2) return log_error(EXIT_FAILED, NULL, "a subcommand is missing (try: pawl --help)");

    const char *name = argv[1];
    if (strcmp(name, "--help") == 0 || strcmp(name, "-h") == 0) name = "help";
    if (strcmp(name, "--version") == 0 || strcmp(name, "-V") == 0) name = "version";
    const struct command *command = find_command(name);
    if (!command) return unknown_command(name);

    int code = command->run(argc - 1, argv + 1);
    return flush_stdout(NULL) ? code : EXIT_FAILED;
}
