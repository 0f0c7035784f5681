#include "cli/common/listing.h"
#include "base/holder_info.h"
#include "cli/common/lock_name.h"
#include "cli/common/system.h"
#include "os/clock.h"
#include "pawl_private.h"
#include <stdlib.h>
#include <string.h>

void listing_free(struct listing *listing) {
    for (size_t i = 0; i < listing->count; i++) {
        const pawl_entry *entry = &listing->entries[i];
        free((char *)entry->name);
        free((char *)entry->label);
        free((char *)entry->host);
        free((char *)entry->user);
        free((char *)entry->command);
    }
    free(listing->entries);
    *listing = (struct listing){.slots = listing->slots, .detect_slots = listing->detect_slots};
}

static const char *copy_nonempty(const char *text) {
    return text && *text ? strdup(text) : NULL;
}

static int append_entry(const pawl_entry *entry, void *data) {
    struct listing *listing = data;
    char *name = strdup(entry->name ? entry->name : "");
    pawl_entry *entries =
        name ? reallocarray(listing->entries, listing->count + 1, sizeof *entries) : NULL;
    if (!entries) {
        free(name);
        listing->out_of_memory = true;
        return 1;
    }
    listing->entries = entries;

    pawl_entry *copy = &entries[listing->count++];
    *copy = *entry;
    copy->name = name;
    copy->held = entry->position == 0; /* includes a reservation by pawl break */
    copy->label = copy_nonempty(entry->label);
    copy->host = copy_nonempty(entry->host);
    copy->user = copy_nonempty(entry->user);
    copy->command = copy_nonempty(entry->command);
    return 0;
}

static int compare_entries(const void *first, const void *second) {
    const pawl_entry *left = first;
    const pawl_entry *right = second;
    int order = strcmp(left->name, right->name);
    if (order == 0) order = right->held - left->held;
    return order ? order : (left->position > right->position) - (left->position < right->position);
}

/* Turns an entry of the lock that serves as `slot` into an entry of the semaphore. */
static void assign_to_semaphore(pawl_entry *entry, int slot) {
    char *suffix = strrchr((char *)entry->name, '#');
    if (suffix && slot != 1) *suffix = 0;

    if (slot == 0) {
        /* The holder of NAME#0 is the first waiter. */
        entry->held = 0;
        entry->token = 0;
        entry->position++;
    } else if (entry->held) {
        entry->position = slot;
    }
}

static int slot_of_name(const char *name, int slots) {
    const char *suffix = strrchr(name, '#');
    long slot = suffix ? strtol(suffix + 1, NULL, 10) : 1;
    if (!suffix || suffix == name || slot < 0 || slot > slots || slots == 1) return 1;

    char buffer[PATH_MAX];
    return strcmp(suffix, lock_name_of_slot("", (int)slot, buffer)) == 0 ? (int)slot : 1;
}

static void sort_entries(struct listing *listing) {
    if (listing->count > 1)
        qsort(listing->entries, listing->count, sizeof *listing->entries, compare_entries);
}

/* --- One lock --- */

static int fetch_slot(pawl_client *client, const char *name, int slot, int64_t wait_ms,
                      struct listing *ret, pawl_error *error) {
    char buffer[PATH_MAX];
    const char *slot_name = lock_name_of_slot(name, slot, buffer);
    size_t first = ret->count;
    int code = pawl_inspect(client, slot_name, wait_ms, append_entry, ret, error);

    for (size_t i = first; i < ret->count; i++)
        assign_to_semaphore(&ret->entries[i], slot);
    return code;
}

static int fetch_one(pawl_client *client, const char *name, int64_t wait_ms, struct listing *ret,
                     pawl_error *error) {
    int code = pawl_inspect(client, name, wait_ms, append_entry, ret, error);
    size_t in_first_slot = ret->count;
    int n_slots = ret->detect_slots ? PAWL_MAX_SLOTS : ret->slots;
    char held[PAWL_MAX_SLOTS + 1];
    if (code) return code;

    /* The names of the slots can be invalid or forbidden where `name` is not. */
    if (n_slots > 1) code = pawl_scan_slots(client, name, n_slots, wait_ms, held, error);
    if (code && ret->detect_slots) return PAWL_OK;

    for (int slot = 0; !code && n_slots > 1 && slot <= n_slots; slot++) {
        if (slot == 1 || !held[slot]) continue;

        code = fetch_slot(client, name, slot, wait_ms, ret, error);
        if (ret->detect_slots) ret->slots = slot > 2 ? slot : 2;
    }

    for (size_t i = 0; ret->slots && i < in_first_slot; i++)
        assign_to_semaphore(&ret->entries[i], 1);
    return code;
}

/* --- All locks --- */

static int compare_name_to_entry(const void *name, const void *entry) {
    return strcmp(name, ((const pawl_entry *)entry)->name);
}

/* Returns whether the sorted listing has `slot` of the semaphore that `other_slot` belongs to. */
static bool has_slot(const struct listing *listing, const char *other_slot, int slot) {
    char name[PATH_MAX];
    char buffer[PATH_MAX];
    snprintf(name, sizeof name, "%.*s", (int)(strrchr(other_slot, '#') - other_slot), other_slot);
    return bsearch(lock_name_of_slot(name, slot, buffer), listing->entries, listing->count,
                   sizeof *listing->entries, compare_name_to_entry);
}

/* "ticket#7" may be a plain lock. It counts as a slot if the first slot or the queue is in use. */
static int detect_slot(const struct listing *listing, const char *name) {
    int slot = slot_of_name(name, PAWL_MAX_SLOTS);
    return slot != 1 && (has_slot(listing, name, 1) || has_slot(listing, name, 0)) ? slot : 1;
}

