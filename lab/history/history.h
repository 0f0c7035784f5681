/* Records lock operations and checks them for violations.
 *
 * Events can be added in any order. history_check finds overlapping holds, tokens that decrease or
 * repeat, actions after the end of a hold, accepted stale writes, and starvation. It never reports
 * events whose order is ambiguous. Record a set of names as one hold per name.
 *
 * Times are nanoseconds on a single clock. Record the start of a hold after the acquire returns and
 * its end before calling release, so that every reported overlap is real.
 *
 * This is test code: the functions abort when they run out of memory. */
#ifndef PAWL_LAB_HISTORY_HISTORY_H
#define PAWL_LAB_HISTORY_HISTORY_H
#include "pawl.h"
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#define HISTORY_OPEN INT64_MAX  /* `end` of a hold that was never seen to end */
#define HISTORY_NEVER INT64_MIN /* `requested` is unknown */

enum history_type {
    HISTORY_HOLD,  /* from the grant to the release or the detected loss */
    HISTORY_WAIT,  /* an acquire call that ended without a grant */
    HISTORY_ACT,   /* an action performed under the lock */
    HISTORY_WRITE, /* a write to a resource that checks tokens */
    HISTORY_TYPES
};

enum history_outcome {
    HISTORY_RELEASED,
    HISTORY_LOST,
    HISTORY_KILLED,
    HISTORY_BUSY,
    HISTORY_TIMEOUT,
    HISTORY_CANCELLED,
    HISTORY_FAILED,
    HISTORY_DONE,
    HISTORY_ACCEPTED,
    HISTORY_REFUSED,
    HISTORY_OUTCOMES
};

struct history_event {
    enum history_type type;
    enum history_outcome outcome;
    const char *worker; /* name of the worker */
    const char *lock;   /* name of the lock, or of the resource for a write */
    uint64_t token;     /* 0 exempts the event from the token checks */
    int64_t start;
    int64_t end;
    int64_t requested; /* for a hold, the time of the acquire call */
    bool shared;
    const char *semaphore; /* for the hold of a slot, or NULL; `lock` is the name of the slot */
    int slots;
};

/* The kinds of violation. */
enum history_fault {
    HISTORY_OVERLAP,        /* an exclusive hold began during another exclusive hold */
    HISTORY_SHARED_OVERLAP, /* a shared and an exclusive hold overlap */
    HISTORY_TOKEN_FELL,     /* a later grant has a lower token */
    HISTORY_TOKEN_REPEATED, /* two grants of a lock have the same token */
    HISTORY_LATE_ACT,       /* an action outlasted its hold or overlapped a later grant */
    HISTORY_STALE_WRITE,    /* a write was accepted after one with a higher token */
    HISTORY_STARVED,        /* a limit in struct history_limits was exceeded */
    HISTORY_OVER_LIMIT,     /* a semaphore had more holders than slots */
    HISTORY_FAULTS
};

/* What a history may contain. A value of 0 disables a starvation limit. */
struct history_limits {
    double max_ratio; /* highest / lowest grant count among the workers of a lock */
    int64_t max_wait_ns;
    uint64_t min_grants; /* per lock, for each worker that requested it */

    /* Optional. Returns whether the service can have lost the grant of `hold` before `before_ns`.
     * Only the lock, `requested` and `start` of `hold` are set.
     *
     * A grant takes time to reach its caller. If the service loses it meanwhile, the next grant can
     * arrive first, and its hold can even end first. The tokens then rose in the order of the
     * grants, although the later hold has the lower one. */
    bool (*can_have_lost)(const void *context, const struct history_event *hold, int64_t before_ns);
    const void *context;
};

#define HISTORY_EXAMPLES 3
struct history_result {
    uint64_t events;
    uint64_t holds;
    uint64_t waits;
    uint64_t acts;
    uint64_t writes;
    uint64_t locks;
    uint64_t workers;
    uint64_t lost;      /* holds that ended as lost */
    uint64_t handovers; /* exclusive holds that followed a different worker's hold */
    uint64_t faults[HISTORY_FAULTS];
    uint64_t all_faults;
    /* The highest and lowest grant count per worker, for the least fair lock. */
    uint64_t grants_max;
    uint64_t grants_min;
    uint64_t holders_max; /* the most concurrent holders of any semaphore */
    int64_t wait_max_ns;  /* longest wait, whether or not it succeeded */
    char examples[HISTORY_FAULTS][HISTORY_EXAMPLES][320]; /* describes the first violations */
};

struct history;
struct history *history_new(void);
void history_free(struct history *history);

/* Copies an event into the history. Examples refer to the nth added event as line n. */
void history_add(struct history *history, const struct history_event *event);

/* Checks the history. `limits` may be NULL. More events can be added and checked afterwards. */
void history_check(struct history *history, const struct history_limits *limits,
                   struct history_result *ret);

const char *history_fault_name(enum history_fault fault); /* "overlap", "token_fell", ... */
const char *history_type_name(enum history_type type);
const char *history_outcome_name(enum history_outcome outcome);

/* Formats an event as a line of JSON for history_read. Returns its length including the newline, or
 * 0 if it does not fit. Requires history_json.c. */
size_t history_line(const struct history_event *event, char *ret, size_t size);

/* Adds all events of a file. For a malformed line, it returns PAWL_EINVALID with the line number in
 * the error message. Requires history_json.c. */
int history_read(struct history *history, FILE *file, const char *name, pawl_error *error);
#endif
