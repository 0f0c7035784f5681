#include "backends/file/name.h"
#include "base/percent.h"
#include "base/sha256.h"
#include "os/posix/fs.h"
#include "os/random.h"
#include <stdio.h>
#include <string.h>

enum {
    PREFIX_LENGTH = 128,
    DIGEST_SIZE = 32,
};

static bool is_literal(char c, bool first) {
    if (c == '.') return !first;
    if (c >= 'A' && c <= 'Z') return !fs_traits.may_ignore_case;
    return (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '_' || c == '-';
}

void name_escape(const char *name, size_t length, char *ret) {
    for (size_t i = 0; i < length; i++)
        if (is_literal(name[i], i == 0))
            *ret++ = name[i];
        else
            ret += percent_encode_byte(ret, (unsigned char)name[i]);
    *ret = 0;
}

bool name_encode(const char *name, size_t length, char ret[NAME_FILE_SIZE]) {
    if (length == 0 || length > NAME_MAX_LOCK || memchr(name, 0, length)) return false;

    char encoded[3 * NAME_MAX_LOCK + 1];
    name_escape(name, length, encoded);
    if (strlen(encoded) < NAME_FILE_SIZE) {
        strcpy(ret, encoded);
        return true;
    }

    unsigned char digest[DIGEST_SIZE];
    sha256(name, length, digest);
    memcpy(ret, encoded, PREFIX_LENGTH);
    memcpy(ret + PREFIX_LENGTH, "%-", 2);
    hex_encode(digest, sizeof digest, ret + PREFIX_LENGTH + 2);
    return true;
}

bool name_is_short(const char *file) {
    size_t length = strlen(file);
    return length == PREFIX_LENGTH + 2 + 2 * DIGEST_SIZE &&
           memcmp(file + PREFIX_LENGTH, "%-", 2) == 0;
}

bool name_decode(const char *file, char ret[NAME_MAX_LOCK + 1]) {
    char name[NAME_FILE_SIZE], canonical[NAME_FILE_SIZE];
    if (!*file || strlen(file) >= NAME_FILE_SIZE) return false;
    if (!percent_decode(name, sizeof name, file, strlen(file), PERCENT_UPPER_CASE)) return false;

    size_t n = strlen(name);
    /* Reject non-canonical spellings such as "a b" and "%41". */
    if (!name_encode(name, n, canonical) || strcmp(canonical, file) != 0) return false;

    memcpy(ret, name, n + 1);
    return true;
}
