/* Blocks an application thread until a task is done. Meanwhile the thread does the task's I/O if
 * the pool gives it a connection, so an uncontended request involves no other thread. */
#ifndef PAWL_CORE_WAIT_H
#define PAWL_CORE_WAIT_H
#include "core/context.h"

struct task_wait {
    struct task *task;
    bool (*is_done)(const struct task *);
    pawl_lock *lock;    /* the lock that owns the task, or NULL */
    int64_t until_ns;   /* the task then continues in the background */
    bool interruptible; /* a signal handler ends the wait */
};

/* Unlocks the mutex while it blocks. The caller must keep the task alive. */
void wait_for_task(pawl_client *client, const struct task_wait *wait);
#endif
