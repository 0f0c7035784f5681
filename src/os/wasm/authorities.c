/* The host finds the system's authorities, also those in the stores of macOS and Windows. */
#include "os/certificates.h"
#include "os/process.h"
#include "os/wasm/host.h"

const char *certificates_system_store(void) {
    return NULL;
}

const char *certificates_system_bundle(void) {
    const char *chosen = process_getenv("SSL_CERT_FILE");
    return chosen || process_getenv("SSL_CERT_DIR") ? chosen : HOST_SYSTEM_AUTHORITIES;
}
