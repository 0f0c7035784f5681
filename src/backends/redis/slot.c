#include "backends/redis/slot.h"
#include <pthread.h>
#include <string.h>

#define LARGEST_TAG 109757

/* CRC-16/XMODEM, with the polynomial x^16 + x^12 + x^5 + 1. */
static uint16_t crc_add(uint16_t crc, char byte) {
    unsigned quotient = (unsigned)(crc >> 8) ^ (unsigned char)byte;
    quotient ^= quotient >> 4;
    return (uint16_t)((unsigned)crc << 8 ^ quotient << 12 ^ quotient << 5 ^ quotient);
}

/* Narrows the key to its hash tag, if it has one. */
static bool select_hash_tag(const char **key, size_t *length) {
    const char *open = memchr(*key, '{', *length);
    const char *close = open ? memchr(open, '}', *length - (size_t)(open - *key)) : NULL;
    if (!close || close == open + 1) return false;

    *key = open + 1;
    *length = (size_t)(close - *key);
    return true;
}

bool redis_has_hash_tag(const char *key, size_t length) {
    return select_hash_tag(&key, &length);
}

int redis_key_slot(const char *key, size_t length) {
    select_hash_tag(&key, &length);

    uint16_t crc = 0;
    for (size_t i = 0; i < length; i++)
        crc = crc_add(crc, key[i]);
    return crc % CLUSTER_SLOTS;
}

static uint32_t tags[CLUSTER_SLOTS];

static uint16_t crc_of_decimal(uint32_t number) {
    return crc_add(number < 10 ? 0 : crc_of_decimal(number / 10), (char)('0' + number % 10));
}

static void compute_tags(void) {
    for (uint32_t number = LARGEST_TAG + 1; number-- > 0;)
        tags[crc_of_decimal(number) % CLUSTER_SLOTS] = number;
}

uint32_t redis_slot_tag(int slot) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, compute_tags);
    return tags[slot];
}
