#include "base/utf8.h"
#include <string.h>

size_t utf8_decode(const char *text, size_t length, uint32_t *ret_code) {
    static const uint32_t minimum_for_size[] = {[2] = 0x80, [3] = 0x800, [4] = 0x10000};
    unsigned char lead = (unsigned char)text[0];
    *ret_code = lead < 0x80 ? lead : UTF8_INVALID;
    if (lead < 0xC0 || lead >= 0xF8) return 1;

    size_t size = 2;
    if (lead >= 0xE0) size = 3;
    if (lead >= 0xF0) size = 4;
    if (size > length) return 1;

    uint32_t code = lead & (0x7Fu >> size);
    for (size_t i = 1; i < size; i++) {
        if (!utf8_is_continuation(text[i])) return 1;
        code = code << 6 | ((unsigned char)text[i] & 0x3Fu);
    }

    bool surrogate = code >= 0xD800 && code < 0xE000;
    if (code < minimum_for_size[size] || code > 0x10FFFF || surrogate) return 1;
    *ret_code = code;
    return size;
}

size_t utf8_next(const char *text, uint32_t *ret_code) {
    /* NUL is not a continuation byte, so decoding stops at the terminator. */
    return utf8_decode(text, SIZE_MAX, ret_code);
}

bool utf8_is_valid(const char *text, size_t length) {
    for (size_t i = 0; i < length;) {
        uint32_t code;
        i += utf8_decode(text + i, length - i, &code);
        if (code == 0 || code == UTF8_INVALID) return false;
    }
    return true;
}

bool utf8_is_printable(uint32_t code) {
    if (code < 0x20 || (code >= 0x7F && code < 0xA0)) return false;
    if (code == 0x61C || code == 0x200E || code == 0x200F) return false;
    if ((code >= 0x2028 && code <= 0x202E) || (code >= 0x2066 && code <= 0x2069)) return false;
    return code != UTF8_INVALID;
}

void utf8_replace_unprintable(char *text) {
    for (uint32_t code; *text;) {
        size_t n = utf8_next(text, &code);
        if (!utf8_is_printable(code)) memset(text, '?', n);
        text += n;
    }
}
