/* What the command needs of the system, beyond src/os. See system_posix.c and system_windows.c. */
#ifndef PAWL_CLI_COMMON_SYSTEM_H
#define PAWL_CLI_COMMON_SYSTEM_H
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <sys/types.h>

/* Call this before any other use of the standard streams. */
void system_prepare_streams(void);

/* Returns the width of the terminal on standard output, or 0 if there is none. */
size_t system_terminal_columns(void);

/* Drops the output that could not be written. */
void system_discard_output(void);

/* Sleeps, and returns true as soon as the reader of standard output has gone, if the system tells.
 */
bool system_await_closed_output(int timeout_ms);

/* Returns the path of the machine's configuration, or NULL if the system has no safe place for one.
 */
const char *system_config_path(void);
void system_user_config_path(char ret[PATH_MAX]);

/* Checks that other users cannot read a file with a password. Returns 0, or logs an error and
 * returns the exit code. */
int system_check_private(FILE *file, const char *path);

/* Returns whether tools such as ps show the memory that held the initial environment. */
bool system_shows_environment(void);
bool system_set_variable(const char *name, const char *value);

/* Returns whether groups and modes control the access to files, as in POSIX. */
bool system_has_file_modes(void);
bool system_is_sticky(const char *directory);

/* Returns whether other programs can hold a file: lock, which pawl then does not list. */
bool system_has_flock(void);

/* Returns the process for which the command acts. That is its parent, if the system tells. */
pid_t system_caller(void);

/* Leaves `ret` unchanged if the name is unknown. */
void system_process_name(pid_t pid, char *ret, size_t size);
#endif
