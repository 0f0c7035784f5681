#include "cli/common/listing.h"
#include "cli/common/open.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void listing_free(struct listing *listing) {
    for (size_t i = 0; i < listing->n; i++) {
        const pawl_entry *e = &listing->items[i].entry;
        const char *strings[] = {e->name, e->label, e->host, e->user, e->command};
        for (size_t j = 0; j < sizeof strings / sizeof *strings; j++)
            free((char *)strings[j]);
    }
    free(listing->items);
}

static const char *copy(const char *text) {
    return text && *text ? strdup(text) : NULL;
}

static int collect(const pawl_entry *entry, void *data) {
    struct listing *listing = data;
    struct listing_item *more = realloc(listing->items, (listing->n + 1) * sizeof *more);
    if (!more) {
        listing->no_memory = true;
        return 1;
    }
    listing->items = more;
    pawl_entry *e = &more[listing->n++].entry;
    *e = *entry;
    e->name = strdup(entry->name ? entry->name : "");
    e->label = copy(entry->label);
    e->host = copy(entry->host);
    e->user = copy(entry->user);
    e->command = copy(entry->command);
    if (e->name) return 0;
    listing->no_memory = true;
    listing->n--;
    return 1;
}

/* By name, holders first, then in the order of the queue. */
static int by_name(const void *a, const void *b) {
    const pawl_entry *x = &((const struct listing_item *)a)->entry,
                     *y = &((const struct listing_item *)b)->entry;
    int order = strcmp(x->name, y->name);
    return order ? order : (x->position > y->position) - (x->position < y->position);
}

int listing_fetch(pawl_client *client, const char *name, int64_t wait_ms, struct listing *ret,
                  pawl_error *error) {
    int code = pawl_inspect(client, name, wait_ms, collect, ret, error);
    if (!code && ret->no_memory) {
        snprintf(error->message, sizeof error->message, "out of memory");
        code = error->code = PAWL_EINTERNAL;
    }
    if (ret->n > 1) qsort(ret->items, ret->n, sizeof *ret->items, by_name);
    return code;
}

int listing_open_and_fetch(const struct common_options *common, const char *name, int64_t wait_ms,
                           struct listing *ret) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    int code = open_client(common, name, &client);
    if (code) return code;
    if (listing_fetch(client, name, wait_ms, ret, &error)) code = log_pawl_error(name, &error);
    pawl_close(client);
    return code;
}

size_t listing_group_size(const struct listing *listing, size_t from) {
    size_t to = from + 1;
    while (to < listing->n &&
           strcmp(listing->items[from].entry.name, listing->items[to].entry.name) == 0)
        to++;
    return to - from;
}

/* --- for programs --- */

static void print_json_person(const pawl_entry *e) {
    char when[40];
    fputs("{\"command\":", stdout);
    print_json_string(stdout, e->command);
    if (e->pid)
        printf(",\"pid\":%" PRId64, e->pid);
    else
        fputs(",\"pid\":null", stdout);
    fputs(",\"user\":", stdout);
    print_json_string(stdout, e->user);
    fputs(",\"host\":", stdout);
    print_json_string(stdout, e->host);
    fputs(",\"label\":", stdout);
    print_json_string(stdout, e->label);
    if (e->token)
        printf(",\"token\":\"%" PRId64 "\"", e->token);
    else
        fputs(",\"token\":null", stdout);
    printf(",\"shared\":%s", e->shared ? "true" : "false");
    if (e->since_ms) {
        format_time(e->since_ms, when, sizeof when);
        printf(",\"since\":\"%s\"", when);
    } else {
        fputs(",\"since\":null", stdout);
    }
    if (e->remaining_ms > 0)
        printf(",\"left_ms\":%" PRId64 "}", e->remaining_ms);
    else
        fputs(",\"left_ms\":null}", stdout);
}

void listing_print_json(const char *time, const char *name, const char *url,
                        const struct listing_item *list, size_t n) {
    bool held = n > 0 && list[0].entry.held;
    putchar('{');
    if (time) printf("\"time\":\"%s\",", time);
    fputs("\"name\":", stdout);
    print_json_string(stdout, name);
    fputs(",\"url\":", stdout);
    print_json_string(stdout, url);
    printf(",\"held\":%s", held ? "true" : "false");
    for (int waiting = 0; waiting < 2; waiting++) {
        const char *comma = "";
        fputs(waiting ? ",\"waiting\":[" : ",\"holders\":[", stdout);
        for (size_t i = 0; i < n; i++) {
            if (list[i].entry.held == waiting) continue;
            fputs(comma, stdout);
            print_json_person(&list[i].entry);
            comma = ",";
        }
        fputs("]", stdout);
    }
    puts("}");
}
