/* redact.c: independent rules mark the bytes that may be secret; each marked run becomes ***.
 *
 * Users paste passwords without escaping them, so a delimiter does not prove that a password has
 * ended. When in doubt, the rules hide too much. */
#include "base/redact.h"
#include "base/percent.h"
#include <ctype.h>
#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#define SPACES " \t\r\n\f\v"

struct scan {
    const char *text;
    bool *hidden; /* one flag per byte of text; NULL if only `found` is needed */
    bool found;
    bool allow_resource; /* the text may be URL#RESOURCE, the argument of --seal */
};

static void hide(struct scan *scan, const char *from, const char *to) {
    for (; from < to; from++) {
        scan->found = true;
        if (scan->hidden) scan->hidden[from - scan->text] = true;
    }
}

static bool is_one_of(char c, const char *set) {
    return c && strchr(set, c);
}

static bool is_word_char(char c) {
    return isalnum((unsigned char)c) || is_one_of(c, "_-+.%");
}

static const char *word_start(const char *text, const char *end) {
    while (end > text && is_word_char(end[-1]))
        end--;
    return end;
}

static bool word_contains(const char *word, const char *part) {
    for (; is_word_char(*word); word++)
        if (strncasecmp(word, part, strlen(part)) == 0) return true;
    return false;
}

/* --- key=value --- */

enum { KEY_SIZE = 64 };

/* Decodes the key of "key = value". Returns the position after '=', or NULL if there is none. */
static const char *read_key(const char *at, char key[KEY_SIZE]) {
    size_t length = 0;
    while (is_word_char(*at)) {
        int escaped = percent_decode_byte(at, strnlen(at, 3), PERCENT_ANY_CASE);
        char c = *at++;
        if (escaped >= 0) {
            c = (char)escaped;
            at += 2;
        }
        if (length < KEY_SIZE - 1) key[length++] = c;
    }
    key[length] = 0;

    at += strspn(at, SPACES);
    return *at == '=' ? at + 1 : NULL;
}

/* These keys are secret even outside a URL. They must match exactly, because "reset-password=7" is
 * a valid lock name. */
