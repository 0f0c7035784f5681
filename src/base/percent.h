/* Percent-encoding (%XX). Each caller decides which bytes its format escapes. */
#ifndef PAWL_BASE_PERCENT_H
#define PAWL_BASE_PERCENT_H
#include <stdbool.h>
#include <stddef.h>

/* Stored keys accept only upper case, because lower case after '%' marks an internal key. */
enum percent_case { PERCENT_ANY_CASE, PERCENT_UPPER_CASE };

/* Writes "%XX" without a terminator and returns its length. */
size_t percent_encode_byte(char *out, unsigned char byte);

/* Escapes '%', ASCII control characters and the two ASCII characters in `reserved`. `out` needs
 * 3 * length bytes and is not terminated. Returns the number of bytes written. */
size_t percent_encode(char *out, const char *text, size_t length, const char reserved[2]);

/* Returns the value of the escape that `text` starts with, or -1 if there is none. */
int percent_decode_byte(const char *text, size_t length, enum percent_case digits);

/* Decodes into the string `out`, which has `size` > 0 bytes and may be `text` itself. Returns false
 * if an escape is malformed, or if the result contains a NUL or does not fit. */
bool percent_decode(char *out, size_t size, const char *text, size_t length,
                    enum percent_case digits);
#endif
