#include "backends/postgresql/application.h"
#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#define LABEL_KEY "label="
#define MAX_LABEL_BYTES (PG_NAME_SIZE - sizeof APPLICATION_PREFIX LABEL_KEY)

static const char *next_field(const char *field) {
    field += strcspn(field, "&");
    return *field ? field + 1 : field;
}

/* Returns the field that starts with `key`, or "". The field ends at '&'. */
static const char *find_field(const char *holder_info, const char *key) {
    const char *field = holder_info ? holder_info : "";
    while (*field && strncmp(field, key, strlen(key)) != 0)
        field = next_field(field);
    return field;
}

/* Returns the character of an escape sequence that application_name does not need, or 0. */
static char decode_needless_escape(const char *text) {
    if (text[0] != '%' || !isxdigit((unsigned char)text[1]) || !isxdigit((unsigned char)text[2]))
        return 0;

    long code = strtol((char[]){text[1], text[2], 0}, NULL, 16);
    return code >= ' ' && code <= '~' && !strchr("%&'\\", (int)code) ? (char)code : 0;
}

/* Returns false if the field does not fit or is not escaped. */
static bool append_field(char application[PG_NAME_SIZE], const char *field) {
    char text[PG_NAME_SIZE];
    size_t length = 0;
    size_t used = strlen(application);
    if (*field && used > strlen(APPLICATION_PREFIX)) text[length++] = '&';

    while (*field && *field != '&') {
        if (used + length + 1 >= PG_NAME_SIZE || strchr("'\\", *field)) return false;

        char decoded = decode_needless_escape(field);
        text[length++] = decoded ? decoded : *field;
        field += decoded ? 3 : 1;
    }

    memcpy(application + used, text, length);
    application[used + length] = 0;
    return true;
}

static bool append_all_fields(char application[PG_NAME_SIZE], const char *holder_info) {
    for (const char *field = holder_info; field && *field; field = next_field(field))
        if (!append_field(application, field)) return false;
    return true;
}

bool pg_application_format(const char *holder_info, char ret[PG_NAME_SIZE], pawl_error *error) {
    static const char *const by_priority[] = {"pid=", "host=", "command=", "user="};
    strcpy(ret, APPLICATION_PREFIX);
    if (append_all_fields(ret, holder_info)) return true;

    strcpy(ret, APPLICATION_PREFIX);
    bool label_fits = append_field(ret, find_field(holder_info, LABEL_KEY));
    for (size_t i = 0; i < sizeof by_priority / sizeof *by_priority; i++)
        append_field(ret, find_field(holder_info, by_priority[i]));
    if (label_fits) return true;

    error_set(error, PAWL_EUNSUPPORTED, NULL,
              "the label is too long: PostgreSQL can show at most %zu bytes (non-ASCII bytes and "
              "%%&'\\ count as 3); shorten it, or add lease=on to the URL",
              MAX_LABEL_BYTES);
    return false;
}
