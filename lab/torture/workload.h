/* Chooses the locks that the workers of a torture run request. */
#ifndef PAWL_LAB_TORTURE_WORKLOAD_H
#define PAWL_LAB_TORTURE_WORKLOAD_H
#include "lab/torture/state.h"

extern const char *const workload_names[WORKLOADS];

struct worker_request workload_choose_acquire(const struct torture_options *options,
                                              uint64_t *random);

/* Slot 1 is the lock `name` itself, and slot 0 is the turnstile. */
void workload_slot_name(const char *name, int slot, char ret[WORKER_NAME_SIZE]);

/* Acquires and releases every lock of the workload, and returns how many were unavailable. The
 * workers must be idle but alive, because their exit would free a leaked lock. */
uint64_t workload_count_leaks(const struct torture_run *run);
#endif
