/* What the implementations of tls.h share: net/tls.c with OpenSSL, and os/wasm/tls.c with Go. */
#ifndef PAWL_NET_TLS_COMMON_H
#define PAWL_NET_TLS_COMMON_H
#include "net/tls.h"

/* Describes the server in errors. */
struct tls_peer {
    const char *service;
    const char *plaintext_hint;
    char host[256]; /* the name that the server's certificate must contain */
    char node[288];
};

void tls_peer_init(struct tls_peer *ret, const struct tls_options *options, const char *host,
                   const char *node);

/* Returns PAWL_EINVALID if a file is unreadable. OpenSSL's own error would not say that. */
int tls_check_files(const struct tls_options *options, pawl_error *error);

/* Sets the error for a server that replied without TLS, or else closed the connection. */
void tls_protocol_error(const struct tls_peer *peer, bool has_replied, pawl_error *error);

/* Sets the error for a certificate that failed the verification. */
void tls_distrust_error(const struct tls_peer *peer, const char *reason, pawl_error *error);
#endif
