#include "base/url.h"
#include "base/percent.h"
#include "base/redact.h"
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
static int decode_error(const struct url *url, const char *component, pawl_error *error) {
    if (errno == ENOMEM) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return error_set(error, PAWL_EINVALID, NULL, "url %s: bad %%XX in %s", url->redacted,
                     component);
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
            return error_set(error, PAWL_EINVALID, NULL, "url %s: '[' without ']'", url->redacted);
        from++;
        if (host_end + 1 < to && host_end[1] == ':')
            port = host_end + 2;
        else if (host_end + 1 < to)
            return error_set(error, PAWL_EINVALID, NULL, "url %s: unexpected text after ']'",
                             url->redacted);
    } else {
        host_end = find_or_end(from, to, ':');
        if (host_end < to) port = host_end + 1;
    }

    struct url_host host = {.host = decode_range(from, host_end)};
    if (!host.host) return decode_error(url, "a host", error);
    if (port) {
        char text[8];
        if (to - port >= (long)sizeof text) port = to;
        snprintf(text, sizeof text, "%.*s", (int)(to - port), port);
        if (parse_port(text, &host.port)) {
            free(host.host);
            return error_set(error, PAWL_EINVALID, NULL,
                             "url %s: the port must be a number from 1 to 65535", url->redacted);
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
static int check_userinfo(const struct url *url, const char *text, const char *from,
                          const char *at_sign, pawl_error *error) {
    const char *delimiter = from + strcspn(from, "@/?#[]");
    const char *comma = find_or_end(from, at_sign, ',');
    const char *last_comma = memrchr(from, ',', (size_t)(at_sign - from));
    if (last_comma &&
        (find_or_end(from, last_comma, '@') < last_comma || begins_with_host(from, comma)))
        return error_set(
            error, PAWL_EINVALID, NULL,
            "url %s: a second user or password starts at character %d; give them once, before the "
            "first host (inside them, write ',' as %%2C and '@' as %%40)",
            url->redacted, (int)(last_comma - text) + 2);
    if (delimiter >= at_sign) return PAWL_OK;
    return error_set(
        error, PAWL_EINVALID, NULL,
        "url %s: character %d is an unescaped '%c' in the user or password; write it as %%%02X%s",
        url->redacted, (int)(delimiter - text) + 1, *delimiter, (unsigned)*delimiter,
        find_or_end(from, at_sign, '/') < at_sign ? " (or write an '@' after the host as %40)"
                                                  : "");
}

static int parse_authority(struct url *url, const char *from, const char *to, pawl_error *error) {
    const char *at_sign = memrchr(from, '@', (size_t)(to - from));
    if (at_sign) {
        const char *colon = find_or_end(from, at_sign, ':');
        if (colon > from) url->user = decode_range(from, colon);
        if (colon < at_sign) url->password = decode_range(colon + 1, at_sign);
        if ((colon > from && !url->user) || (colon < at_sign && !url->password))
            return decode_error(url, "the user or password (write % as %25, @ as %40)", error);
        from = at_sign + 1;
    }

    bool is_list = find_or_end(from, to, ',') < to;
    for (int position = 1; from < to || (is_list && from == to); position++) {
        const char *stop = find_or_end(from, to, ',');
        if (is_list && (from == stop || *from == ':'))
            return error_set(error, PAWL_EINVALID, NULL, "url %s: host %d of the list is empty",
                             url->redacted, position);
        int code = add_host(url, from, stop, error);
        if (code) return code;
        if (stop == to) break;
        from = stop + 1;
    }
    return PAWL_OK;
}

/* A parameter name that was redacted may be the rest of a password with an unescaped '&'. */
static const char *shown_key(const struct url *url, const char *key) {
    return strstr(url->redacted, key) ? key : "***";
}

/* Returns true if redaction hides a part of the path of a server's URL. */
static bool has_hidden_path(const struct url *url) {
    if (!redact_is_service(url->scheme)) return false;

    /* A valid password such as "secret==" resembles a parameter, and hides all that follows it. */
    if (url->password && !strchr(url->redacted, '@')) return false;

    const char *path = url->rest;
    if (url->authority) path += 2 + strcspn(path + 2, "/?");
    return !memmem(url->redacted, strlen(url->redacted), path, strcspn(path, "?"));
}

/* Fields other than the password are sent to resolvers and servers, and appear in messages. */
static bool has_misplaced_secret(const struct url *url) {
    if (url->user && redact_finds_secret(url->user)) return true;
    for (size_t i = 0; i < url->n_hosts; i++)
        if (redact_finds_secret(url->hosts[i].host)) return true;

    /* libpq's keyword form has other fields, which the PostgreSQL backend checks. */
    if (!url->authority && strncmp(url->scheme, "postgres", 8) == 0) return false;

    for (size_t i = 0; i < url->n_params; i++) {
        const struct url_param *param = &url->params[i];
        if (redact_is_misplaced(param->key, param->value)) return true;
    }
    return has_hidden_path(url) || redact_finds_secret(url->path);
}

static int refuse_misplaced_secret(const struct url *url, pawl_error *error) {
    return error_set(error, PAWL_EINVALID, NULL,
                     "url %s: a password is inside another field; write %s://USER:PASSWORD@HOST",
                     url->redacted, url->scheme);
}

static int refuse_repeated_key(const struct url *url, const char *key, pawl_error *error) {
    /* SQLAlchemy lists several servers in this way. */
    if (strcmp(key, "host") == 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: parameter 'host' is given twice; write several servers as "
                         "%s://HOST1:PORT,HOST2:PORT",
                         url->redacted, url->scheme);

    return error_set(error, PAWL_EINVALID, NULL, "url %s: parameter '%s' is given twice",
                     url->redacted, shown_key(url, key));
}

static int parse_components(struct url *url, const char *text, pawl_error *error) {
    const char *end = text + strlen(text);
    const char *colon = text;
    while (isalnum((unsigned char)*colon) || *colon == '+' || *colon == '-' || *colon == '.')
        colon++;
    if (colon == text || *colon != ':' || !isalpha((unsigned char)*text))
        return error_set(error, PAWL_EINVALID, NULL,
                         "url '%s' has no scheme: write file:DIR, redis://HOST, postgresql:%s, ...",
                         url->redacted, *colon == '=' ? "KEY=VALUE" : "//HOST");
    url->scheme = strndup(text, (size_t)(colon - text));
    const char *from = colon + 1;
    const char *query = find_or_end(from, end, '?');
    url->rest = strdup(from);
    if (!url->scheme || !url->rest) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    if (strncmp(from, "//", 2) == 0) {
        const char *slash = find_or_end(from + 2, query, '/');
        const char *at_sign = redact_userinfo_end(text, from + 2);
        url->authority = true;
        int code = at_sign ? check_userinfo(url, text, from + 2, at_sign, error) : PAWL_OK;
        if (code == PAWL_OK) code = parse_authority(url, from + 2, slash, error);
        if (code) return code;
        if (redact_invalid_host(at_sign ? at_sign + 1 : from + 2))
            return error_set(
                error, PAWL_EINVALID, NULL,
                "url %s: invalid host name; write %s://USER:PASSWORD@HOST:PORT?KEY=VALUE",
                url->redacted, url->scheme);
        from = slash < query ? slash + 1 : query;
    }

    url->path = decode_range(from, query);
    if (!url->path) return decode_error(url, "the path", error);
    int code = query < end ? url_parse_params(query + 1, &url->params, &url->n_params) : PAWL_OK;
    if (code == PAWL_EINTERNAL) return error_set(error, code, NULL, "out of memory");
    if (code)
        return error_set(error, code, NULL,
                         "url %s: parameters must have the form key=value&key=value",
                         url->redacted);

    for (size_t i = 0; i < url->n_params; i++)
        for (size_t j = 0; j < i; j++)
            if (strcmp(url->params[i].key, url->params[j].key) == 0)
                return refuse_repeated_key(url, url->params[i].key, error);
    return has_misplaced_secret(url) ? refuse_misplaced_secret(url, error) : PAWL_OK;
}

static int parse_literally(const char *text, struct url **ret, pawl_error *error) {
    struct url *url = calloc(1, sizeof *url);
    if (url) url->redacted = redact_url(text);
    if (!url || !url->redacted) {
        free(url);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    int code = url_reject_foreign_form(url->redacted, error);
    if (code == PAWL_OK) code = parse_components(url, text, error);
    if (code) {
        url_free(url);
        return code;
    }

    *ret = url;
    return PAWL_OK;
}

static void free_secret(char *secret) {
    if (secret) explicit_bzero(secret, strlen(secret));
    free(secret);
}

int url_parse(const char *text, struct url **ret, pawl_error *error) {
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

void url_free(struct url *url) {
    if (!url) return;
    free(url->redacted);
    free(url->scheme);
    free_secret(url->rest);
    free(url->user);
    free_secret(url->password);

    for (size_t i = 0; i < url->n_hosts; i++)
        free(url->hosts[i].host);
    free(url->hosts);
    free(url->path);
    url_free_params(url->params, url->n_params);
    free(url);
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
    for (size_t i = 0; i < url->n_params; i++)
        if (!url->params[i].read)
            return error_set(error, PAWL_EINVALID, NULL,
                             "url %s: the %s backend has no parameter '%s'", url->redacted,
                             url->scheme, shown_key(url, url->params[i].key));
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
