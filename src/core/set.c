#include "core/set.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

struct sort_entry {
    struct lock_identity identity;
    struct group_name *name;
};

static int compare_entries(const void *left, const void *right) {
    const struct sort_entry *a = left;
    const struct sort_entry *b = right;

    if (a->identity.has_key != b->identity.has_key) return a->identity.has_key ? 1 : -1;
    if (!a->identity.has_key) return strcmp(a->name->text, b->name->text);

    for (int i = 0; i < 2; i++)
        if (a->identity.key[i] != b->identity.key[i])
            return a->identity.key[i] < b->identity.key[i] ? -1 : 1;
    return 0;
}

int set_order_parts(pawl_lock *lock, pawl_error *error) {
    const struct service *service = &lock->client->service;
    const struct lock_ops *ops = service->ops->lock;
    struct group *group = group_of(lock);
    struct sort_entry entries[PAWL_MAX_NAMES];

    for (int i = 0; i < group->n_names; i++) {
        entries[i] = (struct sort_entry){.name = &group->names[i]};
        if (!ops->identify || group->n_names == 1) continue;

        int code =
            ops->identify(service->backend, group->names[i].text, &entries[i].identity, error);
        if (code) return code;
    }
    qsort(entries, (size_t)group->n_names, sizeof *entries, compare_entries);

    for (int i = 0; i < group->n_names; i++) {
        if (i == 0 || compare_entries(&entries[i - 1], &entries[i]) != 0)
            group->parts[group->n_parts++].name = entries[i].name->text;
        else if (entries[i].identity.is_estimate &&
                 strcmp(entries[i - 1].name->text, entries[i].name->text) != 0)
            return error_set(error, PAWL_EINVALID, NULL,
                             "the names '%.100s' and '%.100s' hash to the same key; rename one, or "
                             "use a 64-bit key",
                             entries[i - 1].name->text, entries[i].name->text);
        entries[i].name->part = group->n_parts - 1;
    }
    return PAWL_OK;
}

/* All parts share the set's deadline. */
static pawl_lock *start_part(pawl_lock *lock, const char *name) {
    int64_t now = clock_now_ns();
    struct attempt attempt;
    attempt_init(&attempt, lock->attempt.is_try ? 0 : PAWL_FOREVER, now);
    attempt.started_ns = lock->attempt.started_ns;

    if (lock->attempt.wait_deadline_ns != INT64_MAX) {
        attempt.wait_deadline_ns = lock->attempt.wait_deadline_ns;
        attempt.deadline_ns =
            max_i64(attempt.wait_deadline_ns, clock_after_ms(now, REQUEST_TIMEOUT_MS));
    }
    return group_start_part(lock, name, &attempt);
}

/* Each name takes a round trip even if it is free, so a large set can use up its time without any
 * wait. Like a single name, the set has at least the time of a first reply. */
static bool check_time_left(pawl_lock *lock, int n_acquired) {
    const struct attempt *attempt = &lock->attempt;
    int64_t earliest_ns = clock_after_ms(attempt->started_ns, REQUEST_TIMEOUT_MS);
    if (n_acquired == 0 || clock_now_ns() < max_i64(attempt->wait_deadline_ns, earliest_ns))
        return true;

    pawl_error error = PAWL_ERROR_INIT;
    error_set(&error, PAWL_ETIMEOUT, NULL,
              "timed out after acquiring %d of %d names, which take one round trip each; allow "
              "more time, or use fewer names",
              n_acquired, group_of(lock)->n_parts);
    lock_mark_failed(lock, &error);
    return false;
}

bool set_step(pawl_lock *lock) {
    struct group *group = group_of(lock);

    for (int i = 0; i < group->n_parts; i++) {
        struct group_part *part = &group->parts[i];
        if (!part->lock && check_time_left(lock, i)) part->lock = start_part(lock, part->name);
        if (!part->lock) return false;
        part->lock->is_nested_reader = part->is_nested_reader;

        const struct attempt *attempt = &part->lock->attempt;
        lock->attempt.saw_busy |= attempt->saw_busy && !attempt->is_try;
        lock->attempt.was_blocked |= attempt->was_blocked;
        if (part->lock->was_held) continue;

        if (part->lock->state == LOCK_FAILED) group_handle_failed_part(lock, &part->lock);
        return false;
    }
    return true;
}
