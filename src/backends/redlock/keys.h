/* Builds key names, channel names and owner values. */
#ifndef PAWL_BACKENDS_REDLOCK_KEYS_H
#define PAWL_BACKENDS_REDLOCK_KEYS_H
#include "backends/redlock/redlock.h"
#include "base/holder_info.h"

#define INTERNAL_KEY_SIZE (RESP_PREFIX_MAX + 24)
#define QUEUE_MEMBER_SIZE (RESP_OWNER_LEN + HOLDER_INFO_SIZE)
#define OWNER_BYTES 16

/* The keys of one lock. The counter and turn keys have the same length as the queue key. */
struct redlock_keys {
    struct resp_keys base;
    char counter[RESP_KEY_SIZE];
    char turn[RESP_KEY_SIZE];
};

void keys_for_lock(const struct backend *backend, const struct lock_request *request,
                   struct redlock_keys *ret);

/* These functions append keys to the arguments of a script. */
void keys_add_lock(struct resp_args *args, const struct redlock_keys *keys);
void keys_add_counter(struct resp_args *args, const struct redlock_keys *keys);
void keys_add_queue_and_turn(struct resp_args *args, const struct redlock_keys *keys);

/* These functions return `ret`. An empty client ID gives the common prefix of all channels. */
const char *keys_metadata(const struct resp_config *config, char ret[INTERNAL_KEY_SIZE]);
const char *keys_recovery_marker(const struct resp_config *config, char ret[INTERNAL_KEY_SIZE]);
const char *keys_channel(const struct resp_config *config, const char *client_id,
                         char ret[INTERNAL_KEY_SIZE]);

/* Each attempt has its own owner value, so that a delayed release cannot affect a later attempt. */
void keys_format_owner(const struct backend *backend, const struct lock_request *request,
                       unsigned attempt, char ret[RESP_OWNER_LEN + 1]);

/* Formats the request's entry in the queue of waiters, which is the same for all its attempts. */
void keys_format_member(const struct backend *backend, const struct lock_request *request,
                        char ret[QUEUE_MEMBER_SIZE]);
#endif
