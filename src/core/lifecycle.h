/* The tasks that advance a lock from its start until it is freed. */
#ifndef PAWL_CORE_LIFECYCLE_H
#define PAWL_CORE_LIFECYCLE_H
#include "core/scheduler.h"

/* The task of each lock. It runs after every completion, timer and wakeup, in any thread. */
void lifecycle_run_lock(struct task *task);

/* The task that polls held file locks. inotify is not used: a user has only 128 instances by
 * default, closing one takes milliseconds, and a watch misses a renamed ancestor or a redirected
 * symbolic link. */
void lifecycle_check_files(struct task *task);
#endif
