/* What the exported functions share: entering and leaving a client, and checking arguments. */
#ifndef PAWL_API_CLIENT_H
#define PAWL_API_CLIENT_H
#include "core/query.h"

#define NAME_MAX_BYTES 512

/* Like pawl_open. If `ops` is not NULL, it replaces the backend that the URL names. */
int client_open(const struct backend_ops *ops, const char *url, const pawl_options *options,
                pawl_client **ret, pawl_error *error);

/* Rejects a client that was used before a fork, and starts the worker on first use. */
int client_start(pawl_client *client, pawl_error *error);

/* Like client_start, and locks the mutex on success. */
int client_enter(pawl_client *client, pawl_error *error);

/* Runs the woken tasks and the observer, and unlocks the mutex. */
void client_leave(pawl_client *client);

/* Calls `fn` for each client that this process has used, between client_enter and client_leave. */
void client_for_each(void (*fn)(pawl_client *, void *data), void *data);

/* Drops one of the application's references to a lock. Requires the mutex. Returns true for the
 * last one, after which the caller must leave the client and call pawl_client_unref. */
bool client_drop_lock(pawl_lock *lock);

/* These return PAWL_EINVALID for a bad argument. A ttl of 0 means the default and is valid. */
int client_check_name(const pawl_client *client, const char *name, pawl_error *error);

/* Blocks after a denial as login_retry_ns describes. Returns whether to repeat the request. */
bool client_await_password(pawl_client *client, int code, uint8_t *denials, int64_t deadline_ns);
int client_check_ttl(const pawl_client *client, int64_t ttl_ms, pawl_error *error);

/* Checks the duration of a fixed lease, and raises it to the shortest that the service allows. */
int client_round_fixed_ttl(const pawl_client *client, int64_t *ttl_ms, pawl_error *error);

/* Returns a deadline `wait_ms` from now. 0 or less selects REQUEST_TIMEOUT_MS. */
struct deadline client_deadline(int64_t wait_ms);
#endif
