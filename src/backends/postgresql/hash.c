#include "backends/postgresql/hash.h"
#include <string.h>

#define INITIAL_STATE (UINT32_C(0x9E3779B9) + 3923095)
#define BLOCK_SIZE 12
#define LAST_WORD_OFFSET 8

static uint32_t rotate_left(uint32_t word, int bits) {
    return word << bits | word >> (32 - bits);
}

static void add_byte(uint32_t state[3], size_t position, char byte) {
    state[position / 4] += (uint32_t)(unsigned char)byte << (position % 4 * 8);
}

static void mix(uint32_t state[3]) {
    static const int rotations[] = {4, 6, 8, 16, 19, 4};

    for (size_t i = 0; i < sizeof rotations / sizeof *rotations; i++) {
        uint32_t *source = &state[(i + 2) % 3];
        state[i % 3] = (state[i % 3] - *source) ^ rotate_left(*source, rotations[i]);
        *source += state[(i + 1) % 3];
    }
}

static void finalize(uint32_t state[3]) {
    static const int rotations[] = {14, 11, 25, 16, 4, 14, 24};

    for (size_t i = 0; i < sizeof rotations / sizeof *rotations; i++) {
        uint32_t source = state[(i + 1) % 3];
        uint32_t *target = &state[(i + 2) % 3];
        *target = (*target ^ source) - rotate_left(source, rotations[i]);
    }
}

uint64_t pg_hash_text(const char *text) {
    size_t length = strlen(text);
    uint32_t initial = INITIAL_STATE + (uint32_t)length;
    uint32_t state[3] = {initial, initial, initial};

    for (; length >= BLOCK_SIZE; text += BLOCK_SIZE, length -= BLOCK_SIZE) {
        for (size_t i = 0; i < BLOCK_SIZE; i++)
            add_byte(state, i, text[i]);
        mix(state);
    }

    /* The last block skips the lowest byte of its last word. */
    for (size_t i = 0; i < length; i++)
        add_byte(state, i < LAST_WORD_OFFSET ? i : i + 1, text[i]);
    finalize(state);
    return (uint64_t)state[1] << 32 | state[2];
}
