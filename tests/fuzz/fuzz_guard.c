/* Fuzzes the record parser of dir: guards. An accepted header must survive a round trip. */
#include "guard/record_codec.h"
#include "tests/fuzz/fuzz.h"
#include <stdlib.h>
#include <string.h>

static struct record_header parse_header(const char *bytes, size_t size, char **ret_text,
                                         const char **ret_error) {
    struct record_header header = {0};
    size_t data_offset = 0;
    char *text = malloc(size + 1);

    MUST(text);
    memcpy(text, bytes, size);
    *ret_error = record_header_parse(text, size, &header, &data_offset);
    MUST(*ret_error || data_offset <= size);
    *ret_text = text;
    return header;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    char *text;
    char *reparsed_text;
    char *formatted;
    const char *error;
    size_t length;
    struct record_header header = parse_header((const char *)data, size, &text, &error);

    if (error) {
        free(text);
        return 0;
    }

    formatted =
        record_header_format(header.resource, &header.mark, &header, NULL, header.length, &length);
    MUST(formatted);
    struct record_header reparsed = parse_header(formatted, length, &reparsed_text, &error);
    MUST(!error);

    MUST(strcmp(reparsed.resource, header.resource) == 0 && reparsed.length == header.length &&
         reparsed.n_resets == header.n_resets);
    MUST(reparsed.mark.token == header.mark.token && reparsed.mark.seq == header.mark.seq &&
         reparsed.mark.rule == header.mark.rule);
    MUST(reparsed.mark.used == header.mark.used && reparsed.mark.written == header.mark.written &&
         reparsed.mark.at_us == header.mark.at_us);
    MUST(strcmp(reparsed.mark.lock, header.mark.lock) == 0 &&
         strcmp(reparsed.mark.writer, header.mark.writer) == 0);
    for (size_t i = 0; i < header.n_resets; i++)
        MUST(strcmp(reparsed.resets[i].reason, header.resets[i].reason) == 0 &&
             reparsed.resets[i].to == header.resets[i].to);

    record_header_free(&header);
    record_header_free(&reparsed);
    free(text);
    free(reparsed_text);
    free(formatted);
    return 0;
}
