/* Builds key names, channel names and owner values. */
#ifndef PAWL_BACKENDS_REDLOCK_KEYS_H
#define PAWL_BACKENDS_REDLOCK_KEYS_H
#include "backends/redlock/redlock.h"
#include "base/holder_info.h"

#define QUEUE_MEMBER_SIZE (RESP_OWNER_LEN + HOLDER_INFO_SIZE)
#define OWNER_BYTES 16

/* The keys of one lock. The counter and turn keys have the same length as the queue key. */
struct redlock_keys {
    struct resp_keys base;
    char counter[RESP_KEY_SIZE];
    char turn[RESP_KEY_SIZE];
};

void keys_for_lock(const struct backend *backend, const char *name, size_t name_len,
                   struct redlock_keys *ret);

/* These functions append keys to the arguments of a script. */
void keys_add_lock(struct resp_args *args, const struct redlock_keys *keys);
void keys_add_counter(struct resp_args *args, const struct redlock_keys *keys);
void keys_add_queue_and_turn(struct resp_args *args, const struct redlock_keys *keys);

/* Sets the backend's own keys and its channel prefix. */
void keys_init(struct backend *backend);

/* Each attempt has its own owner value, so that a delayed release cannot affect a later attempt. */
void keys_derive_owner(const struct lock_request *request, unsigned attempt,
                       unsigned char ret[OWNER_BYTES]);
void keys_format_owner(const struct backend *backend, const unsigned char owner[OWNER_BYTES],
                       char ret[RESP_OWNER_LEN + 1]);

/* Formats the request's entry in the queue of waiters, which is the same for all its attempts. */
void keys_format_member(const struct backend *backend, const struct lock_request *request,
                        char ret[QUEUE_MEMBER_SIZE]);
#endif
