#include "base/text.h"
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MIN_CAPACITY 512

static void replace_data(struct text *text, char *data, size_t capacity) {
    if (text->data) explicit_bzero(text->data, text->capacity);
    free(text->data);
    text->data = data;
    text->capacity = capacity;
    text->failed = !data;
}

/* Makes room for `size` more bytes and a NUL. */
static bool reserve(struct text *text, size_t size) {
    if (text->failed) return false;
    if (size < text->capacity - text->length) return true;

    size_t capacity = 2 * (text->length + size) + MIN_CAPACITY;
    char *larger = malloc(capacity);
    if (larger && text->data) memcpy(larger, text->data, text->length);
    replace_data(text, larger, capacity);
    return larger;
}

void text_add_bytes(struct text *text, const char *bytes, size_t size) {
    if (!reserve(text, size)) return;
    memcpy(text->data + text->length, bytes, size);
    text->length += size;
}

void text_add(struct text *text, const char *string) {
    text_add_bytes(text, string, strlen(string));
}

void text_add_char(struct text *text, char character) {
    if (reserve(text, 1)) text->data[text->length++] = character;
}

void text_printf(struct text *text, const char *format, ...) {
    for (size_t size = 0; reserve(text, size);) {
        size_t room = text->capacity - text->length;
        va_list arguments;
        va_start(arguments, format);
        int length = vsnprintf(text->data + text->length, room, format, arguments);
        va_end(arguments);
        if (length < 0) replace_data(text, NULL, 0);

        size = (size_t)length;
        if (size < room) {
            text->length += size;
            return;
        }
    }
}

char *text_finish(struct text *text) {
    if (!reserve(text, 0)) return NULL;
    text->data[text->length] = 0;
    return text->data;
}
