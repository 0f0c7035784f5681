/* Passwords that can change while a client is open. A backend reads the password for each login. */
#ifndef PAWL_BASE_PASSWORD_H
#define PAWL_BASE_PASSWORD_H
#include "base/error.h"
#include <string.h>

#define PASSWORD_SIZE 8192 /* access tokens of cloud providers take a few kilobytes */
#define PASSWORD_PATH_SIZE 1024

/* A source owns no memory and can be copied. A zeroed source supplies no password. */
struct password_source {
    char file[PASSWORD_PATH_SIZE];
    pawl_password_fn *callback;
    void *data;
};

struct password_buffer {
    char text[PASSWORD_SIZE];
};

static inline void password_erase(struct password_buffer *buffer) {
    explicit_bzero(buffer, sizeof *buffer);
}

/* Declares a buffer that is erased when it goes out of scope. */
#define AUTO_PASSWORD __attribute__((cleanup(password_erase))) struct password_buffer

/* Sets url->password_source from the parameter password-file, the callback or the first password,
 * and stores the current password in url->password. The last two are optional. */
struct url;
int password_attach(struct url *url, pawl_password_fn *callback, void *data, const char *first,
                    pawl_error *error);

/* Replaces the first password of password_attach, unless `text` is NULL. Thread-safe. */
int password_set(const struct url *url, const char *text, pawl_error *error);

/* Returns the current password, or `fallback` if the source has none at the moment. */
const char *password_read(const struct password_source *source, const char *fallback,
                          struct password_buffer *buffer);
#endif
