#include "os/certificates.h"
#include <stdlib.h>
#include <unistd.h>

/* Like OpenSSL, a set-user-ID program does not let its caller choose whom to trust. */
static const char *trusted_getenv(const char *name) {
    return getuid() == geteuid() && getgid() == getegid() ? getenv(name) : NULL;
}

const char *certificates_home(void) {
    return trusted_getenv("HOME");
}

const char *certificates_system_directory(void) {
    const char *directory = trusted_getenv("SSL_CERT_DIR");
    return directory && *directory ? directory : NULL;
}

const char *certificates_system_bundle(void) {
    static const char *const bundles[] = {
        "/etc/ssl/certs/ca-certificates.crt",                /* Debian, Alpine, Arch */
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* Red Hat, Fedora */
        "/etc/pki/tls/certs/ca-bundle.crt",                  /* Amazon Linux */
        "/etc/ssl/ca-bundle.pem",                            /* SUSE */
        "/etc/ssl/cert.pem",                                 /* macOS, BSD */
    };

    const char *chosen = trusted_getenv("SSL_CERT_FILE");
    if (chosen || trusted_getenv("SSL_CERT_DIR")) return chosen;

    for (size_t i = 0; i < sizeof bundles / sizeof *bundles; i++)
        if (access(bundles[i], R_OK) == 0) return bundles[i];
    return NULL;
}
