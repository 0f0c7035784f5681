#include "base/shape.h"
#include <errno.h>
#include <stdlib.h>
#include <string.h>

bool shape_admits_size(const char *shape, size_t n_rows, size_t n_columns) {
    if (n_columns != strlen(shape + 1)) return false;
    return *shape == '*' || n_rows == 1 || (*shape == '?' && n_rows == 0);
}

static bool is_integer(const char *text, int64_t min, int64_t max) {
    const char *digits = text + (*text == '-');
    if (*digits < '0' || *digits > '9') return false;

    char *end;
    errno = 0;
    long long value = strtoll(text, &end, 10);
    return !errno && !*end && value >= min && value <= max;
}

bool shape_admits_value(const char *shape, size_t column, const char *value) {
    char type = shape[1 + column];
    if (!value) return type >= 'A' && type <= 'Z';

    switch (type) {
    case 'b':
    case 'B':
        return strcmp(value, "t") == 0 || strcmp(value, "f") == 0;
    case 'i':
    case 'I':
        return is_integer(value, INT64_MIN, INT64_MAX);
    case 'n':
    case 'N':
        return is_integer(value, -SHAPE_NUMBER_MAX, SHAPE_NUMBER_MAX);
    default:
        return true;
    }
}
