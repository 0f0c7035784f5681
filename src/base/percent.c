#include "base/percent.h"

size_t percent_encode_byte(char *out, unsigned char byte) {
    static const char digits[] = "0123456789ABCDEF";
    out[0] = '%';
    out[1] = digits[byte >> 4];
    out[2] = digits[byte & 15];
    return 3;
}

size_t percent_encode(char *out, const char *text, size_t length, const char reserved[2]) {
    const char first = reserved[0], second = reserved[1];
    size_t used = 0;
    for (size_t i = 0; i < length; i++) {
        unsigned char byte = (unsigned char)text[i];
        if (byte < ' ' || byte == 0x7F || byte == '%' || byte == first || byte == second)
            used += percent_encode_byte(out + used, byte);
        else
            out[used++] = text[i];
    }
    return used;
}

static int digit_value(char digit, enum percent_case digits) {
    if (digit >= '0' && digit <= '9') return digit - '0';
    if (digit >= 'A' && digit <= 'F') return digit - 'A' + 10;
    if (digit >= 'a' && digit <= 'f' && digits == PERCENT_ANY_CASE) return digit - 'a' + 10;
    return -1;
}

int percent_decode_byte(const char *text, size_t length, enum percent_case digits) {
    if (length < 3 || text[0] != '%') return -1;

    int high = digit_value(text[1], digits);
    int low = digit_value(text[2], digits);
    return high < 0 || low < 0 ? -1 : high * 16 + low;
}

bool percent_decode(char *out, size_t size, const char *text, size_t length,
                    enum percent_case digits) {
    size_t used = 0;
    for (size_t i = 0; i < length; i++) {
        int byte = (unsigned char)text[i];
        if (byte == '%') {
            byte = percent_decode_byte(text + i, length - i, digits);
            i += 2;
        }
        if (byte <= 0 || used + 1 >= size) return false;
        out[used++] = (char)byte;
    }

    out[used] = 0;
    return true;
}
