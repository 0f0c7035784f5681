#include "os/windows/libc.h"
#include "os/fs.h"
#include "os/windows/win32.h"
#include <stdio.h>

/* The arguments of a program are not patterns of file names. The linker would otherwise take this
 * variable from libpq's archives, where it is true. */
int _dowildcard = 0;

char *stpcpy(char *to, const char *from) {
    return (char *)mempcpy(to, from, strlen(from) + 1) - 1;
}

char *strndup(const char *text, size_t size) {
    size = strnlen(text, size);
    char *copy = calloc(1, size + 1);
    return copy ? memcpy(copy, text, size) : NULL;
}

char *strsep(char **rest, const char *separators) {
    char *word = *rest;
    if (word && (*rest = strpbrk(word, separators))) *(*rest)++ = 0;
    return word;
}

void *memmem(const void *data, size_t size, const void *part, size_t part_size) {
    for (size_t i = 0; i + part_size <= size; i++)
        if (memcmp((const char *)data + i, part, part_size) == 0) return (char *)data + i;
    return NULL;
}

static int fold(char character, int flags) {
    bool is_upper = character >= 'A' && character <= 'Z';
    return is_upper && flags ? character - 'A' + 'a' : (unsigned char)character;
}

/* Matches the first element of *pattern, and advances past it. */
static bool match_one(const char **pattern, int character, int flags) {
    static const char blank[] = "[:blank:]";
    const char *at = (*pattern)++;
    if (*at != '[' || !strchr(at, ']')) return *at == '?' || fold(*at, flags) == character;

    bool negated = at[1] == '!';
    bool found = false;
    for (at += 1 + negated; *at != ']'; at++) {
        if (strncmp(at, blank, strlen(blank)) == 0) {
            found |= character == ' ' || character == '\t';
            at += strlen(blank) - 1;
            continue;
        }
        int low = fold(*at, flags);
        if (at[1] == '-' && at[2] != ']') at += 2;
        found |= character >= low && character <= fold(*at, flags);
    }
    *pattern = at + 1;
    return found != negated;
}

/* After a mismatch, only the last * needs to take another character. */
int fnmatch(const char *pattern, const char *text, int flags) {
    const char *after_star = NULL;
    const char *star_end = NULL;
    while (*text) {
        if (*pattern == '*') {
            after_star = ++pattern;
            star_end = text;
        } else if (*pattern && match_one(&pattern, fold(*text, flags), flags)) {
            text++;
        } else if (after_star) {
            pattern = after_star;
            text = ++star_end;
        } else {
            return 1;
        }
    }
    return pattern[strspn(pattern, "*")] != 0;
}

const char *compat_strerror(int errnum, char *buffer, size_t size) {
    if (errnum == ENODRIVE) return FS_NEEDS_DRIVE;
    if (errnum < WIN32_ERRNO_BASE)
        return strerror_s(buffer, size, errnum) == 0 ? buffer : "unknown error";

    wchar_t text[256];
    DWORD flags =
        FORMAT_MESSAGE_FROM_SYSTEM | FORMAT_MESSAGE_IGNORE_INSERTS | FORMAT_MESSAGE_MAX_WIDTH_MASK;
    DWORD code = (DWORD)(errnum - WIN32_ERRNO_BASE);
    if (!FormatMessageW(flags, NULL, code, 0, text, ARRAYSIZE(text), NULL) ||
        !to_utf8(text, buffer, size))
        snprintf(buffer, size, "Windows error %lu", code);
    return buffer;
}
