/* The process, its user and its machine. All functions are thread-safe, and all text is UTF-8. */
#ifndef PAWL_OS_PROCESS_H
#define PAWL_OS_PROCESS_H
#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

/* Makes no system call, so that every API call can cheaply detect a fork. Async-signal-safe. */
pid_t process_id(void);

/* Returns the name of the program, without its directory. */
const char *process_name(void);

/* These write "" if the name is unknown. */
void process_host_name(char *ret, size_t size);
void process_user_name(char *ret, size_t size);

/* Like getenv(3). A program that is set-user-ID or set-group-ID, or has file capabilities, gets
 * NULL, because its caller must not choose whom it trusts. */
const char *process_getenv(const char *name);

/* Like pthread_atfork(3). Does nothing on a system without fork. */
void process_on_fork(void (*before)(void), void (*in_parent)(void), void (*in_child)(void));
#endif
