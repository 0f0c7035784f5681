/* TLS over a non-blocking socket. The server's certificate chain and name are verified by default.
 * A custom BIO is used because OpenSSL's socket BIO can raise SIGPIPE in the application. */
#ifndef PAWL_NET_TLS_H
#define PAWL_NET_TLS_H
#include "backend.h"
#include <sys/types.h>

struct tls_options {
    char *cacert;      /* NULL selects the system's certificate authorities. */
    char *cert;        /* an optional client certificate */
    char *key;         /* If NULL, the key is read from the certificate file. */
    char *server_name; /* the name to verify, or NULL for the host name */
    const char *alpn;  /* a protocol to offer, such as "h2", or NULL; a TLS tunnel may ignore it */
    bool skips_verification; /* tls-verify=off */
    bool skips_name;         /* tls-verify-name=off: any trusted certificate is accepted */

    /* Error messages name the expected service and its URL scheme without TLS. */
    const char *service;
    const char *plaintext_hint;
};
struct tls;

/* Completes `options` from the URL's parameters tls-verify and tls-verify-name, and checks that all
 * options fit together. Returns the reason if they do not, or NULL. */
const char *tls_options_finish(struct tls_options *options, const struct url *url);

/* Returns whether the URL has set an option, which a connection without TLS could not apply. */
bool tls_options_are_set(const struct tls_options *options);

/* Implements admin_ops.transport for a URL with TLS. */
struct transport tls_options_transport(const struct tls_options *options);

/* Implements it for a URL without TLS. */
struct transport tls_plain_transport(const struct url_host *hosts, size_t n_hosts, const char *fix,
                                     struct deadline deadline);

/* Opens a TLS connection and waits for the handshake. The caller keeps ownership of `fd`. */
enum op_result tls_connect(int fd, const struct tls_options *options, const char *host,
                           const char *node, struct deadline deadline, struct tls **ret,
                           pawl_error *error);

/* These two are the non-blocking form of tls_connect. While tls_handshake returns OP_REJECTED, poll
 * for *ret_events and call it again. */
enum op_result tls_open(int fd, const struct tls_options *options, const char *host,
                        const char *node, struct tls **ret, pawl_error *error);
enum op_result tls_handshake(struct tls *tls, int *ret_events, pawl_error *error);

/* Sets the error for a handshake that timed out. */
void tls_timeout_error(const struct tls_options *options, const char *node, pawl_error *error);

/* Returns the server's TLS alert, such as "certificate required", or an empty string. */
const char *tls_alert(const struct tls *tls);

/* Returns true if the server's alert says that the client certificate is missing or invalid. */
bool tls_certificate_rejected(const struct tls *tls);

/* Accepts NULL. With `quiet`, it does not send close_notify to the server. */
void tls_close(struct tls *tls, bool quiet);
/* Like recv(2) and send(2). On EAGAIN, *events receives the events to poll for. */
ssize_t tls_recv(struct tls *tls, void *buffer, size_t size, int *events);
ssize_t tls_send(struct tls *tls, const void *buffer, size_t size, int *events);
#endif
