/* Finds the system's trusted CA certificates.
 *
 * OpenSSL looks only in a directory that was chosen when it was built. A library that is bundled
 * with pawl runs on distributions that keep their certificates elsewhere. */
#ifndef PAWL_OS_CERTIFICATES_H
#define PAWL_OS_CERTIFICATES_H
#include "os/fs.h"
#include <stdbool.h>

/* Returns the path of a PEM bundle: SSL_CERT_FILE, or else the distribution's. Returns NULL if only
 * SSL_CERT_DIR is set, or if the system has no bundle. */
const char *certificates_system_bundle(void);

/* Returns SSL_CERT_DIR, or NULL if it is unset or empty. */
const char *certificates_system_directory(void);

/* Refuses unsafe values of those two variables, which OpenSSL also reads itself. */
static inline int certificates_check_variables(pawl_error *error) {
    int code = fs_check_drive("SSL_CERT_FILE", certificates_system_bundle(), error);
    return code ? code : fs_check_drive("SSL_CERT_DIR", certificates_system_directory(), error);
}

/* Returns the URI with which OpenSSL opens the system's store. Returns NULL if the system keeps its
 * certificates in files, or if one of those variables is set. */
const char *certificates_system_store(void);

/* Returns true only if the user's settings certainly have no file `path`. For
 * "postgresql/root.crt", that is ~/.postgresql/root.crt, or %APPDATA%\postgresql\root.crt on
 * Windows. With `reads_home`, $HOME takes precedence over passwd. */
bool certificates_user_lacks(const char *path, bool reads_home);
#endif
