/* pawl who: shows the holders and waiters of one lock. */
#include "cli/cmd/commands.h"
#include "cli/common/listing.h"
#include "cli/common/lock_name.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl who [options] NAME\n"
    "\n"
    "Shows the holders of a lock with their tokens, followed by its waiters.\n"
    "\n"
    "      --slots N     examine exactly N slots; by default a semaphore is detected\n"
    "      --json        print one JSON object\n"
    "  -w, --wait 5s     how long to wait for the service to reply\n"
    "  -q                print nothing and only set the exit status\n"
    "  -u, --url URL   -v   --log text|json\n"
    "\n"
    "Exit: 0 held; 1 no holder found; 119 unsafe or unsupported; 120 unreachable;\n"
    "125 failed.\n";

enum { NAME_WIDTH = 26 };

static void print_padding(const char *text, int width) {
    int padding = width - (int)strlen(text);
    printf("%*s ", padding > 0 ? padding : 0, "");
}

static void print_program(const pawl_entry *entry, bool with_age) {
    print_escaped(stdout, listing_describe(entry, with_age).text);
    if (entry->shared) fputs(" (shared)", stdout);
}

static void print_holder(const pawl_entry *entry, int64_t now_ms) {
    char when[FORMAT_SIZE], duration[FORMAT_SIZE];
    fputs("  held by   ", stdout);
    print_program(entry, false);
    fputc('\n', stdout);
    const char *unless = entry->detached ? "unless adopted" : "unless renewed";
    bool expires = entry->remaining_ms > 0;
    if (entry->since_ms) {
        format_clock(entry->since_ms, when, sizeof when);
        format_duration(now_ms - entry->since_ms, duration, sizeof duration);
        printf("  since     %-14s %s ago", when, duration);
        if (expires) printf(", %.1f s left %s", (double)entry->remaining_ms / 1000, unless);
        fputc('\n', stdout);
    } else if (expires) {
        printf("  left      %.1f s %s\n", (double)entry->remaining_ms / 1000, unless);
    }
    if (entry->overdue_ms)
        printf("  lease     overdue by %" PRId64 " s; see pawl doctor\n", entry->overdue_ms / 1000);
    if (entry->token) printf("  token     %" PRId64 "\n", entry->token);
}

static void print_waiter(const pawl_entry *entry, bool first, int position_width) {
    printf("  %-8s  %-*d  ", first ? "waiting" : "", position_width, entry->position);
    print_program(entry, true);
    fputc('\n', stdout);
}

static void print_lock(const struct listing *lock, const char *name, const char *url,
                       bool is_path) {
    size_t holders = listing_count_holders(lock);
    print_escaped(stdout, name);
    if (holders) {
        print_padding(name, NAME_WIDTH);
        printf("%s\n", url);
        if (lock->slots && !lock->detect_slots)
            printf("  in use    %zu of %d slots\n", holders, lock->slots);
    } else if (listing_is_complete(url)) {
        printf(" is free (%s)\n", url);
    } else if (is_path) {
        printf(" has no pawl holder of this user (%s); see lslocks(8) for others\n", url);
    } else {
        printf(" has no pawl holder (%s); see lslocks(8) for other programs\n", url);
    }
    if (lock->count == 0) return;

    int64_t now_ms = clock_wall_us() / 1000;
    int position_width = snprintf(NULL, 0, "%d", lock->entries[lock->count - 1].position);
    for (size_t i = 0; i < lock->count; i++) {
        if (lock->slots && lock->entries[i].held)
            printf("  slot      %d\n", lock->entries[i].position);
        if (lock->entries[i].held)
            print_holder(&lock->entries[i], now_ms);
        else
            print_waiter(&lock->entries[i], i == holders, position_width);
    }
}

int cmd_who(int argc, char **argv) {
    int64_t slots = 0;
    const struct option_spec options[] = {{"slots", OPT_NUMBER, &slots, 1, PAWL_MAX_SLOTS}, {NULL}};
    const struct subcommand subcommand = {
        .name = "who",
        .usage = usage,
        .options = options,
        SUBCOMMAND_QUERY,
        SUBCOMMAND_OPERANDS(1, "NAME"),
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    const char *name = argv[1];
    struct listing lock = {.slots = (int)slots};
    lock.detect_slots = !slots && !lock_name_is_file(&common, name);
    code = listing_open_and_fetch(&common, name, &lock);
    if (!code && !log_settings.quiet) {
        char *url = display_url(common.url);
        if (common.json)
            listing_print_json(&lock, name, url, 0);
        else
            print_lock(&lock, name, url, lock_name_is_file(&common, name));
        free(url);
    }

    if (!code && !listing_count_holders(&lock)) code = EXIT_LOCK_FREE;
    listing_free(&lock);
    return code;
}
