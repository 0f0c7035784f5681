/* init.c: pawl init: prepares a service, or prints what that would do. */
#include "cli/cmd/commands.h"
#include "cli/common/open.h"
#include "cli/common/options.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl init [URL] [--print] [--floor N]\n"
    "\n"
    "Prepares a service for locks. It is safe to repeat. Only two services need it:\n"
    "\n"
    "  postgresql:  installs or upgrades the schema `pawl`, and sets its privileges\n"
    "  redlock:     gives a vote to instances that are new or have lost their data\n"
    "\n"
    "      --print       print the SQL instead of running it, for psql or a migration tool\n"
    "      --floor N     redlock: after a majority lost its data. New tokens are above N: give the "
    "highest one that\n"
    "                    any resource has seen (pawl guard get). Make sure that no older lock is "
    "still held.\n"
    "  -w, --wait 30s    how long to wait for the service to answer\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 done, or nothing to do; 119 refused (postgresql: another role owns the schema;\n"
    "redlock: a majority lost its data); 120 unreachable or denied\n"
    "(redlock: or done, but there is no quorum yet); 125 failed.\n";

int cmd_init(int argc, char **argv) {
    struct common_options common = COMMON_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    int64_t wait_ms = 30000, floor = 0;
    bool print = false;
    const struct option_spec rows[] = {{"print", OPT_ON, &print, 1},
                                       {"floor", OPT_NUMBER, &floor, 1, (INT64_C(1) << 53) - 1},
                                       {"w wait timeout", OPT_DURATION, &wait_ms, 1},
                                       {NULL}};
    const struct subcommand subcommand = {.name = "init",
                                          .usage = usage,
                                          .options = rows,
                                          .common = COMMON_URL,
                                          .interleaved = true,
                                          .max_operands = 1,
                                          .url_operand = 1};
    int n, code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code >= 0) return code;
    code = open_client(&common, NULL, &client);
    if (code) return code;
    const char *text = pawl_init_script(client);
    if (print && (!text || floor)) {
        log_error(EXIT_FAILED, NULL,
                  floor ? "--print does not go with --floor"
                        : "--print is for postgresql: other services are prepared by no text");
        pawl_close(client);
        return EXIT_FAILED;
    }
    char *url = display_url(common.url);
    int result = PAWL_OK;
    if (print)
        fputs(text, stdout);
    else
        result = floor ? pawl_init_above(client, floor, wait_ms, &error)
                       : pawl_init(client, wait_ms, &error);
    if (result == PAWL_EUNSUPPORTED && floor) {
        result = error.code = PAWL_EINVALID;
    } else if (result == PAWL_EUNSUPPORTED && strncmp(common.url, "file:", 5) == 0 &&
               pawl_connect(client, wait_ms,
                            &error)) { /* its directory is to be there, and fit for locks */
        result = error.code;
    } else if (result == PAWL_EUNSUPPORTED) {
        result = PAWL_OK;
        log_info(NULL, "%s needs no preparing", url);
    } else if (!print && !result) {
        if (*error.message) log_warning(NULL, "%s", error.message);
        log_info(NULL, "%s is prepared", url);
    }
    free(url);
    pawl_close(client);
    return result ? log_pawl_error(NULL, &error) : 0;
}
