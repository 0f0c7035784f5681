/* Decides which parts of a URL may be shown.
 *
 * pawl does not search for the password in a malformed URL, because users paste passwords without
 * escaping them, and a delimiter then proves nothing. Such a URL is never shown at all. The parser
 * (url.c) refuses every URL in which a part of a password could have become a host, a path or the
 * value of another parameter. The fields of a URL that it accepts are therefore public, except the
 * password and the secret parameters:
 *
 *     redis://ana:x@h/0?prefix=p        redis://ana:***@h/0?prefix=p
 *     redis://h?password=x&y=z&db=1     redis://h?password=***&db=1
 *     redis://ana:x/y@h                 ***
 *
 * In the second URL, "&y=z" could be the rest of an unescaped password. After a secret, only the
 * parameters that pawl knows are shown. */
#ifndef PAWL_BASE_REDACT_H
#define PAWL_BASE_REDACT_H
#include "pawl.h"
#include <stdbool.h>

#define REDACTED "***"

/* Returns true if the parameter with this decoded name holds a secret. */
bool redact_is_secret_key(const char *key);

/* Returns true if the text looks like a URL or another connection string with a password. */
bool redact_has_password(const char *text);

/* Returns PAWL_EINVALID if a path is such a string. Later errors would quote the path. */
int redact_check_path(const char *path, pawl_error *error);

/* Returns true if the text as a whole looks like the URL of a lock service, or like another
 * connection string with a password. Names such as "user:ana@example.com" do not. */
bool redact_is_connection_string(const char *text);

/* Returns true if a decoded field that is not secret contains credentials, as in "h;password=x".
 * `key` is the name of the parameter, or "" for another field. */
bool redact_is_misplaced(const char *key, const char *value);

/* Overwrites each occurrence of `secret` (NULL allowed) as a whole word in a server's reply. */
void redact_echo(char *reply, const char *secret);
#endif
