/* Opens lock clients and stores from command-line arguments. The functions that return int return
 * 0, or log an error and return the exit code. `name` is the lock, or NULL. */
#ifndef PAWL_CLI_COMMON_OPEN_H
#define PAWL_CLI_COMMON_OPEN_H
#include "cli/common/config.h"
#include "cli/common/options.h"
#include "pawl_private.h"
#include <sys/types.h>

/* Returns the backend of a URL, such as "redis" for rediss://HOST, or "" if it is unknown. */
const char *backend_of_url(const char *url);

/* Rejects a lock name that is a service URL. The user probably forgot -u, and would get a local
 * lock instead of a distributed one. */
int reject_url_as_name(const char *name);

int open_client(const struct common_options *common, const char *name, pawl_client **ret);

/* The two steps of open_client, for a caller that changes the options in between. */
void make_client_options(const struct common_options *common, pawl_options *ret);
int open_client_with(const struct common_options *common, const pawl_options *options,
                     const char *name, pawl_client **ret);

/* Frees a lock that is reserved for `ticket`. */
int release_ticket(pawl_client *client, const char *name, const char *ticket);

/* Describes a local process of this user, as in "sh (pid 4790, ana@web1)". If `command` is NULL,
 * the system supplies the name. */
void describe_process(pid_t pid, const char *command, char *ret, size_t size);

/* Opens a directory, a URL or an @profile, without any I/O on the store. */
int open_store(const char *argument, const char *name, int64_t wait_ms, pawl_store **ret);

/* If the password-file of *url can be read only once, reads it now and points *url at a URL that
 * contains the password. pawl closes inherited descriptors, and may open a URL repeatedly. Returns
 * 0, or logs an error and returns the exit code. */
int read_piped_password(const char **url);
#endif
