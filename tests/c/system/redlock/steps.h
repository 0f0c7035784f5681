/* Runs the Redlock scripts one call at a time, so that a test controls the order, loss and
 * duplication of requests. Owners are single letters. Tokens are relative to the initial floor,
 * so the first token is 1. */
#ifndef PAWL_TESTS_SYSTEM_REDLOCK_STEPS_H
#define PAWL_TESTS_SYSTEM_REDLOCK_STEPS_H
#include "backends/redlock/layout.h"
#include "lab/harness/server.h"
#include <stdbool.h>
#include <stdint.h>

enum { I1, I2, I3, INSTANCE_COUNT };
enum { ABSTAINS = -1, BUSY = 0 };

extern struct server instances[INSTANCE_COUNT];

/* Arguments for acquire.lua and commit.lua. */
extern char steps_epoch[EPOCH_LEN + 1];
extern int64_t steps_ttl_ms;

/* The REPLY_ code from the last script, or 0 if its reply was not a string. */
extern char steps_reply_code;

/* Results of the last recover_at. The next call passes the longest TTL as the voting delay. */
extern char steps_marker[192];
extern int64_t steps_floor;
extern int64_t steps_longest_ttl_ms;

void steps_start(void);
void steps_stop(void);

/* Empties all instances and initializes them in epoch 1 with the same floor. */
void steps_reset(void);

/* Returns the proposed token, BUSY or ABSTAINS. */
int64_t acquire_at(int i, char owner, int64_t hint);
bool commit_at(int i, char owner, int64_t token);
bool renew_at(int i, char owner, int64_t token);
void release_at(int i, char owner);

/* The two steps of a repair. repair_at has the same results as acquire_at. */
int64_t repair_at(int i, char owner, int64_t token);
bool raise_ceiling_at(int i, char owner, int64_t ceiling, int64_t new_ceiling);

/* Runs a step of recover.lua and returns true if the instance applied it. */
bool recover_at(int i, const char *step, const char *epoch, const char *marker, int64_t floor);

/* Returns 0 if the lock is free. */
char owner_at(int i);

void expire_at(int i);
void flush_at(int i);

/* The instance restarts with its last snapshot, or empty if it has none. */
void restart_at(int i);
#endif
