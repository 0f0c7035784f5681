/* redact.h: finds the secrets in URLs and connection strings, including malformed ones.
 *
 * This is the only code that decides what is secret. The URL parser uses the same rules, so text
 * that is hidden here never becomes a host name. */
#ifndef PAWL_BASE_REDACT_H
#define PAWL_BASE_REDACT_H
#include <stdbool.h>

/* Returns a copy of a URL with *** in place of everything that may be a secret. The caller frees
 * it. Returns NULL if memory is exhausted. */
char *redact_url(const char *url);

/* Like redact_url, but reads "a:1#b" as host, port and resource rather than user and password. */
char *redact_url_with_resource(const char *text);

/* Like redact_url, for arbitrary text. Only recognizable connection strings are changed, so a
 * name such as "user:ana@example.com" stays as it is. */
char *redact_text(const char *text);

/* Returns true if redact_text would hide something. */
bool redact_finds_secret(const char *text);

/* Returns true if a parameter that is not secret has a secret inside its value. */
bool redact_is_misplaced(const char *key, const char *value);

/* Overwrites each occurrence of `secret` (NULL allowed) as a whole word in a server's reply. */
void redact_echo(char *reply, const char *secret);

/* Returns true if the parameter with this decoded name holds a secret. */
bool redact_is_secret_key(const char *key);

/* Returns true if the scheme names Redis, PostgreSQL or etcd, in any spelling. */
bool redact_is_service(const char *scheme);

/* Returns the '@' that ends "user:password", or NULL. `authority` points after "scheme://". */
const char *redact_userinfo_end(const char *scheme, const char *authority);

/* Returns the first character that is invalid in "host:port,host:port", or NULL. */
const char *redact_invalid_host(const char *hosts);
#endif
