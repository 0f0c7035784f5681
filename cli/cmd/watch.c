/* watch.c: pawl watch NAME: a line for each change of who holds a lock and who waits. The services
 * have no common way to be told of that, so it asks again and again, which blocks nobody and costs
 * a question each time. */
#include "cli/cmd/commands.h"
#include "cli/common/listing.h"
#include "cli/common/open.h"
#include "os/clock.h"
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char usage[] =
    "pawl watch [options] NAME\n"
    "\n"
    "Prints who holds the lock and who waits, and a new line whenever that changes, until it is "
    "interrupted.\n"
    "\n"
    "      --every 500ms time between two questions to the service\n"
    "      --json        like pawl who --json, with the time; held is null while the state is "
    "unknown\n"
    "  -w, --wait 5s     how long to wait for each answer\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 119 this place cannot keep locks; 120 the service denies access; 125 failed; 128+N "
    "ended by signal N.\n"
    "If the service does not answer, the line says so, and watch goes on.\n";

enum { NAMED_WAITERS = 3 };

struct view {
    const struct common_options *common;
    const char *name, *url;
    bool known;
    struct listing listing;
    char *shown; /* what the last line showed */
};

static void describe(const pawl_entry *e, FILE *file) {
    if (!e->command && !e->pid) {
        fputs("another program", file);
        return;
    }
    print_escaped(file, e->command ? e->command : "a program");
    fprintf(file, " (pid %" PRId64, e->pid);
    if (e->user || e->host) fputs(", ", file);
    if (e->user) print_escaped(file, e->user);
    if (e->user && e->host) fputc('@', file);
    if (e->host) print_escaped(file, e->host);
    if (e->label) {
        fputs(", \"", file);
        print_escaped(file, e->label);
        fputc('"', file);
    }
    fputc(')', file);
    if (e->token) fprintf(file, ", token %" PRId64, e->token);
}

/* "held by backup.sh (pid 4711, root@db1), token 17..; waiting: sh (pid 5, ..)": whatever is in it
 * is a change. Many waiters are only counted, except for --json. */
static char *describe_all(const struct view *view) {
    char *text = NULL;
    size_t length = 0, n = view->known ? view->listing.n : 0, holders = 0;
    FILE *file = open_memstream(&text, &length);
    if (!file) return NULL;
    while (holders < n && view->listing.items[holders].entry.held)
        holders++;
    bool count = !view->common->json && n - holders > NAMED_WAITERS;
    const char *before = "held by ";
    if (!view->known)
        fputs("unknown: the service does not answer", file);
    else if (!holders)
        fputs("free", file);
    for (size_t i = 0; i < (count ? holders : n); i++) {
        fputs(i == holders ? "; waiting: " : before, file);
        describe(&view->listing.items[i].entry, file);
        before = ", ";
    }
    if (count) fprintf(file, "; %zu waiting", n - holders);
    if (fclose(file) == 0) return text;
    free(text);
    return NULL;
}

static void print_unknown(const struct view *view, const char *when) {
    printf("{\"time\":\"%s\",\"name\":", when);
    print_json_string(stdout, view->name);
    fputs(",\"url\":", stdout);
    print_json_string(stdout, view->url);
    puts(",\"held\":null,\"holders\":[],\"waiting\":[]}");
}

/* false: stdout cannot be written. */
static bool print(const struct view *view) {
    char when[40];
    int64_t now_ms = clock_wall_us() / 1000;
    if (!view->common->json) {
        format_clock(now_ms, when, sizeof when);
        printf("%s  ", when);
        print_escaped(stdout, view->name);
        printf(" %s\n", view->shown);
        return flush_stdout(view->name);
    }
    format_time(now_ms, when, sizeof when);
    if (view->known)
        listing_print_json(when, view->name, view->url, view->listing.items, view->listing.n);
    else
        print_unknown(view, when);
    return flush_stdout(view->name);
}

static int follow(struct view *view, pawl_client *client, int64_t every_ms, int64_t wait_ms) {
    for (;;) {
        pawl_error error = PAWL_ERROR_INIT;
        int code = listing_fetch(client, view->name, wait_ms, &view->listing, &error);
        if (code && code != PAWL_EUNREACHABLE) return log_pawl_error(view->name, &error);
        if (code && view->known) log_pawl_error(view->name, &error);
        view->known = !code;
        char *shown = describe_all(view);
        if (!shown) return log_error(EXIT_FAILED, view->name, "out of memory");
        bool changed = !view->shown || strcmp(shown, view->shown) != 0;
        free(view->shown);
        view->shown = shown;
        if (changed && !print(view)) return EXIT_FAILED;
        listing_free(&view->listing);
        view->listing = (struct listing){0};
        /* a pipe that nobody reads any more tells it by itself */
        struct pollfd reader = {.fd = STDOUT_FILENO};
        if (poll(&reader, 1, (int)every_ms) > 0) {
            raise(SIGPIPE); /* as the next line would */
            return log_error(EXIT_FAILED, view->name, "nobody reads stdout any more");
        }
    }
}

int cmd_watch(int argc, char **argv) {
    struct common_options common = COMMON_INIT;
    int64_t wait_ms = 5000, every_ms = 500;
    const struct option_spec rows[] = {{"every", OPT_DURATION, &every_ms, 10, 3600000},
                                       {"w wait timeout", OPT_DURATION, &wait_ms, 1},
                                       {NULL}};
    const struct subcommand subcommand = {.name = "watch",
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
    if ((code = open_client(&common, argv[1], &client))) return code;
    char *url = display_url(common.url);
    struct view view = {.common = &common, .name = argv[1], .url = url, .known = true};
    code = follow(&view, client, every_ms, wait_ms);
    listing_free(&view.listing);
    free(view.shown);
    free(url);
    pawl_close(client);
    return code;
}
