/* break.c: pawl break NAME: takes a stuck lock away from whoever holds it. */
#include "cli/cmd/commands.h"
#include "cli/cmd/doctor.h"
#include "cli/common/listing.h"
#include "cli/common/open.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl break [options] NAME\n"
    "\n"
    "Takes the lock away from its holder. If you can reach the holder, end it instead.\n"
    "The old holder can no longer renew the lock, and the next token is higher.\n"
    "\n"
    "  redis:       the lock stays taken until the ttl of the old holder is over, who has stopped "
    "by then\n"
    "  etcd:        the lock is free at once, and the old holder is told\n"
    "  postgresql:  the session of the holder is ended\n"
    "  file:, redlock:  not possible; end the holder (redlock: the lock is then free within the "
    "ttl)\n"
    "\n"
    "      --now         free the lock at once; until the old holder notices, only a guard keeps "
    "it from doing harm\n"
    "      --label TEXT  the reason; shown by pawl who and to the old holder (redis:)\n"
    "      --json        print the result as JSON\n"
    "  -w, --wait 5s     how long to wait for the service to answer\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 taken away; 1 it was free; 119 not possible with this service; 120 the service does "
    "not answer, or\n"
    "denies access; 123 or 124 still held (PostgreSQL: by a prepared transaction, or a session "
    "that did not end);\n"
    "125 failed.\n";

/* Of etcd what is taken is free before its holder may know. NULL: nothing to say. */
static const char *hint(const char *scheme, const pawl_break_result *broken) {
    if (!broken->was_held || broken->free_in_ms || strcmp(scheme, "etcd") != 0) return NULL;
    return "its holder is told at once, or at its first renewal if it has had the lock for less "
           "than a third of its "
           "ttl; until it is told, only a guard keeps it from doing harm";
}

static void print_json(const char *name, const char *url, const pawl_break_result *broken,
                       const char *hint) {
    fputs("{\"name\":", stdout);
    print_json_string(stdout, name);
    fputs(",\"url\":", stdout);
    print_json_string(stdout, url);
    printf(",\"broken\":%s,\"holder\":", broken->was_held ? "true" : "false");
    print_json_string(stdout, broken->was_held ? broken->holder : NULL);
    if (broken->token)
        printf(",\"token\":\"%" PRId64 "\"", broken->token);
    else
        fputs(",\"token\":null", stdout);
    printf(",\"free_in_ms\":%" PRId64 ",\"hint\":", broken->free_in_ms);
    print_json_string(stdout, hint);
    puts("}");
}

static void print_text(const char *name, const pawl_break_result *broken, const char *hint) {
    char duration[40], token[40] = "";
    print_escaped(stdout, name);
    if (!broken->was_held) {
        puts(" is free");
        return;
    }
    format_duration(broken->free_in_ms, duration, sizeof duration);
    if (broken->token) snprintf(token, sizeof token, ", token %" PRId64, broken->token);
    fputs(": taken from ", stdout);
    print_escaped(stdout, broken->holder);
    if (broken->free_in_ms)
        printf("%s; free in %s, when that has stopped\n", token, duration);
    else
        printf("%s; free now%s%s\n", token, hint ? "; " : "", hint ? hint : "");
}

/* Where nobody can be made to let go: which process to end. */
static void name_processes(pawl_client *client, const char *name, int64_t wait_ms) {
    struct listing listing = {0};
    pawl_error error = PAWL_ERROR_INIT;
    if (listing_fetch(client, name, wait_ms, &listing, &error) == PAWL_OK)
        for (size_t i = 0; i < listing.n; i++) {
            const pawl_entry *e = &listing.items[i].entry;
            if (e->held && e->pid)
                log_error(0, name, "held by %s: kill %" PRId64 "%s%s",
                          e->command ? e->command : "a program", e->pid, e->host ? " on " : "",
                          e->host ? e->host : "");
        }
    listing_free(&listing);
}

int cmd_break(int argc, char **argv) {
    struct common_options common = COMMON_INIT;
    bool now = false;
    /* what pawl who shows beside our name, which is the holder's now */
    const char *label = "kept after a break";
    int64_t wait_ms = 5000;
    const struct option_spec rows[] = {{"now", OPT_ON, &now},
                                       {"label", OPT_TEXT, &label},
                                       {"w wait timeout", OPT_DURATION, &wait_ms, 1},
                                       {NULL}};
    const struct subcommand subcommand = {.name = "break",
                                          .usage = usage,
                                          .options = rows,
                                          .common = COMMON_URL | COMMON_JSON,
                                          .interleaved = true,
                                          .min_operands = 1,
                                          .max_operands = 1,
                                          .operands = "NAME"};
    int n, code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code >= 0) return code;
    pawl_client *client;
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    const char *name = argv[1];
    common.label = label;
    if ((code = open_client(&common, name, &client))) return code;
    if (pawl_break(client, name, now ? PAWL_BREAK_IMMEDIATE : 0, wait_ms, &broken, &error)) {
        code = log_pawl_error(name, &error);
        if (error.code == PAWL_EUNSUPPORTED) name_processes(client, name, wait_ms);
    } else {
        char *url = display_url(common.url);
        const char *said = hint(backend_of_url(common.url), &broken);
        if (!log_settings.quiet && common.json)
            print_json(name, url, &broken, said);
        else if (!log_settings.quiet)
            print_text(name, &broken, said);
        code = broken.was_held ? 0 : 1;
        free(url);
    }
    pawl_close(client);
    return code;
}
