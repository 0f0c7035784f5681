/* Fuzzes the record parser of dir: guards. An accepted header must survive a round trip. */
#include "guard/record_codec.h"
#include "tests/c/fuzz/fuzz.h"
#include <stdlib.h>
#include <string.h>

static bool parse_header(const void *bytes, size_t size, struct record_header *ret) {
    size_t data_offset = 0;
    char *text = malloc(size + 1);

    MUST(text);
    memcpy(text, bytes, size);
    const char *problem = record_header_parse(text, size, ret, &data_offset);
    MUST(problem || data_offset <= size);
    free(text);
    return !problem;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct record_header header;
    if (!parse_header(data, size, &header)) return 0;

    char formatted[RECORD_HEADER_SIZE];
    struct record_header reparsed = {0};
    size_t length = record_header_format(header.resource, &header.mark, header.length, formatted);
    MUST(parse_header(formatted, length, &reparsed));

    MUST(strcmp(reparsed.resource, header.resource) == 0 && reparsed.length == header.length);
    MUST(reparsed.mark.token == header.mark.token && reparsed.mark.rule == header.mark.rule);
    MUST(reparsed.mark.used == header.mark.used && reparsed.mark.written == header.mark.written &&
         reparsed.mark.at_us == header.mark.at_us);
    MUST(strcmp(reparsed.mark.lock, header.mark.lock) == 0 &&
         strcmp(reparsed.mark.writer, header.mark.writer) == 0);
    return 0;
}
