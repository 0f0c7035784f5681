/* pawl token: shows or advances the token counter of a service. */
#include "base/token.h"
#include "cli/cmd/commands.h"
#include "cli/common/open.h"
#include "pawl_private.h"
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl token show [URL]\n"
    "pawl token advance [URL] [--to N]\n"
    "\n"
    "show prints the last token that the service issued. advance raises the counter, so that\n"
    "new tokens exceed N, the service's clock and all earlier tokens. When you move locks to a\n"
    "service that was used before, advance it to the last token of the old service.\n"
    "\n"
    "      --to N        lower bound for new tokens, at most ten years ahead of the clock\n"
    "      --json        print one JSON object\n"
    "  -w, --wait 5s     how long to wait for the service to reply\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 done; 119 unsupported, or a clock is wrong; 120 unreachable;\n"
    "123 an open PostgreSQL transaction is using the counter (try again); 125 failed.\n";

static void print_json(const char *url, const pawl_tokens *tokens) {
    json_t *object = json_object();
    json_object_set_new(object, "url", jsonl_string(url));
    json_object_set_new(object, "last", jsonl_token(tokens->last));
    json_object_set_new(object, "since",
                        tokens->last ? json_sprintf("%" PRId64, tokens->since) : json_null());
    json_object_set_new(object, "clock",
                        tokens->clock_us ? jsonl_time(tokens->clock_us / 1000) : json_null());
    json_object_set_new(object, "stored", jsonl_nonempty(tokens->stored_id));
    json_object_set_new(object, "answering", jsonl_nonempty(tokens->server_id));
    print_json_line(object);
}

/* Prints a token both as a number and as a Unix time in microseconds. */
static void print_token(const char *label, int64_t token) {
    char clock[FORMAT_SIZE];
    format_time(token / 1000, clock, sizeof clock);
    printf("  %-9s %-17" PRId64 " %s\n", label, token, clock);
}

static void print_text(const char *url, const pawl_tokens *tokens) {
    puts(url);
    if (tokens->last) {
        print_token("last", tokens->last);
        print_token("since", tokens->since);
    } else {
        puts("  last      none yet");
    }

    if (tokens->clock_us) print_token("clock", tokens->clock_us);
    if (*tokens->stored_id || *tokens->server_id) {
        bool same = strcmp(tokens->stored_id, tokens->server_id) == 0;
        fputs("  identity  ", stdout);
        print_escaped(stdout, tokens->server_id);
        puts(same ? "" : "  (changed: the next token advances to the clock)");
    }
}

int cmd_token(int argc, char **argv) {
    struct common_options common = COMMON_INIT;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    int64_t minimum = 0;
    const struct option_spec options[] = {{"to", OPT_NUMBER, &minimum, 1, TOKEN_MAX}, {NULL}};
    const struct subcommand subcommand = {
        .name = "token",
        .usage = usage,
        .options = options,
        SUBCOMMAND_QUERY,
        .min_operands = 1,
        .max_operands = 2,
        .operands = "show or advance",
        .url_operand = 2,
    };
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    bool advance = strcmp(argv[1], "advance") == 0;
    if (!advance && strcmp(argv[1], "show") != 0)
        return log_error(EXIT_FAILED, NULL, "token: '%.80s' is neither show nor advance", argv[1]);
    if (!advance && minimum)
        return log_error(EXIT_FAILED, NULL, "token: --to applies only to advance");

    code = open_client(&common, NULL, &client);
    if (code) return code;

    int result = advance ? pawl_tokens_advance(client, minimum, common.timeout_ms, &tokens, &error)
                         : pawl_tokens_get(client, common.timeout_ms, &tokens, &error);
    pawl_close(client);
    if (result) return log_pawl_error(NULL, &error);

    char *url = display_url(common.url);
    if (common.json)
        print_json(url, &tokens);
    else
        print_text(url, &tokens);
    free(url);
    return 0;
}
