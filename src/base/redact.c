#include "base/redact.h"
#include "base/error.h"
#include "base/url_alias.h"
#include <ctype.h>
#include <stdio.h>
#include <string.h>

bool redact_is_secret_key(const char *key) {
    /* The first three patterns also match "password" with one mistyped letter. */
    return url_matches("*passw* *sword *pas*ord *secret* *passphrase* *requirepass* *scram_* "
                       "*_token* pass pwd auth",
                       key) &&
           strcmp(key, "password-file") != 0;
}

/* Another program's URL may be a lock name, so only a well-formed "//user:password@" counts. */
static bool has_password_before_host(const char *text) {
    const char *authority = strstr(text, "//");
    if (!authority) return false;

    authority += strlen("//");
    const char *at_sign = memrchr(authority, '@', strcspn(authority, "/?#"));
    return at_sign && memchr(authority, ':', (size_t)(at_sign - authority));
}

/* Returns whether the text starts with the scheme of a service, and the rest matches `patterns`. */
static bool matches_service(const char *patterns, const char *text) {
    char scheme[32];
    text = url_skip_api_prefix(text);
    snprintf(scheme, sizeof scheme, "%.*s", (int)strcspn(text, ":;/ "), text);

    bool is_service = url_matches(
        "redis* redlock* valkey* postg* pgsql psql pgx* mysql* mariadb* etcd* unix sentinel",
        scheme);
    return is_service && url_matches(patterns, text + strlen(scheme));
}

bool redact_has_password(const char *text) {
    if (!strpbrk(text, "@=")) return false; /* each acquisition checks its name */

    /* "reset-password=7" is a valid lock name. */
    return has_password_before_host(text) || matches_service(":/*:*@* :*:*@/*", text) ||
           url_matches("password=* *[!a-z0-9_-]password=* *[!a-z0-9_-]sslpassword=* "
                       "*[!a-z0-9_-]pwd=* *=*[[:blank:]]password[[:blank:]]=* *:*@tcp(* *:*@unix(*",
                       text);
}

bool redact_is_connection_string(const char *text) {
    return matches_service(":/* ;/* //* :*=*", text) || redact_has_password(text);
}

int redact_check_path(const char *path, pawl_error *error) {
    /* A binding has put the working directory first, and may have merged the URL's slashes. */
    if (!redact_has_password(path) && !url_matches("*:/*:*@*", path)) return PAWL_OK;

    return error_set(error, PAWL_EINVALID, NULL,
                     "expected a path, but got a connection string with a password; to name a "
                     "database as a store, pass a connection to it");
}

bool redact_is_misplaced(const char *key, const char *value) {
    if (redact_is_secret_key(key)) return false;
    if (redact_is_connection_string(value)) return true;

    /* A separator is wrong or missing, as in "user=apppassword=x". libpq's options have keys of
     * their own. */
    return strcmp(key, "options") != 0 &&
           url_matches("*password=* *passwd=* *secret=* *[;&]pass=* *[;&]auth=*", value);
}

void redact_echo(char *reply, const char *secret) {
    size_t length = secret ? strlen(secret) : 0;
    if (!length) return;

    for (char *at = reply; (at = strstr(at, secret)); at++) {
        bool starts_word = at == reply || !isalnum((unsigned char)at[-1]);
        if (starts_word && !isalnum((unsigned char)at[length])) memset(at, '*', length);
    }
}
