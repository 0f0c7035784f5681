/* Supports a password-file that can be read only once, for a URL that is opened several times. */
#ifndef PAWL_BASE_PASSWORD_PIPE_H
#define PAWL_BASE_PASSWORD_PIPE_H
#include "base/url.h"

/* Returns true if the URL has such a password-file (fs_is_stream), and a place to embed the
 * password. */
bool password_needs_embedding(const struct url *url);

/* Returns the text of that URL with `password` in place of its password-file, or NULL if memory is
 * exhausted. The caller erases and frees it. */
char *password_embed(const struct url *url, const char *password);
#endif
