#include "base/url.h"
#include "base/duration.h"
#include "base/lookup.h"
#include "base/percent.h"
#include "base/redact.h"
#include "base/text.h"
#include "base/url_alias.h"
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Returns a decoded copy of [from, to). On failure returns NULL and sets errno to ENOMEM, or to
 * EINVAL for a malformed escape or %00. */
static char *decode_range(const char *from, const char *to) {
    size_t length = (size_t)(to - from);
    char *copy = malloc(length + 1);
    if (!copy) return NULL;
    if (percent_decode(copy, length + 1, from, length, PERCENT_ANY_CASE)) return copy;

    free(copy);
    errno = EINVAL;
    return NULL;
}

/* Reports a failure of decode_range, based on errno. */
static int decode_error(const char *component, pawl_error *error) {
    if (errno == ENOMEM) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return error_set(error, PAWL_EINVALID, NULL, "invalid URL: bad %%XX in %s", component);
}

static void free_secret(char *secret) {
    if (secret) explicit_bzero(secret, strlen(secret));
    free(secret);
}

static const char *find_or_end(const char *from, const char *to, char byte) {
    const char *cursor = memchr(from, byte, (size_t)(to - from));
    return cursor ? cursor : to;
}

void url_free_params(struct url_param *params, size_t n) {
    for (size_t i = 0; i < n; i++) {
        if (redact_is_secret_key(params[i].key))
            explicit_bzero(params[i].value, strlen(params[i].value));
        free(params[i].key);
        free(params[i].value);
    }
    free(params);
}

int url_parse_params(const char *text, struct url_param **ret, size_t *ret_n) {
    struct url_param *params = NULL;
    size_t n = 0;
    for (const char *cursor = text, *end = text + strlen(text); cursor < end;) {
        const char *stop = find_or_end(cursor, end, '&');
        const char *equals = find_or_end(cursor, stop, '=');
        struct url_param *grown = realloc(params, (n + 1) * sizeof *params);
        if (!grown) {
            url_free_params(params, n);
            return PAWL_EINTERNAL;
        }
        params = grown;
        params[n] =
            (struct url_param){.key = decode_range(cursor, equals),
                               .value = decode_range(equals < stop ? equals + 1 : stop, stop)};
        if (!params[n].key || !params[n].value || !*params[n].key) {
            int code = (!params[n].key || !params[n].value) && errno == ENOMEM ? PAWL_EINTERNAL
                                                                               : PAWL_EINVALID;
            free(params[n].key);
            free(params[n].value);
            url_free_params(params, n);
            return code;
        }
        n++;
        cursor = stop < end ? stop + 1 : end;
    }

    *ret = params;
    *ret_n = n;
    return PAWL_OK;
}

static int parse_port(const char *text, int *ret) {
    char *end;
    long n = strtol(text, &end, 10);
    if (!isdigit((unsigned char)*text) || *end || n < 1 || n > 65535) return PAWL_EINVALID;
    *ret = (int)n;
    return PAWL_OK;
}

