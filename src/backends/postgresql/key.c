#include "backends/postgresql/key.h"
#include "base/utf8.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FNV_OFFSET_BASIS UINT64_C(14695981039346656037)
#define FNV_PRIME UINT64_C(1099511628211)

#define FIRST_SUPPLEMENTARY_CODE 0x10000
#define HIGH_SURROGATE 0xD800
#define LOW_SURROGATE 0xDC00

/* The two parts of a KEY_INT4X2 key. */
#define CLASS_SQL                                                                                  \
    "CASE WHEN $1::text ~ '^-?[0-9]+$' THEN $1::text::int4 ELSE hashtext($1::text) END"
#define ID_SQL "CASE WHEN $2::text ~ '^-?[0-9]+$' THEN $2::text::int4 ELSE hashtext($2::text) END"

static const struct {
    const char *name;
    const char *arguments_sql;
} modes[] = {
    [KEY_HASHTEXTEXTENDED] = {"hashtextextended", "hashtextextended($1::text, 0)"},
    [KEY_HASHTEXT] = {"hashtext", "hashtext($1::text)::int8"},
    [KEY_FNV1A63] = {"fnv1a63", "$1::int8"},
    [KEY_JAVA31] = {"java31", "$1::int8"},
    [KEY_INT8] = {"int8", "$1::int8"},
    [KEY_INT4X2] = {"int4x2", CLASS_SQL ", " ID_SQL},
};

bool pg_key_mode_parse(const char *text, enum key_mode *ret) {
    for (size_t i = 0; i < sizeof modes / sizeof *modes; i++) {
        if (strcmp(modes[i].name, text) == 0) {
            *ret = (enum key_mode)i;
            return true;
        }
    }
    return false;
}

int pg_key_parameter_count(enum key_mode mode) {
    return mode == KEY_INT4X2 ? 2 : 1;
}

int pg_key_objsubid(enum key_mode mode) {
    return mode == KEY_INT4X2 ? OBJSUBID_PAIR : OBJSUBID_BIGINT;
}

const char *pg_key_arguments_sql(enum key_mode mode) {
    return modes[mode].arguments_sql;
}

const char *pg_key_packed_sql(enum key_mode mode) {
    if (mode != KEY_INT4X2) return modes[mode].arguments_sql;
    return "((" CLASS_SQL ")::int8 << 32 | ((" ID_SQL ")::int8 & x'FFFFFFFF'::int8))";
}

static int64_t hash_fnv1a63(const char *name, size_t length) {
    uint64_t hash = FNV_OFFSET_BASIS;
    for (size_t i = 0; i < length; i++)
        hash = (hash ^ (unsigned char)name[i]) * FNV_PRIME;
    return (int64_t)(hash & LOW_63_BITS);
}

/* Java hashes UTF-16 code units. The core has already checked that the name is valid UTF-8. */
static int64_t hash_java31(const char *name, size_t length) {
    uint32_t hash = 0;
    for (size_t i = 0; i < length;) {
        uint32_t code;
        i += utf8_decode(name + i, length - i, &code);
        if (code >= FIRST_SUPPLEMENTARY_CODE) {
            uint32_t offset = code - FIRST_SUPPLEMENTARY_CODE;
            hash = 31 * hash + HIGH_SURROGATE + (offset >> 10);
            code = LOW_SURROGATE + (offset & 0x3FF);
        }
        hash = 31 * hash + code;
    }
    return hash & LOW_31_BITS;
}

/* Accepts only the canonical spelling. Otherwise "7" and "07" would be two names for one lock. */
static bool parse_int64(const char *text, size_t length, int64_t *ret) {
    char copy[24];
    char canonical[24];
    if (length >= sizeof copy) return false;

    memcpy(copy, text, length);
    copy[length] = 0;
    *ret = strtoll(copy, NULL, 10);
    snprintf(canonical, sizeof canonical, "%" PRId64, *ret);
    return strcmp(canonical, copy) == 0;
}

static bool parse_int32(const char *text, size_t length, int64_t *ret) {
    return parse_int64(text, length, ret) && *ret >= INT32_MIN && *ret <= INT32_MAX;
}

/* Copies CLASS or ID. A part that consists of digits must be a valid 32-bit integer. */
static bool copy_pair_part(const char *text, size_t length, char ret[KEY_TEXT_SIZE]) {
    if (length == 0) return false;
    snprintf(ret, KEY_TEXT_SIZE, "%.*s", (int)length, text);

    const char *digits = ret + (*ret == '-' || *ret == '+');
    bool is_numeric = *digits && strspn(digits, "0123456789") == strlen(digits);
    int64_t number;
    return !is_numeric || parse_int32(text, length, &number);
}

static bool split_pair(const char *name, size_t length, struct key *ret) {
    const char *slash = memchr(name, '/', length);
    if (!slash) return false;

    size_t class_length = (size_t)(slash - name);
    return copy_pair_part(name, class_length, ret->text[0]) &&
           copy_pair_part(slash + 1, length - class_length - 1, ret->text[1]);
}

int pg_key_parse_raw(const char *name, int64_t ret[2]) {
    if (strncmp(name, RAW_KEY_PREFIX, strlen(RAW_KEY_PREFIX)) != 0) return 0;

    const char *text = name + strlen(RAW_KEY_PREFIX);
    const char *slash = strchr(text, '/');
    if (!slash) return parse_int64(text, strlen(text), &ret[0]) ? 1 : 0;

    if (!parse_int32(text, (size_t)(slash - text), &ret[0])) return 0;
    return parse_int32(slash + 1, strlen(slash + 1), &ret[1]) ? 2 : 0;
}

bool pg_key_from_name(enum key_mode mode, const char *name, size_t length, struct key *ret,
                      pawl_error *error) {
    *ret =
        (struct key){.count = pg_key_parameter_count(mode), .values = {ret->text[0], ret->text[1]}};
    int64_t number = 0;

    switch (mode) {
    case KEY_HASHTEXTEXTENDED:
    case KEY_HASHTEXT:
        ret->values[0] = name;
        return true;
    case KEY_FNV1A63:
        number = hash_fnv1a63(name, length);
        break;
    case KEY_JAVA31:
        number = hash_java31(name, length);
        break;
    case KEY_INT8:
        if (parse_int64(name, length, &number)) break;
        error_set(error, PAWL_EINVALID, NULL,
                  "advisory-key=int8 requires a 64-bit integer as the lock name");
        return false;
    case KEY_INT4X2:
        if (split_pair(name, length, ret)) return true;
        error_set(
            error, PAWL_EINVALID, NULL,
            "advisory-key=int4x2 requires a lock name of the form CLASS/ID, such as orders/45892; "
            "each part is a 32-bit integer or a word");
        return false;
    }

    snprintf(ret->text[0], sizeof ret->text[0], "%" PRId64, number);
    return true;
}
