/* sha256.h: FIPS 180-4, for tickets and for names that are too long. */
#ifndef PAWL_BASE_SHA256_H
#define PAWL_BASE_SHA256_H
#include <stddef.h>

void sha256(const void *data, size_t length, unsigned char ret[32]);
#endif
