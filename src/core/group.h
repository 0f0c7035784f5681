/* A group is a lock that consists of plain locks, its parts. Semaphores, sets of names and fixed
 * leases are groups. The application sees only the group, and the service sees only the parts.
 *
 * A part never calls its group. It wakes the group's task, which then examines the parts. */
#ifndef PAWL_CORE_GROUP_H
#define PAWL_CORE_GROUP_H
#include "core/lock.h"

struct group_name {
    char *text;
    int part;      /* names that refer to the same lock share a part */
    int64_t token; /* any thread may read it once the group was held */
};

struct group_part {
    const char *name;
    pawl_lock *lock;     /* NULL before its acquisition starts, and after its release */
    struct query *check; /* confirms the part before the group is granted */
};

struct slot_search {
    pawl_lock *turnstile;
    int64_t next_scan_ns;
    int64_t first_since_ns; /* when the turnstile was granted, or 0 */
    int slot;               /* the slot that was tried last */
    int untried;            /* slots that remain in the current scan */
    bool found_all_busy;
};

/* One allocation, including the arrays and strings. */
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

/* Implements pawl_name. Lock-free. */
static inline const char *group_first_name(const pawl_lock *lock) {
    return group_of(lock) && lock->was_held ? group_of(lock)->names[0].text : lock->name;
}

/* Turns a lock from lock_new into a group, with room for a slot suffix after each name. Does not
 * need the mutex. Returns false if memory is exhausted. */
bool group_init(pawl_lock *lock, const pawl_acquire_options *options);

/* Starts to acquire a part within the group's deadline. Without memory, fails the group and returns
 * NULL. */
pawl_lock *group_start_part(pawl_lock *lock, const char *name, bool is_try);

/* Releases *part in the background, unless it is NULL, and sets it to NULL. */
void group_drop_part(pawl_lock **part);

/* Returns whether waiting has left the latest request too little time for a reply. */
bool group_ran_out_of_time(const pawl_lock *lock);

/* Sets attempt.retry_at_ns if a plain lock would retry after `error`. Otherwise fails the group. */
void group_handle_failure(pawl_lock *lock, const pawl_error *error, enum attempt_failure failure);

/* Drops a part that has failed, and passes its error to group_handle_failure. */
void group_handle_failed_part(pawl_lock *lock, pawl_lock **part);

/* Emits the informational events of the part as events of the group. */
void group_forward_events(pawl_lock *lock, pawl_lock *part);

#define SLOT_SUFFIX_SIZE (sizeof "#64")
#endif
