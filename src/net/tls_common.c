#include "net/tls_common.h"
#include "os/certificates.h"
#include "os/fs.h"
#include <stdio.h>

void tls_peer_init(struct tls_peer *ret, const struct tls_options *options, const char *host,
                   const char *node) {
    ret->service = options->service;
    ret->plaintext_hint = options->plaintext_hint;
    snprintf(ret->host, sizeof ret->host, "%s", options->server_name ? options->server_name : host);
    snprintf(ret->node, sizeof ret->node, "%s", node);
}

static bool is_unreadable(const char *path, const char *what, pawl_error *error) {
    if (!path || fs_is_readable(path)) return false;
    error_errno(error, PAWL_EINVALID, NULL, "cannot read %s %s", what, path);
    return true;
}

int tls_check_files(const struct tls_options *options, pawl_error *error) {
    if (is_unreadable(options->cacert, "the CA certificates", error) ||
        is_unreadable(options->cert, "the client certificate", error) ||
        is_unreadable(options->key, "the private key", error))
        return PAWL_EINVALID;
    return options->cacert ? PAWL_OK : certificates_check_variables(error);
}

void tls_protocol_error(const struct tls_peer *peer, bool has_replied, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, peer->node,
              "%s: the TLS handshake failed: %s; check that the server is %s with TLS enabled, "
              "or use %s",
              peer->node, has_replied ? "the reply is not TLS" : "the server closed the connection",
              peer->service, peer->plaintext_hint);
}

void tls_distrust_error(const struct tls_peer *peer, const char *reason, pawl_error *error) {
    error_set(error, PAWL_EDENIED, peer->node,
              "%s: the server's certificate was not accepted for '%s': %s; check the cacert and "
              "server-name parameters, or add tls-verify=off to accept any server",
              peer->node, peer->host, reason);
}

void tls_timeout_error(const struct tls_options *options, const char *node, pawl_error *error) {
    error_set(
        error, PAWL_EUNREACHABLE, node,
        "%s: the TLS handshake timed out; check that the server is %s with TLS enabled, or use %s",
        node, options->service, options->plaintext_hint);
}
