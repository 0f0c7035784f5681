#include "guard/record_codec.h"
#include "base/percent.h"
#include "base/token.h"
#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define MAX_HEADER_SIZE (1 << 20)
#define UNESCAPED "._-"

bool write_all(int fd, const void *data, size_t length) {
    for (const char *cursor = data; length > 0;) {
        ssize_t n = write(fd, cursor, length);
        if (n < 0 && errno != EINTR) return false;
        if (n > 0) {
            cursor += n;
            length -= (size_t)n;
        }
    }
    return true;
}

bool read_all(int fd, void *ret, size_t length) {
    for (char *cursor = ret; length > 0;) {
        ssize_t n = read(fd, cursor, length);
        if (n == 0) errno = EIO;
        if (n == 0 || (n < 0 && errno != EINTR)) return false;
        if (n > 0) {
            cursor += n;
            length -= (size_t)n;
        }
    }
    return true;
}

bool copy_to_eof(int from_fd, int to_fd) {
    char buffer[16384];
    for (;;) {
        ssize_t n = read(from_fd, buffer, sizeof buffer);
        if (n == 0) return true;
        if (n < 0 && errno == EINTR) continue;
        if (n < 0 || !write_all(to_fd, buffer, (size_t)n)) return false;
    }
}

/* --- Parsing --- */

/* Returns the text up to `delimiter` and advances *cursor past it. Returns NULL if it is
 * missing. */
static char *next_word(char **cursor, char delimiter) {
    char *word = *cursor;
    char *end = word ? strchr(word, delimiter) : NULL;
    if (!end) return NULL;
    *end = 0;
    *cursor = end + 1;
    return word;
}

/* Decodes %XX in place. */
static bool unescape(char *text) {
    size_t length = strlen(text);
    return percent_decode(text, length + 1, text, length, PERCENT_ANY_CASE);
}

static bool parse_number(const char *text, int64_t *ret) {
    char *end;
    errno = 0;
    long long n = strtoll(text, &end, 10);
    if (end == text || *end || errno || n < 0) return false;
    *ret = n;
    return true;
}

static bool parse_string(char *ret, size_t size, char *word) {
    if (!unescape(word) || !*word || strlen(word) >= size) return false;
    strcpy(ret, word);
    return true;
}

static bool parse_reset(struct record_header *header, char *line) {
    pawl_guard_reset_entry *grown = realloc(header->resets, (header->n_resets + 1) * sizeof *grown);
    if (!grown) return false;

    header->resets = grown;
    char *timestamp = next_word(&line, ' ');
    char *from = next_word(&line, ' ');
    char *to = next_word(&line, ' ');
    char *writer = next_word(&line, ' ');
    int64_t at_us;
    pawl_guard_reset_entry entry = {.writer = writer, .reason = line};
    if (!writer || !parse_number(timestamp, &at_us) || !parse_number(from, &entry.from) ||
        !parse_number(to, &entry.to) || !unescape(writer) || !unescape(line) ||
        strlen(writer) > GUARD_WRITER_MAX ||
        strlen(line) > GUARD_WRITER_MAX) /* MAX_RESET_SIZE relies on these limits */
        return false;

    entry.at_ms = at_us / 1000;
    header->resets[header->n_resets++] = entry;
    return true;
}

/* The results of parse_line. Each required field has its own bit. */
enum {
    FIELD_INVALID = -1,
    FIELD_OPTIONAL = 0,
    FIELD_RESOURCE = 1,
    FIELD_LOCK = 2,
    FIELD_TOKEN = 4,
    FIELD_SEQ = 8,
    FIELD_RULE = 16,
    FIELD_USED = 32,
    FIELD_WRITTEN = 64,
    FIELD_AT = 128,
    FIELD_WRITER = 256,
    FIELD_LENGTH = 512,
    REQUIRED_FIELDS = 1023
};

static int parse_numeric_field(struct record_header *header, const char *key, const char *value) {
    int64_t n;
    if (!parse_number(value, &n)) return FIELD_INVALID;

    if (strcmp(key, "seq") == 0) {
        header->mark.seq = (uint64_t)n;
        return FIELD_SEQ;
    }

    if (strcmp(key, "used") == 0 && n <= 1) {
        header->mark.used = n;
        return FIELD_USED;
    }

    if (strcmp(key, "written") == 0 && n <= 1) {
        header->mark.written = n;
        return FIELD_WRITTEN;
    }

    if (strcmp(key, "at") == 0) {
        header->mark.at_us = n;
        return FIELD_AT;
    }

    if (strcmp(key, "length") == 0) {
        header->length = (size_t)n;
        return FIELD_LENGTH;
    }
    return FIELD_INVALID;
}

static int parse_line(struct record_header *header, const char *key, char *value) {
    struct guard_mark *mark = &header->mark;

    if (strcmp(key, "resource") == 0)
        return parse_string(header->resource, sizeof header->resource, value) ? FIELD_RESOURCE
                                                                              : FIELD_INVALID;
    if (strcmp(key, "lock") == 0)
        return parse_string(mark->lock, sizeof mark->lock, value) ? FIELD_LOCK : FIELD_INVALID;
    if (strcmp(key, "by") == 0)
        return parse_string(mark->writer, sizeof mark->writer, value) ? FIELD_WRITER
                                                                      : FIELD_INVALID;
    if (strcmp(key, "service") == 0)
        return parse_string(mark->service, sizeof mark->service, value) ? FIELD_OPTIONAL
                                                                        : FIELD_INVALID;
    if (strcmp(key, "token") == 0)
        return token_parse(value, &mark->token) ? FIELD_TOKEN : FIELD_INVALID;
    if (strcmp(key, "rule") == 0)
        return (mark->rule = guard_rule_by_name(value)) ? FIELD_RULE : FIELD_INVALID;
    if (strcmp(key, "reset") == 0)
        return parse_reset(header, value) ? FIELD_OPTIONAL : FIELD_INVALID;
    return parse_numeric_field(header, key, value);
}

