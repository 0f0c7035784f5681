#include "base/abi_struct.h"
#include "base/error.h"
#include <string.h>

#define MAX_STRUCT_SIZE 4096 /* a larger size indicates an uninitialized struct */

int abi_struct_read(void *ret, const void *given, const char *what, pawl_error *error) {
    if (!given) return PAWL_OK;
    size_t library_size = abi_struct_size(ret);
    size_t size = abi_struct_size(given);
    const char *bytes = given;
    if (size <= sizeof size || size % sizeof size != 0 || size > MAX_STRUCT_SIZE)
        return error_set(
            error, PAWL_EINVALID, NULL,
            "invalid %s: the size field is %zu; initialize the struct with its INIT macro", what,
            size);

    for (size_t i = library_size; i < size; i++)
        if (bytes[i])
            return error_set(
                error, PAWL_EINVALID, NULL,
                "invalid %s: a field is set that this version of pawl does not support", what);
    memcpy(ret, given, size < library_size ? size : library_size);
    memcpy(ret, &library_size, sizeof library_size);
    return PAWL_OK;
}
