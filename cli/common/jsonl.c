#include "cli/common/jsonl.h"
#include "base/text.h"
#include "base/utf8.h"
#include "cli/common/format.h"
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

enum { REPLACEMENT_CHARACTER = 0xFFFD };

static bool replace_invalid(struct text *out, uint32_t code) {
    if (code != UTF8_INVALID) return false;

    text_add(out, "\uFFFD");
    return true;
}

/* jansson does not escape DEL, C1 controls or bidirectional controls. In compact JSON they can
 * occur only inside strings, so it is safe to escape them after encoding. */
static bool escape_unprintable(struct text *out, uint32_t code) {
    if (utf8_is_printable(code) && code != REPLACEMENT_CHARACTER) return false;

    text_printf(out, "\\u%04" PRIx32, code);
    return true;
}

/* Returns a copy of `text`. `substitute` returns true if it wrote a replacement for a character. */
static char *filter_text(const char *text, bool (*substitute)(struct text *out, uint32_t code)) {
    struct text out = {0};
    while (*text) {
        uint32_t code;
        size_t n = utf8_next(text, &code);
        if (!substitute(&out, code)) text_add_bytes(&out, text, n);
        text += n;
    }
    return text_finish(&out);
}

json_t *jsonl_string(const char *text) {
    if (!text) return json_null();
    if (utf8_is_valid(text, strlen(text))) return json_string(text);

    char *valid = filter_text(text, replace_invalid);
    json_t *value = json_string(valid);
    free(valid);
    return value;
}

json_t *jsonl_nonempty(const char *text) {
    return text && *text ? jsonl_string(text) : json_null();
}

json_t *jsonl_token(int64_t token) {
    return token ? json_sprintf("%" PRId64, token) : json_null();
}

json_t *jsonl_time(int64_t wall_ms) {
    char text[FORMAT_SIZE];
    format_time(wall_ms, text, sizeof text);
    return json_string(text);
}

char *jsonl_encode(json_t *value) {
    char *encoded = json_dumps(value, JSON_COMPACT | JSON_ENCODE_ANY);
    json_decref(value);
    if (!encoded) return NULL;

    char *escaped = filter_text(encoded, escape_unprintable);
    free(encoded);
    return escaped;
}