const char *record_header_parse(char *text, size_t size, struct record_header *ret,
                                size_t *ret_data_offset) {
    static const char magic[] = "pawl guard 1\n";
    struct record_header header = {0};
    if (!text || size < sizeof magic - 1 || memcmp(text, magic, sizeof magic - 1) != 0)
        return "it does not begin with 'pawl guard 1'";

    char *end = memmem(text, size, "\n\n", 2);
    char *cursor = text + sizeof magic - 1;
    if (!end || memchr(text, 0, (size_t)(end - text))) return "its header is damaged";

    end[1] = 0;
    int seen = 0;
    int field = 0;

    while (field >= 0 && *cursor) {
        char *line = next_word(&cursor, '\n');
        char *key = line ? next_word(&line, ' ') : NULL;
        field = key ? parse_line(&header, key, line) : FIELD_INVALID;
        if (field > 0 && seen & field) field = FIELD_INVALID; /* a duplicate */
        if (field > 0) seen |= field;
    }

    if (field < 0 || seen != REQUIRED_FIELDS) {
        record_header_free(&header);
        return "its header is damaged";
    }

    *ret = header;
    *ret_data_offset = (size_t)(end - text) + 2;
    return NULL;
}

const char *record_header_read(int fd, char **ret_text, struct record_header *ret,
                               off_t *ret_data_offset) {
    char *text = NULL;
    size_t used = 0;
    size_t size = 0;
    size_t data_offset;

    while (size < MAX_HEADER_SIZE && !memmem(text ? text : "", used, "\n\n", 2)) {
        if (used == size) {
            char *grown = realloc(text, size = size ? 2 * size : 4096);
            if (!grown) {
                free(text);
                return "out of memory";
            }
            text = grown;
        }
        ssize_t n = pread(fd, text + used, size - used, (off_t)used);
        if (n < 0 && errno == EINTR) continue;
        if (n <= 0) break;
        used += (size_t)n;
    }

    const char *problem = record_header_parse(text, used, ret, &data_offset);
    if (problem) {
        free(text);
        return problem;
    }

    *ret_text = text;
    *ret_data_offset = (off_t)data_offset;
    return NULL;
}

void record_header_free(struct record_header *header) {
    free(header->resets);
    header->resets = NULL;
    header->n_resets = 0;
}

/* --- Formatting --- */

struct text_buffer {
    char *bytes; /* NULL if the allocation failed */
    size_t used;
    size_t size;
};

__attribute__((format(printf, 2, 3))) static void append(struct text_buffer *text,
                                                         const char *format, ...) {
    va_list arguments;
    if (!text->bytes) return;
    va_start(arguments, format);
    int n = vsnprintf(text->bytes + text->used, text->size - text->used, format, arguments);
    va_end(arguments);
    text->used += (size_t)n;
}

static void append_escaped(struct text_buffer *text, const char *prefix, const char *word) {
    char escaped[3 * GUARD_NAME_MAX + 1] = "";
    url_escape(escaped, sizeof escaped, word, strlen(word), UNESCAPED);
    append(text, "%s%s", prefix, escaped);
}

static void append_reset(struct text_buffer *text, const pawl_guard_reset_entry *entry) {
    append(text, "reset %" PRId64 " %" PRId64 " %" PRId64, entry->at_ms * 1000, entry->from,
           entry->to);
    append_escaped(text, " ", entry->writer);
    append_escaped(text, " ", entry->reason);
    append(text, "\n");
}

/* Upper bounds for the size of a header without resets, and of one reset line. */
#define MAX_FIELDS_SIZE (8 * GUARD_NAME_MAX + 1024)
#define MAX_RESET_SIZE (6 * GUARD_WRITER_MAX + 128)
_Static_assert(MAX_FIELDS_SIZE + RECORD_MAX_RESETS * MAX_RESET_SIZE < MAX_HEADER_SIZE,
               "the largest header must fit in the read buffer");

char *record_header_format(const char *resource, const struct guard_mark *mark,
                           const struct record_header *old, const pawl_guard_reset_entry *reset,
                           size_t length, size_t *ret_size) {
    size_t total = old->n_resets + (reset ? 1 : 0);
    size_t dropped = total > RECORD_MAX_RESETS ? total - RECORD_MAX_RESETS : 0;
    struct text_buffer text = {.size = MAX_FIELDS_SIZE + (total - dropped) * MAX_RESET_SIZE};

    text.bytes = malloc(text.size);
    append_escaped(&text, "pawl guard 1\nresource ", resource);
    append_escaped(&text, "\nlock ", mark->lock);
    append(&text, "\ntoken %" PRIu64 "\nseq %" PRIu64 "\nrule %s\nused %d\nwritten %d\nat %" PRId64,
           mark->token, mark->seq, guard_rule_name(mark->rule), mark->used, mark->written,
           mark->at_us);
    append_escaped(&text, "\nby ", mark->writer);
    if (*mark->service) append_escaped(&text, "\nservice ", mark->service);
    append(&text, "\n");

    for (size_t i = dropped; i < old->n_resets; i++)
        append_reset(&text, &old->resets[i]);
    if (reset) append_reset(&text, reset);
    append(&text, "length %zu\n\n", length);
    *ret_size = text.used;
    return text.bytes;
}
