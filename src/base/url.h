/* Parses backend URLs, which have one of these forms:
 *
 *     scheme:path[?key=value&...]
 *     postgresql:keyword=value ...[?key=value&...]
 *     scheme://[user[:password]@]host[:port][,host...][/path][?key=value&...]
 *
 * All components are percent-decoded, except `rest` and `redacted`. The spellings of other clients
 * are translated first (url_alias.h), so backends see only pawl's own.
 *
 * Messages may quote every field except `rest`, `password`, secret parameters, and a user that is
 * not public (redact.h). */
#ifndef PAWL_BASE_URL_H
#define PAWL_BASE_URL_H
#include "base/error.h"
#include "base/password.h"
#include <stdbool.h>
#include <stdint.h>

struct url_host {
    char *host; /* without the brackets of IPv6 */
    int port;   /* 0 if absent */
};
struct url_param {
    char *key;
    char *value;
    bool read;
};
struct url {
    char *redacted;  /* the URL with secrets replaced by ***, for messages */
    bool has_secret; /* `redacted` omits something */
    char *scheme;
    char *rest;                             /* the raw text after "scheme:", including secrets */
    char *user;                             /* NULL if absent */
    bool user_is_public;                    /* false if `user` may be a password */
    char *password;                         /* NULL if absent */
    struct password_source password_source; /* set by password_attach */
    struct url_host *hosts;
    size_t n_hosts;
    char *path;     /* excludes the '/' that ends the host list; "" if absent, or with keywords */
    bool authority; /* the scheme is followed by "//" */
    struct url_param *params;
    size_t n_params;
    int64_t connect_timeout_ms; /* 0 if absent. PostgreSQL reads its own, through libpq. */
    struct resolver *resolver;  /* shares the lookups of this client's connections (lookup.h) */
};

/* The value of connect_timeout=0, which means "no limit" in other clients. */
#define CONNECT_TIMEOUT_MAX_MS (INT64_C(24) * 3600 * 1000)

/* Returns PAWL_EINVALID if `text` is malformed or has no scheme. The error does not quote it. Free
 * *ret with url_free. */
int url_parse(const char *text, struct url **ret, pawl_error *error);

/* Erases the secrets and frees the URL. NULL is ignored. */
void url_free(struct url *url);

/* Returns the URL as it may be shown: unchanged if it has no secret, with *** in place of each
 * secret, or only *** if it is malformed. The caller frees it. Returns NULL without memory. */
char *url_redact(const char *text);

/* Returns the value of a parameter and marks it as read. Returns NULL if it is absent. */
const char *url_param(const struct url *url, const char *key);

/* Returns PAWL_EINVALID if any parameter has not been read with url_param. */
int url_reject_unknown_params(const struct url *url, pawl_error *error);

/* Parses and decodes "key=value&key=value". Free *ret with url_free_params. */
int url_parse_params(const char *text, struct url_param **ret, size_t *ret_n);
void url_free_params(struct url_param *params, size_t n);

/* Appends `text` to the string in `buffer`. Percent-encodes all bytes except ASCII letters, digits
 * and those in `keep`. Returns false and appends nothing if the result does not fit. */
bool url_escape(char *buffer, size_t size, const char *text, size_t length, const char *keep);
#endif
