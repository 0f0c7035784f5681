/* UTF-8 decoding and validation. */
#ifndef PAWL_BASE_UTF8_H
#define PAWL_BASE_UTF8_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define UTF8_INVALID UINT32_MAX

/* Decodes the first character of `length` > 0 bytes and returns its size. A malformed sequence
 * gives UTF8_INVALID and the size 1. */
size_t utf8_decode(const char *text, size_t length, uint32_t *ret_code);

/* Like utf8_decode, for a NUL-terminated string. */
size_t utf8_next(const char *text, uint32_t *ret_code);

/* Returns whether the bytes are well-formed UTF-8 and contain no NUL. */
bool utf8_is_valid(const char *text, size_t length);

/* Returns whether a character is safe to show on a terminal. Control characters, line separators,
 * bidirectional controls and UTF8_INVALID are not. */
bool utf8_is_printable(uint32_t code);

/* Overwrites each byte of the characters that are not printable with '?'. */
void utf8_replace_unprintable(char *text);

static inline bool utf8_is_continuation(char byte) {
    return ((unsigned char)byte & 0xC0) == 0x80;
}
#endif
