/* Threads, and a way to block one without a descriptor. The simulation replaces these functions. */
#ifndef PAWL_OS_THREAD_H
#define PAWL_OS_THREAD_H
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>

/* Starts a thread with all signals blocked. Returns false and sets errno on failure. */
bool thread_start(pthread_t *ret, void *(*run)(void *), void *data);
void thread_join(pthread_t thread);

/* Only the file: backend of POSIX needs the next two. */

/* Like thread_start, for threads that only make system calls and can number thousands. */
bool thread_start_small(pthread_t *ret, void *(*run)(void *), void *data);

/* Returns whether pthread_cancel can end a thread that is blocked in any system call. */
bool thread_can_cancel(void);

/* Blocks while *flag is 0, for at most `timeout_ms`, or without limit if that is -1. May return
 * early. Returns false if a signal handler ran, which a condition variable could not report. */
bool thread_park(atomic_uint *flag, int timeout_ms);

/* Wakes the thread that is parked on `flag`. Set the flag first. This function does not access it,
 * so the flag may already have been freed. */
void thread_unpark(atomic_uint *flag);
#endif
