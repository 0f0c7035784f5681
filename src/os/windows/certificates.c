#include "os/certificates.h"
#include "os/fs.h"
#include "os/process.h"
#include "os/windows/win32.h"
#include <shlobj.h>
#include <stdio.h>

const char *certificates_system_bundle(void) {
    return process_getenv("SSL_CERT_FILE");
}

const char *certificates_system_directory(void) {
    return process_getenv("SSL_CERT_DIR");
}

const char *certificates_system_store(void) {
    return certificates_system_bundle() || certificates_system_directory()
               ? NULL
               : "org.openssl.winstore:";
}

bool certificates_user_lacks(const char *path, bool reads_home) {
    (void)reads_home;
    char suffix[64], full_path[PATH_MAX];
    snprintf(suffix, sizeof suffix, "/%s", path);
    if (win32_folder(CSIDL_APPDATA, suffix, full_path) && fs_is_readable(full_path)) return false;
    return errno == ENOENT;
}
