/* Any bytes as a record file of a dir guard: refused, or written again and read back as the same.
 */
#include "guard/record_codec.h"
#include "tests/fuzz/fuzz.h"
#include <stdlib.h>
#include <string.h>

static struct record_header parsed(const char *bytes, size_t size, char **ret_text,
                                   const char **ret_why) {
    struct record_header head = {0};
    size_t at = 0;
    char *text = malloc(size + 1);
    MUST(text);
    memcpy(text, bytes, size);
    *ret_why = record_header_parse(text, size, &head, &at);
    MUST(*ret_why || at <= size);
    *ret_text = text;
    return head;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    char *text, *again_text, *lines;
    const char *why;
    size_t length;
    struct record_header head = parsed((const char *)data, size, &text, &why);
    if (why) {
        free(text);
        return 0;
    }
    lines = record_header_format(head.resource, &head.mark, &head, NULL, head.length, &length);
    MUST(lines);
    struct record_header again = parsed(lines, length, &again_text, &why);
    MUST(!why);
    MUST(strcmp(again.resource, head.resource) == 0 && again.length == head.length &&
         again.n_resets == head.n_resets);
    MUST(again.mark.token == head.mark.token && again.mark.seq == head.mark.seq &&
         again.mark.rule == head.mark.rule);
    MUST(again.mark.used == head.mark.used && again.mark.written == head.mark.written &&
         again.mark.at_us == head.mark.at_us);
    MUST(strcmp(again.mark.lock, head.mark.lock) == 0 &&
         strcmp(again.mark.writer, head.mark.writer) == 0);
    for (size_t i = 0; i < head.n_resets; i++)
        MUST(strcmp(again.resets[i].reason, head.resets[i].reason) == 0 &&
             again.resets[i].to == head.resets[i].to);
    record_header_free(&head);
    record_header_free(&again);
    free(text);
    free(again_text);
    free(lines);
    return 0;
}
