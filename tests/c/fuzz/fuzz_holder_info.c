/* Fuzzes holder info, which other machines write. Its description must contain no control
 * characters. The input is also used as a label, which must survive encoding and parsing. */
#include "base/holder_info.h"
#include "tests/c/fuzz/fuzz.h"
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    char *text = malloc(size + 1);
    char description[200];
    char encoded[HOLDER_INFO_SIZE];
    struct holder_info holder_info;
    pawl_entry entry = {.size = sizeof entry};

    if (!text) return 0;
    memcpy(text, data, size);
    text[size] = 0;

    holder_info_describe(text, description, sizeof description);
    MUST(*description);
    for (const char *cursor = description; *cursor; cursor++)
        MUST((unsigned char)*cursor >= 32 && *cursor != 127);

    bool is_label = *text && holder_info_check_label(text, NULL) == PAWL_OK;
    holder_info_encode(is_label ? text : NULL, 0, encoded);
    MUST(strlen(encoded) < sizeof encoded);
    holder_info_parse(encoded, &holder_info, &entry);
    MUST(entry.pid == getpid());
    if (is_label) MUST(entry.label && strcmp(entry.label, text) == 0);
    holder_info_free(&holder_info);
    free(text);
    return 0;
}
