/* Hash slots, as defined in "Key distribution model" of the Redis Cluster specification. */
#ifndef PAWL_BACKENDS_REDIS_SLOT_H
#define PAWL_BACKENDS_REDIS_SLOT_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define CLUSTER_SLOTS 16384

int redis_key_slot(const char *key, size_t length);

/* Returns whether the first '{' starts a hash tag, which then alone decides the slot. */
bool redis_has_hash_tag(const char *key, size_t length);

/* Returns the smallest number whose decimal digits hash to `slot`. It has at most 6 digits. */
uint32_t redis_slot_tag(int slot);
#endif
