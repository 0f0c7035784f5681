/* Copies public structs across the ABI. Each one starts with its own size, so that a program can
 * run with a different version of the library. New fields go at the end, and must not lie in the
 * padding at the end of an older version, which its programs leave uninitialized. */
#ifndef PAWL_BASE_ABI_STRUCT_H
#define PAWL_BASE_ABI_STRUCT_H
#include <pawl.h>
#include <stddef.h>
#include <string.h>

static inline size_t abi_struct_size(const void *object) {
    size_t size;
    memcpy(&size, object, sizeof size);
    return size;
}

/* Copies the caller's struct over the defaults in *ret, unless `given` is NULL. Fields that it
 * lacks keep their defaults. Returns PAWL_EINVALID if its size is invalid or it sets unknown
 * fields. `what` names it in the error. */
int abi_struct_read(void *ret, const void *given, const char *what, pawl_error *error);

/* Copies as much of *from as fits in the caller's struct. */
static inline void abi_struct_write(void *ret, const void *from) {
    size_t library_size = abi_struct_size(from);
    size_t size = abi_struct_size(ret);
    /* A zeroed struct is assumed to have the current size. */
    memcpy(ret, from, size && size < library_size ? size : library_size);
    memcpy(ret, &size, sizeof size);
}
#endif