static int add_host(struct url *url, const char *from, const char *to, pawl_error *error) {
    const char *host_end;
    const char *port = NULL;
    if (from < to && *from == '[') {
        host_end = find_or_end(from, to, ']');
        if (host_end == to)
            return error_set(error, PAWL_EINVALID, NULL, "invalid URL: '[' without ']'");
        from++;
        if (host_end + 1 < to && host_end[1] == ':')
            port = host_end + 2;
        else if (host_end + 1 < to)
            return error_set(error, PAWL_EINVALID, NULL, "invalid URL: unexpected text after ']'");
    } else {
        host_end = find_or_end(from, to, ':');
        if (host_end < to) port = host_end + 1;
    }

    struct url_host host = {.host = decode_range(from, host_end)};
    if (!host.host) return decode_error("a host", error);
    if (port) {
        char text[8];
        if (to - port >= (long)sizeof text) port = to;
        snprintf(text, sizeof text, "%.*s", (int)(to - port), port);
        if (parse_port(text, &host.port)) {
            free(host.host);
            return error_set(error, PAWL_EINVALID, NULL,
                             "invalid URL: the port must be a number from 1 to 65535");
        }
    }

    struct url_host *grown = realloc(url->hosts, (url->n_hosts + 1) * sizeof *grown);
    if (!grown) {
        free(host.host);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    url->hosts = grown;
    url->hosts[url->n_hosts++] = host;
    return PAWL_OK;
}

/* Returns whether the text before the first comma is a host rather than credentials. A password may
 * contain an unescaped comma, unless the part before it could be a port. */
static bool begins_with_host(const char *from, const char *comma) {
    const char *colon = find_or_end(from, comma, ':');
    return *from == '[' || colon == comma || colon + 1 + strspn(colon + 1, "0123456789") == comma;
}

/* Rejects unescaped characters in user:password that other URL parsers would treat as
 * delimiters. */
static int check_userinfo(const char *text, const char *from, const char *at_sign,
                          pawl_error *error) {
    const char *delimiter = from + strcspn(from, "@/?#[]");
    const char *comma = find_or_end(from, at_sign, ',');
    const char *last_comma = memrchr(from, ',', (size_t)(at_sign - from));
    if (last_comma &&
        (find_or_end(from, last_comma, '@') < last_comma || begins_with_host(from, comma)))
        return error_set(error, PAWL_EINVALID, NULL,
                         "invalid URL: a second user or password starts at character %d; give them "
                         "once, before the "
                         "first host (inside them, write ',' as %%2C and '@' as %%40)",
                         (int)(last_comma - text) + 2);
    if (delimiter >= at_sign) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL,
                     "invalid URL: character %d is an unescaped '%c' in the user or password; "
                     "write it as %%%02X%s",
                     (int)(delimiter - text) + 1, *delimiter, (unsigned)*delimiter,
                     find_or_end(from, at_sign, '/') < at_sign
                         ? " (or write an '@' after the host as %40)"
                         : "");
}

static int parse_authority(struct url *url, const char *from, const char *to, pawl_error *error) {
    const char *at_sign = memrchr(from, '@', (size_t)(to - from));
    if (at_sign) {
        const char *colon = find_or_end(from, at_sign, ':');
        if (colon > from) url->user = decode_range(from, colon);
        if (colon < at_sign) url->password = decode_range(colon + 1, at_sign);
        if ((colon > from && !url->user) || (colon < at_sign && !url->password))
            return decode_error("the user or password (write % as %25, @ as %40)", error);
        from = at_sign + 1;
    }

    bool is_list = find_or_end(from, to, ',') < to;
    for (int position = 1; from < to || (is_list && from == to); position++) {
        const char *stop = find_or_end(from, to, ',');
        if (is_list && (from == stop || *from == ':'))
            return error_set(error, PAWL_EINVALID, NULL,
                             "invalid URL: host %d of the list is empty", position);
        int code = add_host(url, from, stop, error);
        if (code) return code;
        if (stop == to) break;
        from = stop + 1;
    }
    return PAWL_OK;
}

/* --- Refusing URLs that could reveal a password (see redact.h) --- */

#define SPACES " \t\r\n\f\v"

/* The parameters whose value is free text, and may contain '@'. */
#define TEXT_KEYS                                                                                  \
    "application_name cacert cert dbname host key oauth_* options owner passfile password-file "   \
    "prefix sentinel-user server-name service sslc* sslkey sslrootcert user while"

/* The parameters that are shown even after a secret. */
#define KNOWN_KEYS                                                                                 \
    TEXT_KEYS " advisory-key connect_timeout db hostaddr pooler port socket sslmode tls token"

/* Any other secret key is a guess, and may itself contain the password, as in "password:x". */
#define EXACT_SECRET_KEYS "password sslpassword sentinel-password"

static bool is_local(const struct url *url) {
    return url_matches("file dir mem", url->scheme);
}

static bool has_keywords(const struct url *url) {
    return !url->authority && url_matches("postgres postgresql", url->scheme);
}

/* Returns the last '@' that is not in the value of a text parameter or a secret, or NULL. It ends
 * the user and password, even if they contain an unescaped '/' or '?'. */
static const char *last_at_sign(const char *text) {
    const char *query = strchrnul(text, '?');
    const char *last = memrchr(text, '@', (size_t)(query - text));

    for (const char *from = query, *to; *from; from = to) {
        char key[64];
        to = strchrnul(++from, '&');
        const char *equals = find_or_end(from, to, '=');
        snprintf(key, sizeof key, "%.*s", (int)(equals - from), from);
        bool is_text =
            url_matches(TEXT_KEYS " ApplicationName ssl_*", key) || redact_is_secret_key(key);

        const char *at_sign = memrchr(from, '@', (size_t)((is_text ? equals : to) - from));
        if (at_sign) last = at_sign;
    }
    return last;
}

