/* What the files of posix/ need from linux/ or portable/. Private to src/os. */
#ifndef PAWL_OS_POSIX_LAYER_H
#define PAWL_OS_POSIX_LAYER_H
#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

struct process_cache {
    _Atomic pid_t pid;
};

/* Returns zeroed memory that is zeroed again in a forked child, or NULL. Called only once. */
struct process_cache *process_new_cache(void);

/* Returns whether this program got privileges when it started, even if its IDs no longer differ. */
bool process_started_privileged(void);

/* Returns the stack size for thread_start_small, in bytes. */
size_t thread_small_stack_size(void);
#endif
