/* pawl init: initializes a service, or prints the SQL that does so. */
#include "base/token.h"
#include "cli/cmd/commands.h"
#include "cli/common/open.h"
#include "pawl_private.h"
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl init [URL] [--print] [--floor N]\n"
    "\n"
    "Initializes a service for locks. It is safe to repeat. Only three backends need it:\n"
    "\n"
    "  postgresql:  installs the schema `pawl`, and sets its privileges\n"
    "  mysql:       creates the tables for leases, guards and fences\n"
    "  redlock:     admits new instances, and those that lost their data, to the quorum\n"
    "\n"
    "      --print       print the SQL instead of running it, for psql or a migration tool\n"
    "      --floor N     recover Redlock after a majority lost its data. New tokens exceed N.\n"
    "                    Pass the highest token that any resource has seen (pawl guard get),\n"
    "                    and make sure that no older lock is still held.\n"
    "  -w, --wait 30s    how long to wait for the service to reply\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 done, or nothing to do; 119 another role owns the schema, or a Redlock majority\n"
    "lost its data; 120 unreachable, denied, or no Redlock quorum yet; 125 failed.\n";

static int print_script(pawl_client *client, int64_t floor) {
    if (floor) return log_error(EXIT_FAILED, NULL, "cannot combine --print and --floor");

    const char *script = pawl_init_script(client);
    if (!script)
        return log_error(EXIT_FAILED, NULL, "--print is for postgresql: and mysql: URLs only");

    fputs(script, stdout);
    return 0;
}

static int initialize(pawl_client *client, const struct common_options *common, int64_t floor) {
    pawl_error error = PAWL_ERROR_INIT;
    int result = floor ? pawl_init_above(client, floor, common->timeout_ms, &error)
                       : pawl_init(client, common->timeout_ms, &error);

    /* Redlock always needs it, so there the code means that an instance is unsupported. */
    bool needed =
        result != PAWL_EUNSUPPORTED || strcmp(backend_of_url(common->url), "redlock") == 0;
    if (!needed && floor) {
        error.code = PAWL_EINVALID;
    } else if (!needed) {
        /* File locks need no initialization, but their directory must be usable. */
        bool is_file = strcmp(backend_of_url(common->url), "file") == 0;
        result = is_file ? pawl_connect(client, common->timeout_ms, &error) : PAWL_OK;
    }
    if (result) return log_pawl_error(NULL, &error);

    char *url = display_url(common->url);
    if (needed && *error.message) log_warning(NULL, "%s", error.message);
    log_info(NULL, needed ? "%s is initialized" : "%s needs no initialization", url);
    free(url);
    return 0;
}

int cmd_init(int argc, char **argv) {
    int64_t floor = 0;
    bool print = false;
    const struct option_spec options[] = {
        {"print", OPT_ON, &print}, {"floor", OPT_NUMBER, &floor, 1, TOKEN_MAX}, {NULL}};
    const struct subcommand subcommand = {
        .name = "init",
        .usage = usage,
        .options = options,
        .common = COMMON_URL,
        .default_timeout_ms = 30000,
        .interleaved = true,
        .max_operands = 1,
        .url_operand = 1,
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    pawl_client *client;
    code = open_client(&common, NULL, &client);
    if (code) return code;

    code = print ? print_script(client, floor) : initialize(client, &common, floor);
    pawl_close(client);
    return code;
}