/* Returns whether every '@' after the scheme is part of a file name or a keyword's value. */
static bool has_no_userinfo(const struct url *url) {
    const char *path = url->authority ? url->rest + strlen("//") : url->rest;
    const char *at_sign = last_at_sign(path);
    if (!at_sign || has_keywords(url)) return true;
    if (url->authority && *path != '/') return false;
    if (is_local(url)) return true;

    /* With mistyped slashes, ":password@" or "password@/" is in the place of a socket's path. */
    return url_matches("unix redis+unix", url->scheme) && at_sign[1] != '/' &&
           !memchr(path, ':', (size_t)(at_sign - path));
}

/* A pasted command line, such as "host -a password", would send the password to a resolver. `hosts`
 * is still percent-encoded, so "%" is valid. */
static bool has_valid_host_characters(const char *hosts, const char *end) {
    for (; hosts < end; hosts++) {
        unsigned char byte = (unsigned char)*hosts;
        if (byte < 0x80 && !isalnum(byte) && !strchr("_-+.%[]:,", byte)) return false;
    }
    return true;
}

/* Fields other than the password are sent to resolvers and servers, and appear in messages. A
 * secret in one of them would leak, so such a URL is refused. */
static bool has_misplaced_secret(const struct url *url) {
    if (url->user && redact_is_misplaced("", url->user)) return true;
    for (size_t i = 0; i < url->n_hosts; i++)
        if (redact_is_misplaced("", url->hosts[i].host)) return true;

    for (size_t i = 0; i < url->n_params; i++) {
        const struct url_param *param = &url->params[i];
        if (redact_is_misplaced(param->key, param->value)) return true;
        if (!redact_is_secret_key(param->key) && redact_is_connection_string(param->key))
            return true;
    }
    return is_local(url) ? redact_is_connection_string(url->path)
                         : redact_is_misplaced("", url->path);
}

static int refuse_misplaced_secret(pawl_error *error) {
    return error_set(error, PAWL_EINVALID, NULL,
                     "invalid URL: a field contains a password or another URL; check the "
                     "separators, or write SCHEME://USER:PASSWORD@HOST");
}

/* --- Refusing settings that would be lost in another value --- */

#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-.[]"

/* Returns whether the raw text [from, to) contains a separator and "name=", as in "a;ssl=true". A
 * secret can be any text, and other values can be lists. So in a secret, or after a comma or a
 * space, only the name of a TLS setting counts. */
static bool hides_setting(const char *from, const char *to, bool is_secret) {
    for (; from < to; from++) {
        if (!strchr("?&;,#" SPACES, *from)) continue;

        char name[64];
        int length = (int)strspn(from + 1, NAME_CHARACTERS "%");
        if (length == 0 || from + 1 + length >= to || from[1 + length] != '=') continue;

        snprintf(name, sizeof name, "%.*s", length, from + 1);
        if (url_matches("ssl* tls* *ssl *verify* cacert channel_binding require_auth", name))
            return true;
        if (!is_secret && strchr("?&;", *from)) return true;
    }
    return false;
}

static int refuse_hidden_setting(pawl_error *error) {
    return error_set(error, PAWL_EINVALID, NULL,
                     "invalid URL: a value contains another setting; start the parameters with '?' "
                     "and join them with '&', or percent-encode the value");
}

/* --- The redacted form --- */

/* Writes the raw pair [from, to), which starts with its separator. Its value starts at `value`.
 * Once *after_secret is set, a pair may be the rest of an unescaped password. */
static void show_pair(struct text *out, bool *after_secret, const char *key, const char *from,
                      const char *value, const char *to) {
    if (url_matches(EXACT_SECRET_KEYS, key)) {
        text_printf(out, "%.*s" REDACTED, (int)(value - from), from);
        *after_secret = true;
    } else if (redact_is_secret_key(key)) {
        if (!*after_secret) text_printf(out, "%.*s" REDACTED, (int)strspn(from, "?& "), from);
        *after_secret = true;
    } else if (!*after_secret || (value < to && url_matches(KNOWN_KEYS, key))) {
        text_printf(out, "%.*s", (int)(to - from), from);
    }
}

/* A value in libpq's keyword form may use single quotes and backslashes. */
static const char *keyword_value_end(const char *at, const char *end) {
    bool quoted = *at == '\'';
    for (at += quoted; at < end; at++) {
        if (*at == '\\' && at + 1 < end)
            at++;
        else if (quoted && *at == '\'')
            return at + 1;
        else if (!quoted && strchr(SPACES, *at))
            break;
    }
    return at;
}

