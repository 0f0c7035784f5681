/* The task of a group. It derives the group's state from the states of its parts. */
#ifndef PAWL_CORE_GROUP_LIFECYCLE_H
#define PAWL_CORE_GROUP_LIFECYCLE_H
#include "core/scheduler.h"

void group_lifecycle_run(struct task *task);
#endif
