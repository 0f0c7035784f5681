#include "os/random.h"

int64_t random_between(int64_t low, int64_t high) {
    if (high <= low) return low;

    uint64_t number;
    random_bytes(&number, sizeof number);
    return low + (int64_t)(number % ((uint64_t)(high - low) + 1));
}

void hex_encode(const unsigned char *bytes, size_t size, char *ret) {
    static const char digits[] = "0123456789abcdef";
    for (size_t i = 0; i < size; i++) {
        unsigned byte = bytes[i];
        ret[2 * i] = digits[byte >> 4];
        ret[2 * i + 1] = digits[byte & 15];
    }
    ret[2 * size] = 0;
}
