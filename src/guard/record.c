/* Record allocation and rule names, which all stores share. */
#include "guard/store.h"
#include <stdlib.h>
#include <string.h>

/* Copies the bytes and a terminator to *cursor, advances it, and returns the copy. */
static char *append(char **cursor, const void *from, size_t length) {
    char *start = *cursor;
    if (length) memcpy(start, from, length);
    start[length] = 0;
    *cursor += length + 1;
    return start;
}

pawl_guard_record *guard_record_new(const char *resource, const struct guard_mark *mark,
                                    const void *data, size_t length) {
    enum { TERMINATORS = 5 }; /* for the four strings and the data */
    size_t size = sizeof(pawl_guard_record) + strlen(resource) + strlen(mark->lock) +
                  strlen(mark->writer) + strlen(mark->service) + length + TERMINATORS;
    pawl_guard_record *record = malloc(size);
    if (!record) return NULL;

    char *cursor = (char *)(record + 1);
    *record = (pawl_guard_record){.resource = append(&cursor, resource, strlen(resource)),
                                  .lock = append(&cursor, mark->lock, strlen(mark->lock)),
                                  .writer = append(&cursor, mark->writer, strlen(mark->writer)),
                                  .token = (int64_t)mark->token,
                                  .at_ms = mark->at_us / 1000,
                                  .rule = mark->rule,
                                  .written = mark->written,
                                  .data = append(&cursor, data, length),
                                  .length = length,
                                  .service = append(&cursor, mark->service, strlen(mark->service))};
    return record;
}

static const char *const rule_names[] = {[PAWL_RULE_GE] = "ge", [PAWL_RULE_GT] = "gt"};

const char *guard_rule_name(int rule) {
    return rule >= PAWL_RULE_GE && rule <= PAWL_RULE_GT ? rule_names[rule] : NULL;
}

int guard_rule_by_name(const char *name) {
    for (int rule = PAWL_RULE_GE; rule <= PAWL_RULE_GT; rule++)
        if (strcmp(rule_names[rule], name) == 0) return rule;
    return PAWL_RULE_DEFAULT;
}
