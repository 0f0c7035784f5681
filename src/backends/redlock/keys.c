#include "backends/redlock/keys.h"
#include "os/random.h"
#include <stdio.h>
#include <string.h>

void keys_for_lock(const struct backend *backend, const char *name, size_t name_len,
                   struct redlock_keys *ret) {
    /* The internal keys differ only in the letter after "PREFIX%". */
    size_t type_offset = backend->config.prefix_length + 1;

    resp_lock_keys(&backend->config, name, name_len, &ret->base);
    memcpy(ret->counter, ret->base.queue, ret->base.queue_length);
    memcpy(ret->turn, ret->base.queue, ret->base.queue_length);
    ret->base.queue[type_offset] = 'l';
    ret->counter[type_offset] = 'c';
    ret->turn[type_offset] = 't';
}

void keys_add_lock(struct resp_args *args, const struct redlock_keys *keys) {
    resp_arg(args, keys->base.lock, keys->base.lock_length);
}

void keys_add_counter(struct resp_args *args, const struct redlock_keys *keys) {
    resp_arg(args, keys->counter, keys->base.queue_length);
}

void keys_add_queue_and_turn(struct resp_args *args, const struct redlock_keys *keys) {
    resp_arg(args, keys->base.queue, keys->base.queue_length);
    resp_arg(args, keys->turn, keys->base.queue_length);
}

void keys_init(struct backend *backend) {
    const char *prefix = backend->config.prefix;

    snprintf(backend->meta_key, INTERNAL_KEY_SIZE, "%s%%r", prefix);
    snprintf(backend->marker_key, INTERNAL_KEY_SIZE, "%s%%r:mark", prefix);
    snprintf(backend->leases_key, INTERNAL_KEY_SIZE, "%s%%r:leases", prefix);
    snprintf(backend->channel_prefix, INTERNAL_KEY_SIZE, "%s%s", prefix, RESP_CHANNEL_TAG);
}

void keys_derive_owner(const struct lock_request *request, unsigned attempt,
                       unsigned char ret[OWNER_BYTES]) {
    memcpy(ret, request->owner, OWNER_BYTES);

    /* Add the attempt number to the last two bytes. */
    unsigned char *suffix = ret + OWNER_BYTES - 2;
    unsigned sum = ((unsigned)suffix[0] << 8 | suffix[1]) + attempt;
    suffix[0] = (unsigned char)(sum >> 8);
    suffix[1] = (unsigned char)sum;
}

void keys_format_owner(const struct backend *backend, const unsigned char owner[OWNER_BYTES],
                       char ret[RESP_OWNER_LEN + 1]) {
    memcpy(ret, backend->client_id, RESP_CLIENT_ID_LEN);
    hex_encode(owner, OWNER_BYTES, ret + RESP_CLIENT_ID_LEN);
}

void keys_format_member(const struct backend *backend, const struct lock_request *request,
                        char ret[QUEUE_MEMBER_SIZE]) {
    keys_format_owner(backend, request->owner, ret);
    snprintf(ret + RESP_OWNER_LEN, HOLDER_INFO_SIZE, "%s",
             request->holder_info ? request->holder_info : "");
}
