/* Fuzzes the file format of a fence. Content that is accepted must be exactly what pawl writes. */
#include "backends/file/fence_file.h"
#include "tests/c/fuzz/fuzz.h"
#include <stdlib.h>
#include <string.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct fence fence;
    char text[FENCE_FILE_SIZE];
    if (!fence_parse((const char *)data, size, &fence)) return 0;

    if (fence.token < 0 || fence_format(&fence, text) != size || memcmp(text, data, size) != 0)
        abort();
    return 0;
}
