#include "net/pg_conninfo.h"
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static bool is_pawl_parameter(const char *parameter) {
    static const char *const names[] = {"advisory-key", "pooler", "token",        "max-waiters",
                                        "schema-owner", "lease",  "password-file"};
    size_t length = strcspn(parameter, "=&");
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (strlen(names[i]) == length && strncmp(names[i], parameter, length) == 0) return true;
    return false;
}

char *conninfo_from_url(const char *rest) {
    const char *scheme = strncmp(rest, "//", 2) == 0 ? "postgresql:" : "";
    char *text = malloc(strlen(scheme) + strlen(rest) + 1);
    if (!text) return NULL;

    int length = (int)strcspn(rest, "?");
    char *end = text + sprintf(text, "%s%.*s", scheme, length, rest);

    char separator = '?';
    for (const char *at = rest + length; at[0] && at[1]; at += length) {
        at++;
        length = (int)strcspn(at, "&");
        if (is_pawl_parameter(at)) continue;
        end += sprintf(end, "%c%.*s", separator, length, at);
        separator = '&';
    }
    return text;
}