static bool is_password_key(const char *key) {
    static const char *const names[] = {"password",   "passwd",      "pwd",
                                        "pgpassword", "sslpassword", "sentinel-password"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (strcasecmp(key + strspn(key, "-"), names[i]) == 0) return true;
    return false;
}

bool redact_is_secret_key(const char *key) {
    /* The first three patterns also match "password" with one mistyped letter. */
    static const char *const patterns[] = {"*passw*",      "*sword",        "*pas*ord", "*secret*",
                                           "*passphrase*", "*requirepass*", "*scram_*", "*_token*",
                                           "pass",         "auth"};
    if (strcmp(key, "password-file") == 0) return false;

    for (size_t i = 0; i < sizeof patterns / sizeof *patterns; i++)
        if (fnmatch(patterns[i], key, FNM_CASEFOLD) == 0) return true;
    return is_password_key(key);
}

/* Distinguishes a parameter from the rest of an unescaped password. A parameter that is not listed
 * still works, but it is hidden when it follows a password, and its value must spell '@' as %40. */
static bool starts_with_parameter(const char *at) {
    static const char *const prefixes[] = {
        "application_name",
        "cacert",
        "cert",
        "connect_timeout",
        "db",
        "host",
        "key",
        "oauth_",
        "options",
        "owner",
        "passfile",
        "password-file",
        "pooler",
        "port",
        "prefix",
        "sentinel-",
        "server-name",
        "service",
        "ssl",
        "tls",
        "token",
        "user",
        "while",
    };
    char key[KEY_SIZE];
    if (!read_key(at, key)) return false;

    for (size_t i = 0; i < sizeof prefixes / sizeof *prefixes; i++)
        if (strncmp(key, prefixes[i], strlen(prefixes[i])) == 0) return true;
    return redact_is_secret_key(key);
}

static const char *query_value_end(const char *at) {
    while (*at && !(*at == '&' && starts_with_parameter(at + 1)))
        at++;
    return at;
}

/* A value in libpq's "key=value key=value" form may use quotes and backslashes. */
static const char *keyword_value_end(const char *at) {
    char quote = is_one_of(*at, "'\"") ? *at++ : 0;
    for (; *at; at++) {
        if (*at == '\\' && at[1])
            at++;
        else if (*at == quote)
            quote = 0;
        else if (!quote && is_one_of(*at, SPACES) && starts_with_parameter(at + 1))
            break;
    }
    return at;
}

static void hide_parameters(struct scan *scan, bool is_url) {
    const char *first_equals = scan->text + strcspn(scan->text, "=");

    for (const char *at = scan->text; *at; at++) {
        char key[KEY_SIZE];
        char before = at > scan->text ? at[-1] : 0;
        if (!is_word_char(*at) || is_word_char(before)) continue;

        bool in_query = is_one_of(before, "?&");
        const char *value = read_key(at, key);

        /* Without the '=', it is unknown where the key ends. */
        bool is_parameter = in_query || (before == ' ' && first_equals < at);
        if (!value && is_url && is_parameter && strcasestr(key, "password")) value = at;
        if (!value || !(is_url ? redact_is_secret_key(key) : is_password_key(key))) continue;

        if (!in_query) value += strspn(value, SPACES);
        hide(scan, value, in_query ? query_value_end(value) : keyword_value_end(value));
    }
}

/* --- user:password@host --- */

bool redact_is_service(const char *scheme) {
    static const char *const names[] = {"redis", "redlock", "valkey", "postg",
                                        "pgsql", "psql",    "pgx",    "etcd"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (word_contains(scheme, names[i])) return true;
    return false;
}

/* The value of these parameters is a number or a keyword, so an '@' there ends a password. */
static bool parameter_allows_at_sign(const char *at) {
    static const char *const names[] = {"connect_timeout", "db",  "pooler", "port",
                                        "sslmode",         "tls", "token"};
    char key[KEY_SIZE];
    if (!read_key(at, key)) return false;

    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (strcmp(key, names[i]) == 0) return false;
    return starts_with_parameter(at);
}

static const char *last_at_sign(const char *authority) {
    const char *last = NULL;
    bool in_query = false;
    bool in_parameter = false;

    for (const char *at = authority; *at; at++) {
        in_query |= *at == '?';
        if (in_query && is_one_of(*at, "?&")) in_parameter = parameter_allows_at_sign(at + 1);
        if (*at == '@' && !in_parameter) last = at;
    }
    return last;
}

static bool is_socket_url(const char *url) {
    return strncasecmp(url, "unix:", 5) == 0 || strncasecmp(url, "unix//", 6) == 0 ||
           strncasecmp(url, "redis+unix:", 11) == 0;
}

/* Returns true if an '@' in the URL is part of a file name. */
static bool is_local(const char *url) {
    if (!is_socket_url(url))
        return strncmp(url, "file:", 5) == 0 || strncmp(url, "dir:", 4) == 0 ||
               strncmp(url, "sqlite:", 7) == 0;

    /* With mistyped slashes, ":password@" or "password@/" is in the place of the socket's path. */
    const char *path = strpbrk(url, ":/") + 1;
    const char *at_sign = last_at_sign(path);
    return !at_sign || (at_sign[1] != '/' && !memchr(path, ':', (size_t)(at_sign - path)));
}

const char *redact_userinfo_end(const char *scheme, const char *authority) {
    return is_local(scheme) && *authority == '/' ? NULL : last_at_sign(authority);
}

const char *redact_invalid_host(const char *at) {
    for (;; at++) {
        if (*at == '[') {
            at++;
            while (is_word_char(*at) || *at == ':')
                at++;
            if (*at == ']') at++;
        }
        while (is_word_char(*at) || (unsigned char)*at >= 0x80)
            at++;

        const char *host_end = at;
        if (*at == ':') at += 1 + strspn(at + 1, "0123456789");
        if (!*at || is_one_of(*at, "/?")) return NULL;
        if (*at != ',') return host_end;
    }
}

static void hide_userinfo(struct scan *scan, const char *scheme, const char *from, const char *to) {
    const char *user_end = from;
    while (is_word_char(*user_end) && strncasecmp(user_end, "%3a", 3) != 0)
        user_end++;

    /* redis-cli reads "word@host" as a password. The word is a user only for PostgreSQL, or if
     * the password is in a file. */
    bool user_only = from + strcspn(from, ":,") > to && *user_end != '%';
    bool has_file = strstr(to, "?password-file=") || strstr(to, "&password-file=");
    if (user_only && (has_file || word_contains(scheme, "postgres"))) return;
    hide(scan, *user_end == ':' ? user_end + 1 : from, to);
}

static void hide_authority(struct scan *scan, const char *scheme, const char *authority) {
    const char *at_sign = redact_userinfo_end(scheme, authority);
    if (at_sign) hide_userinfo(scan, scheme, authority, at_sign);

    /* For example "user:password" without a host, or "host -a password". */
    const char *hosts = at_sign ? at_sign + 1 : authority;
    const char *invalid = redact_invalid_host(hosts);
    if (!invalid) return;

    const char *after_port = invalid + strspn(invalid, ":0123456789");
    bool is_resource = scan->allow_resource && *after_port == '#' && invalid != hosts;
    if (!is_resource) hide(scan, invalid + 1, strchr(invalid, 0));
}

/* Another program's URL may be a lock name, so only a well-formed password counts. */
static void hide_foreign_password(struct scan *scan, const char *authority) {
    const char *at_sign = memrchr(authority, '@', strcspn(authority, "/"));
    const char *colon = strchr(authority, ':');
    if (at_sign && colon && colon < at_sign) hide(scan, colon + 1, at_sign);
}

/* Handles a URL whose "://" is missing or mistyped. */
static void hide_mistyped_password(struct scan *scan, const char *url) {
    const char *separator = url + strcspn(url, ":/");
    const char *rest = separator + strspn(separator, ":/");
    if (is_local(url) || strncmp(separator, "://", 3) == 0) return;

    char key[KEY_SIZE];
    const char *keywords = rest + strspn(rest, SPACES);
    if (word_contains(url, "postgres") && read_key(keywords, key) && *key) return;

    /* In "password@host:port", the first separator follows the password. */
    bool has_scheme = !memchr(url, '@', (size_t)(separator - url));
    if (!has_scheme && !read_key(url, key)) rest = url;

    const char *at_sign = last_at_sign(rest);
    if (at_sign) hide(scan, rest, at_sign);
}

static void scan_text(struct scan *scan, bool is_url) {
    const char *first_separator = strpbrk(scan->text, ":/");
    bool names_service = false;
    if (is_url) hide_mistyped_password(scan, scan->text);

    for (const char *at = scan->text; (at = strpbrk(at, ":/")); at++) {
        const char *scheme = word_start(scan->text, at);
        bool is_socket = is_socket_url(scheme);
        bool service = is_socket || redact_is_service(scheme);
        names_service |= service && *at == ':';

        if (strncmp(at, "://", 3) != 0) {
            if (is_socket || (service && at[1] == '/')) hide_mistyped_password(scan, scheme);
        } else if (service || (is_url && at == first_separator)) {
            hide_authority(scan, scheme, at + 3);
        } else {
            hide_foreign_password(scan, at + 3);
        }

        bool lacks_colon = at == scan->text || !is_one_of(at[-1], ":/");
        if (lacks_colon && strncmp(at, "//", 2) == 0) hide_foreign_password(scan, at + 2);
    }
    hide_parameters(scan, is_url || names_service);
}

static char *redact(struct scan scan, bool is_url) {
    size_t length = strlen(scan.text);
    scan.hidden = calloc(length + 1, sizeof(bool));
    char *copy = scan.hidden ? malloc(3 * length + 1) : NULL;

    if (copy) {
        char *to = copy;
        scan_text(&scan, is_url);
        for (size_t i = 0; i < length; i++) {
            if (!scan.hidden[i])
                *to++ = scan.text[i];
            else if (!scan.hidden[i + 1])
                to = stpcpy(to, "***");
        }
        *to = 0;
    }
    free(scan.hidden);
    return copy;
}

char *redact_url(const char *url) {
    return redact((struct scan){.text = url}, true);
}

char *redact_url_with_resource(const char *text) {
    return redact((struct scan){.text = text, .allow_resource = true}, true);
}

char *redact_text(const char *text) {
    return redact((struct scan){.text = text, .allow_resource = true}, false);
}

bool redact_finds_secret(const char *text) {
    struct scan scan = {.text = text, .allow_resource = true};
    scan_text(&scan, false);
    return scan.found;
}

bool redact_is_misplaced(const char *key, const char *value) {
    if (redact_is_secret_key(key)) return false;

    /* The separator is missing in "user=apppassword=x". libpq's options have keys of their own. */
    if (strcmp(key, "options") != 0 && strcasestr(value, "password=")) return true;
    return redact_finds_secret(value);
}

void redact_echo(char *reply, const char *secret) {
    size_t length = secret ? strlen(secret) : 0;
    if (!length) return;

    for (char *at = reply; (at = strstr(at, secret)); at++) {
        bool starts_word = at == reply || !isalnum((unsigned char)at[-1]);
        if (starts_word && !isalnum((unsigned char)at[length])) memset(at, '*', length);
    }
}
