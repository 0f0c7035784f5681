/* Counts how often a session holds each advisory key.
 *
 * Advisory locks are reentrant within a session, so the server grants a key again, also under
 * another name. The client must detect that conflict. The counts change only when a reply is
 * handled, so a handler sees the state in which its statement ran. */
#ifndef PAWL_BACKENDS_POSTGRESQL_HELD_H
#define PAWL_BACKENDS_POSTGRESQL_HELD_H
#include "base/list.h"
#include "base/map.h"

struct pg_held {
    struct map by_key;
    LIST_OF(pg_held_key) keys;
};

/* Returns false if out of memory. */
bool pg_held_add(struct pg_held *held, int64_t key, bool shared);
void pg_held_remove(struct pg_held *held, int64_t key, bool shared);
int pg_held_count(const struct pg_held *held, int64_t key, bool shared);

/* After a cancelled statement, the server's count can be higher than the client's. The mark lasts
 * until the client's count is 0. Both functions require that the key is held. */
void pg_held_mark_uncertain(struct pg_held *held, int64_t key, bool shared);
bool pg_held_is_uncertain(const struct pg_held *held, int64_t key, bool shared);

/* Returns whether another session would be refused this lock. */
bool pg_held_conflicts(const struct pg_held *held, int64_t key, bool shared);

bool pg_held_is_empty(const struct pg_held *held);
void pg_held_free(struct pg_held *held);
#endif