/* Adds `key` to a list such as " host port ". Returns false if it is there already, because libpq
 * would silently use the last value. All of libpq's keywords together fit in 1024 bytes. */
static bool add_keyword(char *list, size_t size, const char *key) {
    char word[64];
    snprintf(word, sizeof word, " %s ", strcmp(key, "requiressl") == 0 ? "sslmode" : key);
    if (strstr(list, word)) return false;

    snprintf(list + strlen(list), size - strlen(list), "%s", word + 1);
    return true;
}

/* Checks and shows "keyword = value keyword = value". The PostgreSQL backend passes it to libpq. */
static int show_keywords(struct text *out, bool *after_secret, const char *text,
                         pawl_error *error) {
    const char *end = strchrnul(text, '?');
    char seen[1024] = " ";
    for (const char *from = text, *to; from + strspn(from, SPACES) < end; from = to) {
        const char *name = from + strspn(from, SPACES);
        const char *name_end = name;
        while (isalnum((unsigned char)*name_end) || *name_end == '_')
            name_end++;

        const char *equals = name_end + strspn(name_end, SPACES);
        bool is_pair = name < name_end && *equals == '=';
        if (!is_pair && *after_secret) {
            to = name + strcspn(name, SPACES "?");
            continue;
        }
        if (!is_pair)
            return error_set(error, PAWL_EINVALID, NULL,
                             "invalid URL: write postgresql://HOST/DATABASE or "
                             "postgresql:KEY=VALUE KEY=VALUE");

        const char *value = equals + 1 + strspn(equals + 1, SPACES);
        to = keyword_value_end(value, end);
        char *key = strndup(name, (size_t)(name_end - name));
        char *copy = strndup(value + (*value == '\''), (size_t)(to - value) - (*value == '\''));
        int code = key && copy ? PAWL_OK : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        if (!code && redact_is_misplaced(key, copy)) code = refuse_misplaced_secret(error);

        /* In "password= dbname=app", libpq takes the second pair for the value of the first. */
        bool lacks_value =
            equals == name_end && value > equals + 1 && memchr(value, '=', (size_t)(to - value));
        if (!code && *value != '\'' &&
            (lacks_value || hides_setting(equals, to, redact_is_secret_key(key))))
            code = error_set(error, PAWL_EINVALID, NULL,
                             "invalid URL: a value contains another setting; separate keywords "
                             "with spaces, and put an empty or unusual value in single quotes");
        if (!code && !add_keyword(seen, sizeof seen, key))
            code = error_set(error, PAWL_EINVALID, NULL, "invalid URL: keyword '%s' is given twice",
                             *after_secret ? REDACTED : key);
        if (!code) show_pair(out, after_secret, key, from, value, to);
        free(key);
        free_secret(copy);
        if (code) return code;
    }
    return PAWL_OK;
}

/* Returns whether "word@host" names a user. For redis-cli, the word is a password. */
static bool user_is_public(const struct url *url) {
    if (strchr(url->user, ':') && !url->password) return false;
    for (size_t i = 0; i < url->n_params; i++)
        if (strcmp(url->params[i].key, "password-file") == 0) return true;
    return url->password || url_matches("postg* pgsql psql pgx*", url->scheme);
}

static void show_address(struct url *url, struct text *out) {
    const char *from = url->rest;
    if (url->user || url->password) {
        const char *user = from + strlen("//");
        const char *at_sign = strchr(user, '@');
        const char *secret = user;
        url->user_is_public = url->user && user_is_public(url);
        if (!url->user || url->user_is_public) secret += strcspn(user, ":@");
        if (*secret == ':') secret++;

        url->has_secret = secret < at_sign;
        text_printf(out, "%.*s%s", (int)(secret - from), from, url->has_secret ? REDACTED : "");
        from = at_sign;
    }
    text_printf(out, "%.*s", (int)strcspn(from, "?"), from);
}

