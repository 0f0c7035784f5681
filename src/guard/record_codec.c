#include "guard/record_codec.h"
#include "base/percent.h"
#include "base/token.h"
#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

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

/* The results of parse_line. Each required field has its own bit. */
enum {
    FIELD_INVALID = -1,
    FIELD_OPTIONAL = 0,
    FIELD_RESOURCE = 1,
    FIELD_LOCK = 2,
    FIELD_TOKEN = 4,
    FIELD_RULE = 8,
    FIELD_USED = 16,
    FIELD_WRITTEN = 32,
    FIELD_AT = 64,
    FIELD_WRITER = 128,
    FIELD_LENGTH = 256,
    REQUIRED_FIELDS = 511
};

static int parse_numeric_field(struct record_header *header, const char *key, const char *value) {
    int64_t n;
    if (!parse_number(value, &n)) return FIELD_INVALID;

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
    return parse_numeric_field(header, key, value);
}

const char *record_header_parse(char *text, size_t size, struct record_header *ret,
                                size_t *ret_data_offset) {
    static const char magic[] = "pawl guard 2\n";
    struct record_header header = {0};
    if (size < sizeof magic - 1 || memcmp(text, magic, sizeof magic - 1) != 0)
        return "it does not begin with 'pawl guard 2'";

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

    if (field < 0 || seen != REQUIRED_FIELDS) return "its header is damaged";

    *ret = header;
    *ret_data_offset = (size_t)(end - text) + 2;
    return NULL;
}

const char *record_header_read(int fd, struct record_header *ret, off_t *ret_data_offset) {
    char text[RECORD_HEADER_SIZE] = "";
    size_t used = 0;
    while (used < sizeof text && !memmem(text, used, "\n\n", 2)) {
        ssize_t n = pread(fd, text + used, sizeof text - used, (off_t)used);
        if (n < 0 && errno == EINTR) continue;
        if (n <= 0) break;
        used += (size_t)n;
    }

    size_t data_offset;
    const char *problem = record_header_parse(text, used, ret, &data_offset);
    if (!problem) *ret_data_offset = (off_t)data_offset;
    return problem;
}

/* --- Formatting --- */

struct escaped {
    char text[3 * GUARD_NAME_MAX + 1];
};

static struct escaped escape(const char *word) {
    struct escaped escaped = {""};
    url_escape(escaped.text, sizeof escaped.text, word, strlen(word), UNESCAPED);
    return escaped;
}

size_t record_header_format(const char *resource, const struct guard_mark *mark, size_t length,
                            char ret[RECORD_HEADER_SIZE]) {
    int n = snprintf(ret, RECORD_HEADER_SIZE,
                     "pawl guard 2\nresource %s\nlock %s\ntoken %" PRIu64 "\nrule %s\nused %d\n"
                     "written %d\nat %" PRId64 "\nby %s%s%s\nlength %zu\n\n",
                     escape(resource).text, escape(mark->lock).text, mark->token,
                     guard_rule_name(mark->rule), mark->used, mark->written, mark->at_us,
                     escape(mark->writer).text, *mark->service ? "\nservice " : "",
                     escape(mark->service).text, length);
    assert(n > 0 && n < RECORD_HEADER_SIZE);
    return (size_t)n;
}
