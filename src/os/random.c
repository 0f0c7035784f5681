#include "os/random.h"
#include "os/process.h"
#include <string.h>

/* Buffers the kernel's output, to avoid a system call for each owner ID. */
void random_bytes(void *ret, size_t size) {
    static _Thread_local unsigned char buffer[512];
    static _Thread_local size_t available;
    /* A forked child must not reuse its parent's buffer. */
    static _Thread_local uint64_t buffer_nonce;
    if (size > sizeof buffer) {
        process_read_entropy(ret, size);
        return;
    }

    if (available < size || buffer_nonce != process_nonce()) {
        process_read_entropy(buffer, sizeof buffer);
        available = sizeof buffer;
        buffer_nonce = process_nonce();
    }

    available -= size;
    memcpy(ret, buffer + available, size);
    explicit_bzero(buffer + available, size);
}

int64_t random_between(int64_t low, int64_t high) {
    static _Thread_local uint64_t state; /* xorshift64*, Vigna 2014 */
    static _Thread_local uint64_t state_nonce;
    if (state_nonce != process_nonce()) {
        do
            random_bytes(&state, sizeof state);
        while (state == 0);
        state_nonce = process_nonce();
    }

    if (high <= low) return low;
    state ^= state >> 12;
    state ^= state << 25;
    state ^= state >> 27;
    return low + (int64_t)((state * UINT64_C(2685821657736338717)) % ((uint64_t)(high - low) + 1));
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
