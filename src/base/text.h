/* A string that grows. After a failed allocation, further additions do nothing, so a caller checks
 * only the result of text_finish. A string may contain a password: growing it leaves no copy. */
#ifndef PAWL_BASE_TEXT_H
#define PAWL_BASE_TEXT_H
#include <stdbool.h>
#include <stddef.h>

/* Starts zeroed. */
struct text {
    char *data;
    size_t length;
    size_t capacity;
    bool failed;
};

void text_add(struct text *text, const char *string);
void text_add_char(struct text *text, char character);
void text_add_bytes(struct text *text, const char *bytes, size_t size);
__attribute__((format(printf, 2, 3))) void text_printf(struct text *text, const char *format, ...);

/* Returns the string, which the caller frees, or NULL if memory was exhausted. */
char *text_finish(struct text *text);
#endif
