#include "os/certificates.h"
#include "os/process.h"
#include <unistd.h>

const char *certificates_system_store(void) {
    return NULL;
}

const char *certificates_system_bundle(void) {
    static const char *const bundles[] = {
        "/etc/ssl/certs/ca-certificates.crt",                /* Debian, Alpine, Arch */
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* Red Hat, Fedora */
        "/etc/pki/tls/certs/ca-bundle.crt",                  /* Amazon Linux */
        "/etc/ssl/ca-bundle.pem",                            /* SUSE */
        "/etc/ssl/cert.pem",                                 /* macOS, BSD */
    };

    const char *chosen = process_getenv("SSL_CERT_FILE");
    if (chosen || process_getenv("SSL_CERT_DIR")) return chosen;

    for (size_t i = 0; i < sizeof bundles / sizeof *bundles; i++)
        if (access(bundles[i], R_OK) == 0) return bundles[i];
    return NULL;
}
