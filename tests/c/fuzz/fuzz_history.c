/* Fuzzes the history reader and checker. An error must name the input file. */
#include "lab/history/history.h"
#include "tests/c/fuzz/fuzz.h"
#include <stdio.h>
#include <string.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size == 0) return 0; /* fmemopen rejects an empty buffer. */
    FILE *file = fmemopen((void *)(uintptr_t)data, size, "r");
    struct history *history = history_new();
    struct history_result result;
    pawl_error error = PAWL_ERROR_INIT;
    MUST(file && history);
    if (history_read(history, file, "input", &error) == PAWL_OK) {
        history_check(history, NULL, &result);
        MUST(result.holds + result.waits + result.acts + result.writes == result.events);
    } else {
        MUST(strstr(error.message, "input"));
    }

    history_free(history);
    fclose(file);
    return 0;
}
