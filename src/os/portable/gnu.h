/* Functions that glibc and musl have, but macOS lacks. The portable build includes this header in
 * every file. It replaces them on Linux too, so that the tests run this code. */
#ifndef PAWL_OS_PORTABLE_GNU_H
#define PAWL_OS_PORTABLE_GNU_H
#include <errno.h>
#include <stdlib.h>
#include <string.h>

static inline void gnu_explicit_bzero(void *memory, size_t size) {
    memset(memory, 0, size);
    __asm__ volatile("" : : "r"(memory) : "memory"); /* keeps the compiler from removing it */
}

static inline void *gnu_mempcpy(void *to, const void *from, size_t size) {
    return (char *)memcpy(to, from, size) + size;
}

static inline void *gnu_memrchr(const void *memory, int byte, size_t size) {
    const unsigned char *bytes = memory;
    while (size > 0)
        if (bytes[--size] == (unsigned char)byte) return (void *)(bytes + size);
    return NULL;
}

static inline char *gnu_strchrnul(const char *text, int character) {
    const char *found = strchr(text, character);
    return (char *)(found ? found : text + strlen(text));
}

static inline void *gnu_reallocarray(void *memory, size_t n, size_t item_size) {
    size_t size;
    if (!__builtin_mul_overflow(n, item_size, &size)) return realloc(memory, size);

    errno = ENOMEM;
    return NULL;
}

#define explicit_bzero gnu_explicit_bzero
#define mempcpy gnu_mempcpy
#define memrchr gnu_memrchr
#define strchrnul gnu_strchrnul
#define reallocarray gnu_reallocarray
#endif
