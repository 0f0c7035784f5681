/* pawl init: initializes a service, or prints the SQL that does so. */
#include "base/token.h"
#include "cli/cmd/commands.h"
#include "cli/common/open.h"
#include "pawl_private.h"
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl init [URL] [--print] [--grant ROLE] [--revoke ROLE] [--floor N]\n"
    "\n"
    "Initializes a service for locks, or upgrades its schema and keeps the data. It is safe to\n"
    "repeat. Only three backends need it:\n"
    "\n"
    "  postgresql:  installs the schema `pawl`, and sets its privileges\n"
    "  mysql:       creates the tables for leases, periods and fences\n"
    "  redlock:     admits new instances, and those that lost their data, to the quorum\n"
    "\n"
    "      --print       print the SQL instead of running it, for psql or a migration tool\n"
    "      --grant ROLE  let a PostgreSQL role use leases, fences and periods\n"
    "      --revoke ROLE undo --grant; the role can still use advisory locks\n"
    "      --floor N     recover Redlock after a majority lost its data. New tokens exceed N.\n"
    "                    Pass the highest token that any fence has seen (pawl fence show),\n"
    "                    and make sure that no older lock is still held.\n"
    "  -w, --wait 30s    how long to wait for the service to reply\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 done, or nothing to do; 119 another role owns the schema, or a Redlock majority\n"
    "lost its data; 120 unreachable, or no Redlock quorum yet; 125 failed.\n";

#define SCRIPT_QUOTE "$pawl_grant$"

/* The roles of --grant and --revoke, or NULL. */
struct roles {
    const char *grant;
    const char *revoke;
};

/* Prints nothing if `role` is NULL. The E'' form does not depend on standard_conforming_strings.
 * Dollar signs are escaped so that they cannot end SCRIPT_QUOTE. */
static void print_access(const char *function, const char *role) {
    if (!role) return;

    printf("PERFORM pawl.%s(%s'", function, strpbrk(role, "\\$") ? "E" : "");
    for (; *role; role++) {
        if (*role == '\'' || *role == '\\') putchar(*role);
        if (*role == '$')
            fputs("\\044", stdout);
        else
            putchar(*role);
    }
    puts("');");
}

static int print_script(pawl_client *client, int64_t floor, const struct roles *roles) {
    if (floor) return log_error(EXIT_FAILED, NULL, "cannot combine --print and --floor");

    const char *script = pawl_init_script(client);
    if (!script)
        return log_error(EXIT_FAILED, NULL, "--print is for postgresql: and mysql: URLs only");

    if (!roles->grant && !roles->revoke) {
        fputs(script, stdout);
        return 0;
    }

    /* A single statement keeps psql from continuing after a refused installation. */
    printf("DO " SCRIPT_QUOTE " BEGIN\n%s", script);
    print_access("grant_fence", roles->grant);
    print_access("revoke_fence", roles->revoke);
    puts("END " SCRIPT_QUOTE ";");
    return 0;
}

static int set_access(const struct common_options *common, const struct roles *roles) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_store *store = NULL;

    int code = pawl_store_open(common->url, common->timeout_ms, &store, &error);
    if (!code && roles->grant) code = pawl_store_set_access(store, roles->grant, true, &error);
    if (!code && roles->revoke) code = pawl_store_set_access(store, roles->revoke, false, &error);
    pawl_store_close(store);
    return code ? log_pawl_error(NULL, &error) : 0;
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
    struct roles roles = {0};
    const struct option_spec options[] = {{"print", OPT_ON, &print},
                                          {"grant", OPT_ONCE, &roles.grant},
                                          {"revoke", OPT_ONCE, &roles.revoke},
                                          {"floor", OPT_NUMBER, &floor, 1, TOKEN_MAX},
                                          {NULL}};
    const struct subcommand subcommand = {
        .name = "init",
        .usage = usage,
        .options = options,
        .common = COMMON_URL,
        .has_timeout = true,
        .interleaved = true,
        .max_operands = 1,
        .url_operand = 1,
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    bool has_roles = roles.grant || roles.revoke;
    if (has_roles && strcmp(backend_of_url(common.url), "postgresql") != 0)
        return log_error(EXIT_FAILED, NULL, "--grant and --revoke are for postgresql: URLs only");

    pawl_client *client;
    code = open_client(&common, NULL, &client);
    if (code) return code;

    code = print ? print_script(client, floor, &roles) : initialize(client, &common, floor);
    pawl_close(client);
    return code || print || !has_roles ? code : set_access(&common, &roles);
}
