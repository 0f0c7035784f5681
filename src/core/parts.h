/* The names and parts of a group, for the modules that only read them. A part is a plain lock that
 * a semaphore, a set or a fixed lease acquires on behalf of the application. See group.h. */
#ifndef PAWL_CORE_PARTS_H
#define PAWL_CORE_PARTS_H
#include "core/lock.h"

struct group_name {
    char *text;
    int part;      /* names that refer to the same lock share a part */
    int64_t token; /* any thread may read it once the group was held */
};

struct group_part {
    const char *name;
    char *resolved_name; /* taken from the part when the group is granted, or NULL */
    pawl_lock *lock;     /* NULL before its acquisition starts, and after its release */
    struct query *check; /* confirms the part before the group is granted */
    bool is_nested_reader;
};

/* The state of a caller that is looking for a free slot of a semaphore. See slots.h. */
struct slot_search {
    pawl_lock *lock;
    struct slot_line *line; /* NULL once the search has ended */
    LIST_LINK(slot_search) link;
    pawl_lock *turnstile; /* only the first caller of a line has one */
    int64_t joined_ns;
    int64_t turn_since_ns;    /* when the turnstile was granted, or 0 */
    int slot;                 /* the slot that is being tried */
    int awaited_slot;         /* a reserved slot that the caller gets if it stays unused, or 0 */
    struct slot_set rejected; /* slots that were busy during this search, and are not tried again */
    bool needs_scan;          /* the caller cannot rely on the line's last scan */
};

/* One allocation, including the arrays and the given names. */
struct group {
    struct group_name *names; /* in the application's order */
    int n_names;
    int n_slots; /* 0 unless this is a semaphore, which has one name and one part */
    int n_parts;
    struct slot_search search;
    struct group_part parts[]; /* in the order of acquisition */
};

/* The functions that only read a lock also accept a plain lock, which is its own single part. */
static inline struct group *group_of(const pawl_lock *lock) {
    return lock->role == ROLE_GROUP ? lock->extra->group : NULL;
}

static inline int group_count_parts(const pawl_lock *lock) {
    return group_of(lock) ? group_of(lock)->n_parts : 1;
}

static inline pawl_lock *group_part(pawl_lock *lock, int index) {
    return group_of(lock) ? group_of(lock)->parts[index].lock : lock;
}

/* Returns the name as it was given, or the name of the granted slot. Lock-free. */
static inline const char *group_first_name(const pawl_lock *lock) {
    return group_of(lock) && lock->was_held ? group_of(lock)->names[0].text : lock->name;
}
#endif
