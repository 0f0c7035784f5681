/* `pawl release` ends a `pawl hold -d` and reports its result, or frees a detached lock. */
#include "cli/cmd/commands.h"
#include "cli/common/hold_socket.h"
#include "cli/common/open.h"
#include <stdio.h>
#include <string.h>

static const char usage[] =
    "pawl release [--json] HANDLE\n"
    "pawl release [options] --ticket TICKET NAME\n"
    "\n"
    "Ends the `pawl hold -d` that printed HANDLE, and waits until the lock is released.\n"
    "With --ticket, releases the lock that `pawl hold --detach` has reserved, from any host.\n"
    "\n"
    "      --ticket TICKET  the ticket for NAME, or env:VARIABLE\n"
    "  -u, --url URL        with --ticket: the lock service\n"
    "      --json           print the event that ended the hold\n"
    "\n"
    "Exit: 0 released; 117 ticket no longer valid; 119 refused; 120 unreachable;\n"
    "122 the lock was already lost or its holder died; 125 no such hold.\n";

static int release_by_ticket(int argc, char **argv) {
    const char *ticket = NULL;
    const struct option_spec specs[] = {{"ticket", OPT_TICKET, &ticket}, {NULL}};
    const struct subcommand subcommand = {.name = "release",
                                          .usage = usage,
                                          .options = specs,
                                          .common = COMMON_URL | COMMON_JSON,
                                          .interleaved = true,
                                          SUBCOMMAND_OPERANDS(1, "NAME")};
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;
    if (!ticket) return log_error(EXIT_FAILED, NULL, "release: --url needs --ticket");

    const char *name = argv[1];
    pawl_client *client;
    common.for_correctness = false; /* no work runs under this lock */
    code = open_client(&common, name, &client);
    if (code) return code;

    code = release_ticket(client, name, ticket);
    pawl_close(client);
    if (!code && common.json)
        print_json_line(json_pack("{s:s, s:o, s:b}", "event", "released", "name",
                                  jsonl_string(name), "confirmed", true));
    return code;
}

int cmd_release(int argc, char **argv) {
    /* The release of a handle must not depend on PAWL_URL or the configuration. */
    for (int i = 1; i < argc; i++)
        if (!strncmp(argv[i], "--t", 3) || !strncmp(argv[i], "--u", 3) ||
            !strncmp(argv[i], "-u", 2))
            return release_by_ticket(argc, argv);

    static const struct subcommand subcommand = {.name = "release",
                                                 .usage = usage,
                                                 .common = COMMON_JSON,
                                                 .interleaved = true,
                                                 .min_operands = 1,
                                                 .max_operands = 1,
                                                 .operands = "HANDLE"};
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

#ifdef PORTABLE_LAYER
    return log_needs_linux("release HANDLE");
#else
    struct hold_result result;
    const char *handle = argv[1];
    if (!hold_handle_is_valid(handle))
        return log_error(EXIT_FAILED, NULL,
                         "release: '%.80s' is not a handle; use the value that pawl hold -d "
                         "printed, or --ticket TICKET NAME",
                         handle);

    switch (hold_socket_release(handle, &result)) {
    case HOLD_ERROR:
        return EXIT_FAILED;
    case HOLD_NOT_FOUND:
        return log_error(EXIT_FAILED, NULL, "release: there is no hold %s for this user", handle);
    case HOLD_DIED:
        return log_error(EXIT_LOST, NULL,
                         "release: the process of hold %s has died; its lock is free or will "
                         "expire within its ttl",
                         handle);
    case HOLD_REPLIED:
    case HOLD_ENDED:
        break;
    }

    if (common.json) puts(result.json);
    if (result.code) return log_error(result.code, NULL, "%s", result.text);

    if (strstr(result.json, "\"confirmed\":false"))
        log_warning(NULL, "%s", result.text);
    else
        log_verbose(NULL, "%s", result.text);
    return 0;
#endif
}