/* Sets url->redacted and url->has_secret from the fields that the parser has accepted. */
static int build_redacted(struct url *url, pawl_error *error) {
    struct text out = {0};
    bool after_secret = false;
    int code = PAWL_OK;
    text_printf(&out, "%s:", url->scheme);
    if (has_keywords(url))
        code = show_keywords(&out, &after_secret, url->rest, error);
    else
        show_address(url, &out);

    const char *from = strchr(url->rest, '?');
    for (size_t i = 0; !code && i < url->n_params; i++) {
        const char *to = strchrnul(from + 1, '&');
        const char *equals = find_or_end(from, to, '=');
        show_pair(&out, &after_secret, url->params[i].key, from, equals < to ? equals + 1 : to, to);
        from = to;
    }

    url->has_secret |= after_secret;
    url->redacted = text_finish(&out);
    if (!url->redacted) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return code;
}

/* A parameter name that was redacted may be the rest of a password with an unescaped '&'. */
static const char *shown_key(const struct url *url, const char *key) {
    return !url->has_secret || strstr(url->redacted, key) ? key : REDACTED;
}

/* --- Parsing --- */

static int check_repeated_keys(const struct url *url, pawl_error *error) {
    for (size_t i = 0; i < url->n_params; i++) {
        const char *key = url->params[i].key;
        for (size_t j = 0; j < i; j++) {
            if (strcmp(key, url->params[j].key) != 0) continue;

            /* SQLAlchemy lists several servers in this way. */
            if (strcmp(key, "host") == 0)
                return error_set(error, PAWL_EINVALID, NULL,
                                 "invalid URL: parameter 'host' is given twice; write several "
                                 "servers as %s://HOST1:PORT,HOST2:PORT",
                                 url->scheme);
            return error_set(error, PAWL_EINVALID, NULL,
                             "invalid URL: parameter '%s' is given twice", shown_key(url, key));
        }
    }
    return PAWL_OK;
}

static int check_separators(const struct url *url, pawl_error *error) {
    const char *from = strchrnul(url->rest, '?');
    const char *path =
        url->authority ? find_or_end(url->rest + strlen("//"), from, '/') : url->rest;
    if (!is_local(url) && !has_keywords(url) && hides_setting(path, from, false))
        return refuse_hidden_setting(error);

    for (size_t i = 0; i < url->n_params; i++) {
        const char *to = strchrnul(from + 1, '&');
        if (hides_setting(from + 1, to, redact_is_secret_key(url->params[i].key)))
            return refuse_hidden_setting(error);
        from = to;
    }
    return PAWL_OK;
}

static int parse_components(struct url *url, const char *text, pawl_error *error) {
    const char *end = text + strlen(text);
    const char *colon = text;
    while (isalnum((unsigned char)*colon) || *colon == '+' || *colon == '-' || *colon == '.')
        colon++;
    if (colon == text || *colon != ':' || !isalpha((unsigned char)*text))
        return error_set(error, PAWL_EINVALID, NULL,
                         "the URL has no scheme: write file:DIR, redis://HOST, postgresql:%s, ...",
                         *colon == '=' ? "KEY=VALUE" : "//HOST");
    url->scheme = strndup(text, (size_t)(colon - text));
    const char *from = colon + 1;
    const char *query = find_or_end(from, end, '?');
    url->rest = strdup(from);
    if (!url->scheme || !url->rest) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    url->authority = strncmp(from, "//", 2) == 0;
    const char *at_sign = has_no_userinfo(url) ? NULL : last_at_sign(from);
    if (at_sign && !url->authority) return refuse_misplaced_secret(error);
    if (url->authority) {
        const char *slash = find_or_end(from + 2, query, '/');
        int code = at_sign ? check_userinfo(text, from + 2, at_sign, error) : PAWL_OK;
        if (code == PAWL_OK) code = parse_authority(url, from + 2, slash, error);
        if (code) return code;
        if (!has_valid_host_characters(at_sign ? at_sign + 1 : from + 2, slash))
            return error_set(error, PAWL_EINVALID, NULL,
                             "invalid URL: invalid host name; write "
                             "SCHEME://USER:PASSWORD@HOST:PORT?KEY=VALUE");
        from = slash < query ? slash + 1 : query;
    }

    /* libpq's keywords, as in "host=db password=secret", can include the password. They are
     * therefore kept only in `rest`, and the path stays empty. */
    url->path = has_keywords(url) ? strdup("") : decode_range(from, query);
    if (!url->path) return decode_error("the path", error);
    int code = query < end ? url_parse_params(query + 1, &url->params, &url->n_params) : PAWL_OK;
    if (code == PAWL_EINTERNAL) return error_set(error, code, NULL, "out of memory");
    if (code)
        return error_set(error, code, NULL,
                         "invalid URL: parameters must have the form key=value&key=value");

    return has_misplaced_secret(url) ? refuse_misplaced_secret(error) : PAWL_OK;
}

