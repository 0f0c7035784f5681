/* Runs a subcommand so that it leaks no processes or files.
 *
 * The subcommand runs in a child process, with $TMPDIR set to a new directory. Parent and child are
 * both subreapers. If one is killed, the other cleans up. If both are killed, the next run removes
 * the directory. */
#ifndef PAWL_LAB_HARNESS_SANDBOX_H
#define PAWL_LAB_HARNESS_SANDBOX_H
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>

extern volatile sig_atomic_t lab_interrupted; /* the signal received, or 0 */

/* The result of an interrupted subcommand. sandbox_run replaces it with 128 + the actual signal. */
enum { LAB_INTERRUPTED = 128 + SIGTERM };

/* Runs fn(data) in the sandbox. Returns the result of fn, 128 + the signal if it was interrupted,
 * or LAB_FAILED if it exited without returning. Set `starts_servers` to get a path that is short
 * enough for Unix sockets.
 *
 * SIGINT, SIGTERM, SIGHUP and SIGQUIT set lab_interrupted. fn must then return within three
 * seconds, or its process is terminated. */
int sandbox_run(int (*fn)(const void *data), const void *data, bool starts_servers);

/* Kills and reaps the children of this process, or all descendants if it is a subreaper. Gives up
 * after `ms`. Async-signal-safe. */
void sandbox_kill_children(int64_t ms);
#endif
