/* pawl ls: lists all locks. No column contains a space, so awk can split the lines. */
#include "base/percent.h"
#include "base/utf8.h"
#include "cli/cmd/commands.h"
#include "cli/common/listing.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char usage[] =
    "pawl ls [options]\n"
    "\n"
    "Lists all locks that have a holder or a waiter, sorted by name. The columns are\n"
    "NAME TOKEN HELD-BY FOR LEFT WAITING. Unknown values are shown as -, and spaces as %20.\n"
    "\n"
    "      --slots N     combine exactly N slots of each name; by default semaphores are detected\n"
    "      --json        print one JSON object per lock\n"
    "  -w, --wait 5s     how long to wait for the service to reply\n"
    "  -u, --url URL   -v   -q   --log text|json\n"
    "\n"
    "Exit: 0 done; 119 unsafe or unsupported; 120 unreachable; 125 failed.\n";

enum {
    COLUMN_NAME,
    COLUMN_TOKEN,
    COLUMN_HOLDER,
    COLUMN_AGE,
    COLUMN_REMAINING,
    COLUMN_WAITERS,
    N_COLUMNS
};

enum {
    CELL_SIZE = 1600,
    FIELD_SIZE = 400,
    ENCODED_CHARACTER_MAX = 12, /* four bytes, each as %XX */
};

struct table_row {
    char cells[N_COLUMNS][CELL_SIZE];
};

/* Percent-encodes spaces, '%' and unprintable characters. Missing text becomes "-". */
static void encode_word(const char *text, char *ret, size_t size) {
    size_t used = 0;
    while (text && *text && used + ENCODED_CHARACTER_MAX + 1 < size) {
        uint32_t code;
        size_t n = utf8_next(text, &code);
        bool safe = utf8_is_printable(code) && code != ' ' && code != '%';
        for (size_t i = 0; i < n; i++) {
            if (safe)
                ret[used++] = text[i];
            else
                used += percent_encode_byte(ret + used, (unsigned char)text[i]);
        }
        text += n;
    }

    if (used == 0) ret[used++] = '-';
    ret[used] = 0;
}

/* Formats the first holder and the number of others, as in "backup.sh(4711,ana@web1)+2". */
static void format_holders(const pawl_entry *first, size_t holders, char cell[CELL_SIZE]) {
    char command[FIELD_SIZE], user[FIELD_SIZE], host[FIELD_SIZE];
    encode_word(first->command, command, sizeof command);
    encode_word(first->user, user, sizeof user);
    encode_word(first->host, host, sizeof host);

    char pid[FORMAT_SIZE] = "-";
    char others[FORMAT_SIZE] = "";
    if (first->pid) snprintf(pid, sizeof pid, "%" PRId64, first->pid);
    if (holders > 1) snprintf(others, sizeof others, "+%zu", holders - 1);
    snprintf(cell, CELL_SIZE, "%s%s(%s,%s@%s)%s", first->detached ? "detached:" : "", command, pid,
             user, host, others);
}

static void format_seconds(int64_t ms, char cell[CELL_SIZE]) {
    int64_t tenths = ms > 0 ? (ms / 50 + 1) / 2 : 0;
    snprintf(cell, CELL_SIZE, "%" PRId64 ".%" PRId64 "s", tenths / 10, tenths % 10);
}

static void format_row(const struct listing *lock, int64_t now_ms, struct table_row *row) {
    for (int i = 0; i < N_COLUMNS; i++)
        strcpy(row->cells[i], "-");

    const pawl_entry *first = &lock->entries[0];
    size_t holders = listing_count_holders(lock);
    encode_word(first->name, row->cells[COLUMN_NAME], CELL_SIZE);
    snprintf(row->cells[COLUMN_WAITERS], CELL_SIZE, "%zu", lock->count - holders);
    if (holders == 0) return;

    if (first->token) snprintf(row->cells[COLUMN_TOKEN], CELL_SIZE, "%" PRId64, first->token);
    if (first->command || first->pid) format_holders(first, holders, row->cells[COLUMN_HOLDER]);
    if (first->since_ms) format_seconds(now_ms - first->since_ms, row->cells[COLUMN_AGE]);
    if (first->remaining_ms > 0) format_seconds(first->remaining_ms, row->cells[COLUMN_REMAINING]);

    int64_t overdue_ms = 0;
    for (size_t i = 0; i < holders; i++)
        overdue_ms = max_i64(overdue_ms, lock->entries[i].overdue_ms);
    if (overdue_ms)
        snprintf(row->cells[COLUMN_REMAINING], CELL_SIZE, "overdue-by-%" PRId64 "s",
                 overdue_ms / 1000);
}

typedef void row_visitor(const struct table_row *row, int widths[N_COLUMNS]);

static void measure_row(const struct table_row *row, int widths[N_COLUMNS]) {
    for (int i = 0; i < N_COLUMNS; i++) {
        int length = (int)strlen(row->cells[i]);
        if (length > widths[i]) widths[i] = length;
    }
}

static void print_row(const struct table_row *row, int widths[N_COLUMNS]) {
    for (int i = 0; i < N_COLUMNS - 1; i++)
        printf("%-*s  ", widths[i], row->cells[i]);
    puts(row->cells[N_COLUMNS - 1]);
}

static void visit_rows(const struct listing *listing, int64_t now_ms, row_visitor *visit,
                       int widths[N_COLUMNS]) {
    /* The header appears only on a terminal. */
    struct table_row row = {{"NAME", "TOKEN", "HELD-BY", "FOR", "LEFT", "WAITING"}};
    if (listing->count > 0 && isatty(STDOUT_FILENO)) visit(&row, widths);

    struct listing lock;
    for (size_t i = 0; i < listing->count; i += lock.count) {
        lock = listing_lock_at(listing, i);
        format_row(&lock, now_ms, &row);
        visit(&row, widths);
    }
}

static void print_table(const struct listing *listing) {
    int64_t now_ms = clock_wall_us() / 1000;
    int widths[N_COLUMNS] = {0};
    visit_rows(listing, now_ms, measure_row, widths);
    visit_rows(listing, now_ms, print_row, widths);
}

static void print_json(const struct listing *listing, const struct common_options *common) {
    char *url = display_url(common->url);
    struct listing lock;
    for (size_t i = 0; i < listing->count; i += lock.count) {
        lock = listing_lock_at(listing, i);
        listing_print_json(&lock, lock.entries[0].name, url, 0);
    }
    free(url);
}

int cmd_ls(int argc, char **argv) {
    int64_t slots = 0;
    const struct option_spec options[] = {{"slots", OPT_NUMBER, &slots, 1, PAWL_MAX_SLOTS}, {NULL}};
    const struct subcommand subcommand = {
        .name = "ls",
        .usage = usage,
        .options = options,
        SUBCOMMAND_QUERY,
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    struct listing listing = {.slots = (int)slots, .detect_slots = !slots};
    code = listing_open_and_fetch(&common, NULL, &listing);
    if (!code && common.json)
        print_json(&listing, &common);
    else if (!code)
        print_table(&listing);

    listing_free(&listing);
    return code;
}
