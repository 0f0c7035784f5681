/* A fuzz target must handle any input, and aborts through MUST if an invariant is violated. */
#ifndef PAWL_TESTS_FUZZ_FUZZ_H
#define PAWL_TESTS_FUZZ_FUZZ_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* driver.c sets this while it runs an unchanged file of the corpus. */
__attribute__((weak)) bool fuzz_input_is_seed;

#define MUST(condition)                                                                            \
    do                                                                                             \
        if (!(condition)) __builtin_trap();                                                        \
    while (0)
#endif
