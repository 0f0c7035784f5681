#include "base/sha256.h"
#include <stdint.h>
#include <string.h>

static const uint32_t round_constants[64] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2};

static uint32_t rotate_right(uint32_t x, int n) {
    return x >> n | x << (32 - n);
}

static void compress_block(uint32_t state[8], const unsigned char *block) {
    uint32_t schedule[64];
    uint32_t work[8];
    for (int i = 0; i < 16; i++)
        schedule[i] = (uint32_t)block[4 * i] << 24 | (uint32_t)block[4 * i + 1] << 16 |
                      (uint32_t)block[4 * i + 2] << 8 | block[4 * i + 3];

    for (int i = 16; i < 64; i++)
        schedule[i] = schedule[i - 16] +
                      (rotate_right(schedule[i - 15], 7) ^ rotate_right(schedule[i - 15], 18) ^
                       schedule[i - 15] >> 3) +
                      schedule[i - 7] +
                      (rotate_right(schedule[i - 2], 17) ^ rotate_right(schedule[i - 2], 19) ^
                       schedule[i - 2] >> 10);
    memcpy(work, state, sizeof work);

    for (int i = 0; i < 64; i++) {
        uint32_t temp1 =
            work[7] +
            (rotate_right(work[4], 6) ^ rotate_right(work[4], 11) ^ rotate_right(work[4], 25)) +
            ((work[4] & work[5]) ^ (~work[4] & work[6])) + round_constants[i] + schedule[i];
        uint32_t temp2 =
            (rotate_right(work[0], 2) ^ rotate_right(work[0], 13) ^ rotate_right(work[0], 22)) +
            ((work[0] & work[1]) ^ (work[0] & work[2]) ^ (work[1] & work[2]));
        memmove(work + 1, work, 7 * sizeof *work);
        work[4] += temp1;
        work[0] = temp1 + temp2;
    }

    for (int i = 0; i < 8; i++)
        state[i] += work[i];
}

void sha256(const void *data, size_t length, unsigned char ret[32]) {
    uint32_t state[8] = {0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a,
                         0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19};
    const unsigned char *input = data;
    unsigned char tail[128] = {0};
    size_t remaining = length;

    for (; remaining >= 64; remaining -= 64, input += 64)
        compress_block(state, input);
    if (remaining) memcpy(tail, input, remaining);
    tail[remaining] = 0x80;
    size_t end = remaining < 56 ? 64 : 128;

    for (int i = 0; i < 8; i++)
        tail[end - 1 - (size_t)i] = (unsigned char)((uint64_t)length * 8 >> (8 * i));
    compress_block(state, tail);
    if (end == 128) compress_block(state, tail + 64);

    for (int i = 0; i < 32; i++)
        ret[i] = (unsigned char)(state[i / 4] >> (24 - 8 * (i % 4)));
}
