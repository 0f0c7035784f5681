/* Passwords that can change while a client is open. A backend reads the password for each login. */
#ifndef PAWL_BASE_PASSWORD_H
#define PAWL_BASE_PASSWORD_H
#include "base/error.h"
#include <string.h>

#define PASSWORD_SIZE 8192 /* access tokens of cloud providers take a few kilobytes */
#define PASSWORD_PATH_SIZE 1024

/* A copy of a source is valid for as long as its URL. A zeroed source supplies no password. */
struct password_source {
    char file[PASSWORD_PATH_SIZE];
    struct password_buffer *current; /* what password_set has stored, or NULL; the URL owns it */
};

struct password_buffer {
    char text[PASSWORD_SIZE];
};

static inline void password_erase(struct password_buffer *buffer) {
    explicit_bzero(buffer, sizeof *buffer);
}

/* Declares a buffer that is erased when it goes out of scope. */
#define AUTO_PASSWORD __attribute__((cleanup(password_erase))) struct password_buffer

/* Sets url->password_source from the parameter password-file or from `password`, which may be NULL,
 * and stores the current password in url->password. */
struct url;
int password_attach(struct url *url, const char *password, pawl_error *error);

/* Replaces the `password` of password_attach, unless `text` is NULL. Thread-safe. */
int password_set(const struct url *url, const char *text, pawl_error *error);

/* Returns the current password, or `fallback` if the source has none at the moment. */
const char *password_read(const struct password_source *source, const char *fallback,
                          struct password_buffer *buffer);
#endif