static int parse_literally(const char *text, struct url **ret, pawl_error *error) {
    struct url *url = calloc(1, sizeof *url);
    if (!url) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    int code = url_reject_foreign_form(text, error);
    if (code == PAWL_OK) code = parse_components(url, text, error);
    if (code == PAWL_OK) code = build_redacted(url, error);
    if (code == PAWL_OK) code = check_separators(url, error);
    if (code == PAWL_OK) code = check_repeated_keys(url, error);
    if (code) {
        url_free(url);
        return code;
    }

    *ret = url;
    return PAWL_OK;
}

static int parse_and_translate(const char *text, struct url **ret, pawl_error *error) {
    struct url *url = NULL;
    char *translated = NULL;
    int code = parse_literally(url_skip_api_prefix(text), &url, error);
    if (code == PAWL_OK) code = url_translate(url, &translated, error);
    if (code == PAWL_OK && !translated) {
        *ret = url;
        return PAWL_OK;
    }

    url_free(url);
    if (code) return code;

    code = parse_literally(translated, ret, error);
    free_secret(translated);
    return code;
}

static int parse_connect_timeout(struct url *url, pawl_error *error) {
    if (is_local(url) || url_matches("postgres postgresql", url->scheme)) return PAWL_OK;

    const char *text = url_param(url, "connect_timeout");
    int64_t ms;
    if (!text) return PAWL_OK;
    if (!duration_parse(text, SECOND_MS, &ms) || ms > CONNECT_TIMEOUT_MAX_MS)
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: the connect timeout must be a duration of at most 24 h; write "
                         "it as in connect_timeout=30s",
                         url->redacted);

    url->connect_timeout_ms = ms ? ms : CONNECT_TIMEOUT_MAX_MS;
    return PAWL_OK;
}

int url_parse(const char *text, struct url **ret, pawl_error *error) {
    struct url *url = NULL;
    int code = parse_and_translate(text, &url, error);
    if (code) return code;

    url->resolver = resolver_new();
    code = url->resolver ? parse_connect_timeout(url, error)
                         : error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (code)
        url_free(url);
    else
        *ret = url;
    return code;
}

void url_free(struct url *url) {
    if (!url) return;
    free(url->redacted);
    free(url->scheme);
    resolver_free(url->resolver);
    free_secret(url->rest);
    free(url->user);
    free_secret(url->password);
    if (url->password_source.current) password_erase(url->password_source.current);
    free(url->password_source.current);

    for (size_t i = 0; i < url->n_hosts; i++)
        free(url->hosts[i].host);
    free(url->hosts);
    free(url->path);
    url_free_params(url->params, url->n_params);
    free(url);
}

char *url_redact(const char *text) {
    struct url *url;
    if (url_parse(text, &url, NULL)) return strdup(REDACTED);

    char *shown = strdup(url->has_secret ? url->redacted : text);
    url_free(url);
    return shown;
}

const char *url_param(const struct url *url, const char *key) {
    for (size_t i = 0; i < url->n_params; i++)
        if (strcmp(url->params[i].key, key) == 0) {
            url->params[i].read = true;
            return url->params[i].value;
        }
    return NULL;
}

int url_reject_unknown_params(const struct url *url, pawl_error *error) {
    for (size_t i = 0; i < url->n_params; i++) {
        if (url->params[i].read) continue;

        const char *key = shown_key(url, url->params[i].key);
        const char *advice = "; move the password to the end to see the name, and write an & in "
                             "the password as %26";
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: the %s backend has no parameter '%s'%s", url->redacted,
                         url->scheme, key, key == url->params[i].key ? "" : advice);
    }
    return PAWL_OK;
}

bool url_escape(char *buffer, size_t size, const char *text, size_t length, const char *keep) {
    size_t used = strlen(buffer);
    size_t cursor = used;
    for (size_t i = 0; i < length; i++) {
        unsigned char byte = (unsigned char)text[i];
        bool literal = byte < 128 && (isalnum(byte) || (byte && strchr(keep, byte)));
        if (cursor + (literal ? 1 : 3) >= size) {
            buffer[used] = 0;
            return false;
        }
        if (literal)
            buffer[cursor++] = (char)byte;
        else
            cursor += percent_encode_byte(buffer + cursor, byte);
    }

    buffer[cursor] = 0;
    return true;
}
