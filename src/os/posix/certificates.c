#include "os/certificates.h"
#include "os/process.h"
#include <errno.h>
#include <limits.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

bool certificates_user_lacks(const char *path, bool reads_home) {
    char full_path[PATH_MAX], buffer[4096];
    struct passwd entry, *user = NULL;
    const char *home = reads_home ? process_getenv("HOME") : NULL;

    if (!home || !*home) {
        if (getpwuid_r(geteuid(), &entry, buffer, sizeof buffer, &user) == ERANGE) return false;
        if (!user) return true;
        home = user->pw_dir;
    }
    snprintf(full_path, sizeof full_path, "%s/.%s", home, path);
    return lstat(full_path, &(struct stat){0}) != 0 && (errno == ENOENT || errno == ENOTDIR);
}

const char *certificates_system_directory(void) {
    const char *directory = process_getenv("SSL_CERT_DIR");
    return directory && *directory ? directory : NULL;
}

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
