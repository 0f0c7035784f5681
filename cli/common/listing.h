/* A snapshot of holders and waiters for `pawl who`, `ls`, `watch` and `break`. */
#ifndef PAWL_CLI_COMMON_LISTING_H
#define PAWL_CLI_COMMON_LISTING_H
#include "cli/common/open.h"

enum { EXIT_LOCK_FREE = 1 };

/* Entries are sorted by lock name. Within a lock, the holders come first, followed by the waiters
 * in queue order. Unknown strings are NULL. */
struct listing {
    pawl_entry *entries;
    size_t count;
    bool out_of_memory;

    /* If the caller sets this, a semaphore with that many slots is listed as one lock. The position
     * of a holder is then its slot. */
    int slots;

    /* Sets `slots` to the highest occupied slot if the name turns out to be a semaphore. The
     * service does not store the real number. */
    bool detect_slots;
};

/* Fills the empty *ret with one lock, or with all locks if `name` is NULL. Returns a PAWL_* code.
 * Call listing_free even after a failure. */
int listing_fetch(pawl_client *client, const char *name, int64_t wait_ms, struct listing *ret,
                  pawl_error *error);

/* Like listing_fetch, but opens its own client, logs errors and returns an exit code. */
int listing_open_and_fetch(const struct common_options *common, const char *name,
                           struct listing *ret);

/* Frees the entries and leaves the listing empty. */
void listing_free(struct listing *listing);

/* Returns the entries of the lock that starts at index `first`. The result points into `listing`.
 */
struct listing listing_lock_at(const struct listing *listing, size_t first);

size_t listing_count_holders(const struct listing *lock);

/* Returns whether a lock without listed holders is free. The file backend cannot list flock(1), or
 * the other users of a path. */
bool listing_is_complete(const char *url);

struct description {
    char text[768];
};

/* Describes a holder or waiter, as in `backup (pid 4711, ana@web1, "label") for 12 s`. The age
 * needs `with_age`, and a service that knows it. The text is not escaped. */
struct description listing_describe(const pawl_entry *entry, bool with_age);

/* Prints one lock as a line of JSON. `lock` is NULL if its state is unknown. The time is omitted if
 * `time_ms` is 0. */
void listing_print_json(const struct listing *lock, const char *name, const char *url,
                        int64_t time_ms);
#endif
