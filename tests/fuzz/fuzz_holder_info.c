/* Any text as a holder's about, which another machine wrote: no control character reaches a
 * terminal. And any text as a label of ours: what we write, we can read. */
#include "base/holder_info.h"
#include "tests/fuzz/fuzz.h"
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    char *text = malloc(size + 1), said[200], mine[HOLDER_INFO_SIZE];
    struct holder_info holder_info;
    pawl_entry entry = {.size = sizeof entry};
    if (!text) return 0;
    memcpy(text, data, size);
    text[size] = 0;
    holder_info_describe(text, said, sizeof said);
    MUST(*said);
    for (const char *p = said; *p; p++)
        MUST((unsigned char)*p >= 32 && *p != 127);
    holder_info_encode(text, 0, mine);
    MUST(strlen(mine) < sizeof mine);
    holder_info_parse(mine, &holder_info, &entry);
    MUST(entry.pid == getpid());
    if (entry.label) MUST(strncmp(entry.label, text, strlen(entry.label)) == 0);
    holder_info_free(&holder_info);
    free(text);
    return 0;
}
