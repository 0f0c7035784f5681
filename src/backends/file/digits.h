/* Fixed-width formatting. snprintf would add a tenth to the cost of an uncontended lock. Each
 * function writes at *cursor and advances it. */
#ifndef PAWL_BACKENDS_FILE_DIGITS_H
#define PAWL_BACKENDS_FILE_DIGITS_H
#include <stdint.h>
#include <string.h>

enum { TOKEN_DIGITS = 16 };

static inline void put_text(char **cursor, const char *text, size_t length) {
    memcpy(*cursor, text, length);
    *cursor += length;
}

/* Writes `prefix`, then `n` padded with zeros to `digits` digits. */
static inline void put_number(char **cursor, const char *prefix, int digits, uint64_t n) {
    put_text(cursor, prefix, strlen(prefix));
    memset(*cursor, '0', (size_t)digits);
    for (int i = digits - 1; i >= 0 && n > 0; i--, n /= 10)
        (*cursor)[i] = (char)('0' + n % 10);
    *cursor += digits;
}

#endif