static void combine_detected_slots(struct listing *listing) {
    int *slots = calloc(listing->count + 1, sizeof *slots);
    listing->out_of_memory |= !slots;
    if (!slots) return;

    sort_entries(listing);
    for (size_t i = 0; i < listing->count; i++)
        slots[i] = detect_slot(listing, listing->entries[i].name);
    for (size_t i = 0; i < listing->count; i++)
        assign_to_semaphore(&listing->entries[i], slots[i]);
    free(slots);
}

static int fetch_all(pawl_client *client, int64_t wait_ms, struct listing *ret, pawl_error *error) {
    int code = pawl_inspect(client, NULL, wait_ms, append_entry, ret, error);
    if (ret->detect_slots) combine_detected_slots(ret);

    for (size_t i = 0; ret->slots && i < ret->count; i++)
        assign_to_semaphore(&ret->entries[i], slot_of_name(ret->entries[i].name, ret->slots));
    return code;
}

/* --- Entry points --- */

int listing_fetch(pawl_client *client, const char *name, int64_t wait_ms, struct listing *ret,
                  pawl_error *error) {
    int code = name ? fetch_one(client, name, wait_ms, ret, error)
                    : fetch_all(client, wait_ms, ret, error);
    if (!code && ret->out_of_memory) {
        snprintf(error->message, sizeof error->message, "out of memory");
        code = error->code = PAWL_EINTERNAL;
    }

    sort_entries(ret);
    return code;
}

int listing_open_and_fetch(const struct common_options *common, const char *name,
                           struct listing *ret) {
    pawl_client *client;
    int code = open_client(common, name, &client);
    if (code) return code;

    pawl_error error = PAWL_ERROR_INIT;
    if (listing_fetch(client, name, common->timeout_ms, ret, &error))
        code = log_pawl_error(name, &error);
    pawl_close(client);
    return code;
}

struct listing listing_lock_at(const struct listing *listing, size_t first) {
    size_t end = first + 1;
    while (end < listing->count &&
           strcmp(listing->entries[first].name, listing->entries[end].name) == 0)
        end++;

    struct listing lock = *listing;
    lock.entries += first;
    lock.count = end - first;
    for (size_t i = 0; lock.detect_slots && i < lock.count; i++)
        if (lock.entries[i].held && lock.entries[i].position > 1)
            lock.slots = lock.entries[i].position;
    return lock;
}

size_t listing_count_holders(const struct listing *lock) {
    size_t holders = 0;
    for (size_t i = 0; i < lock->count; i++)
        holders += lock->entries[i].held != 0;
    return holders;
}

bool listing_is_complete(const char *url) {
    return strcmp(backend_of_url(url), "file") != 0 || !system_has_flock();
}

struct description listing_describe(const pawl_entry *entry, bool with_age) {
    struct description description;
    holder_info_format(entry, description.text, sizeof description.text);
    if (!with_age || !entry->since_ms) return description;

    char age[FORMAT_SIZE];
    size_t used = strlen(description.text);
    format_duration(clock_wall_us() / 1000 - entry->since_ms, age, sizeof age);
    snprintf(description.text + used, sizeof description.text - used, " for %s", age);
    return description;
}

static json_t *entry_to_json(const pawl_entry *entry) {
    json_t *object = json_object();
    json_object_set_new(object, "command", jsonl_string(entry->command));
    json_object_set_new(object, "pid", entry->pid ? json_integer(entry->pid) : json_null());
    json_object_set_new(object, "user", jsonl_string(entry->user));
    json_object_set_new(object, "host", jsonl_string(entry->host));
    json_object_set_new(object, "label", jsonl_string(entry->label));
    json_object_set_new(object, "token", jsonl_token(entry->token));
    json_object_set_new(object, "shared", json_boolean(entry->shared));
    json_object_set_new(object, "detached", json_boolean(entry->detached));
    json_object_set_new(object, "since",
                        entry->since_ms ? jsonl_time(entry->since_ms) : json_null());
    json_object_set_new(object, "remaining_ms",
                        entry->remaining_ms > 0 ? json_integer(entry->remaining_ms) : json_null());
    json_object_set_new(object, "overdue_ms",
                        entry->overdue_ms ? json_integer(entry->overdue_ms) : json_null());
    return object;
}

void listing_print_json(const struct listing *lock, const char *name, const char *url,
                        int64_t time_ms) {
    json_t *holders = json_array();
    json_t *waiters = json_array();
    for (size_t i = 0; lock && i < lock->count; i++) {
        const pawl_entry *entry = &lock->entries[i];
        json_t *item = entry_to_json(entry);
        if (lock->slots && entry->held)
            json_object_set_new(item, "slot", json_integer(entry->position));
        json_array_append_new(entry->held ? holders : waiters, item);
    }

    bool held = lock && listing_count_holders(lock) > 0;
    bool is_known = held || (lock && listing_is_complete(url));
    json_t *object = json_object();
    if (time_ms) json_object_set_new(object, "time", jsonl_time(time_ms));
    json_object_set_new(object, "name", jsonl_string(name));
    json_object_set_new(object, "url", jsonl_string(url));
    json_object_set_new(object, "held", is_known ? json_boolean(held) : json_null());
    if (lock && lock->slots && !lock->detect_slots)
        json_object_set_new(object, "slots", json_integer(lock->slots));
    json_object_set_new(object, "holders", holders);
    json_object_set_new(object, "waiters", waiters);
    print_json_line(object);
}
