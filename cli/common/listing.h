/* listing.h: who holds a lock and who waits, as who, ls and watch show it: copied out of the
 * library's callback, sorted by name, holders first, then in the order of the queue. What is
 * unknown is null or "-", never a guess; looking never blocks a lock. */
#ifndef PAWL_CLI_COMMON_LISTING_H
#define PAWL_CLI_COMMON_LISTING_H
#include "cli/common/options.h"

struct listing_item {
    pawl_entry entry; /* the strings are our copies */
};
struct listing { /* begin with {0} */
    struct listing_item *items;
    size_t n;
    bool no_memory;
};

/* name NULL: all locks. PAWL_OK, or the code, with *error filled. listing_free is due in both
 * cases. */
int listing_fetch(pawl_client *client, const char *name, int64_t wait_ms, struct listing *ret,
                  pawl_error *error);
/* The same with a client of its own. 0, or the exit code and the reason was printed. */
int listing_open_and_fetch(const struct common_options *common, const char *name, int64_t wait_ms,
                           struct listing *ret);
void listing_free(struct listing *listing);
/* How many entries from `from` on have its name. */
size_t listing_group_size(const struct listing *listing, size_t from);
/* One lock as one JSON object and a newline; time NULL: none. The same for every service. */
void listing_print_json(const char *time, const char *name, const char *url,
                        const struct listing_item *list, size_t n);
#endif
