/* `pawl release` ends a `pawl hold -d` and reports its result. */
#include "cli/cmd/commands.h"
#include "cli/common/hold_socket.h"
#include "cli/common/options.h"
#include <stdio.h>
#include <string.h>

static const char usage[] =
    "pawl release [--json] HANDLE\n"
    "\n"
    "Ends the `pawl hold -d` that printed HANDLE, and waits until the lock is released.\n"
    "\n"
    "  --json   print the event that ended the hold\n"
    "\n"
    "Exit: 0 released; 122 the lock was already lost or its holder died; 125 no such hold.\n";

int cmd_release(int argc, char **argv) {
    static const struct subcommand subcommand = {.name = "release",
                                                 .usage = usage,
                                                 .common = COMMON_JSON,
                                                 .interleaved = true,
                                                 .min_operands = 1,
                                                 .max_operands = 1,
                                                 .operands = "HANDLE"};
    struct common_options common = COMMON_INIT;
    struct hold_result result;

    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    const char *handle = argv[1];
    if (!hold_handle_is_valid(handle))
        return log_error(
            EXIT_FAILED, NULL,
            "release: '%.80s' is not a handle; use the value that pawl hold -d printed", handle);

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

    if (strstr(result.json, "\"proven\":false"))
        log_warning(NULL, "%s", result.text);
    else
        log_verbose(NULL, "%s", result.text);
    return 0;
}
