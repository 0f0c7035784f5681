/* Replaces net/tls.c. The host encrypts the socket itself, with Go's crypto/tls. */
#include "net/tls_common.h"
#include "os/poller.h"
#include "os/socket.h"
#include "os/wasm/host.h"

struct tls {
    int fd;
    struct tls_peer peer;
    enum host_tls_state state;
    char reason[200];
};

static void update_state(struct tls *tls) {
    tls->state = host_tls_state(tls->fd, tls->reason, sizeof tls->reason);
}

enum op_result tls_open(int fd, const struct tls_options *options, const char *host,
                        const char *node, struct tls **ret, pawl_error *error) {
    if (tls_check_files(options, error)) return OP_FAILED;
    struct tls *tls = calloc(1, sizeof *tls);
    if (!tls) {
        error_set(error, PAWL_EINTERNAL, node, "%s: out of memory", node);
        return OP_FAILED;
    }

    tls->fd = fd;
    tls_peer_init(&tls->peer, options, host, node);
    host_start_tls(fd, &(struct host_tls){
                           .name = tls->peer.host,
                           .authorities = options->cacert,
                           .certificate = options->cert,
                           .key = options->key,
                           .protocol = options->alpn,
                           .checks_chain = !options->skips_verification,
                           .checks_name = !options->skips_verification && !options->skips_name,
                       });
    *ret = tls;
    return OP_OK;
}

enum op_result tls_handshake(struct tls *tls, int *ret_events, pawl_error *error) {
    const char *node = tls->peer.node;
    update_state(tls);
    switch (tls->state) {
    case HOST_TLS_READY:
        return OP_OK;
    case HOST_TLS_PENDING:
        *ret_events = POLLER_WRITE;
        return OP_REJECTED;
    case HOST_TLS_BAD_FILE:
        error_set(error, PAWL_EINVALID, node, "%s", tls->reason);
        return OP_FAILED;
    case HOST_TLS_DISTRUSTED:
        tls_distrust_error(&tls->peer, tls->reason, error);
        return OP_FAILED;
    case HOST_TLS_NOT_TLS:
    case HOST_TLS_CLOSED:
        tls_protocol_error(&tls->peer, tls->state == HOST_TLS_NOT_TLS, error);
        return OP_FAILED;
    default:
        error_set(error, tls_certificate_rejected(tls) ? PAWL_EDENIED : PAWL_EUNREACHABLE, node,
                  "%s: the TLS handshake failed: %s", node, tls->reason);
        return OP_FAILED;
    }
}

bool tls_certificate_rejected(const struct tls *tls) {
    return tls->state == HOST_TLS_REJECTED;
}

const char *tls_alert(const struct tls *tls) {
    return tls->state == HOST_TLS_REJECTED || tls->state == HOST_TLS_ALERT ? tls->reason : "";
}

/* The host sends close_notify when the socket is closed, unless that aborts the connection. */
void tls_close(struct tls *tls, bool quiet) {
    free(tls);
}

/* With TLS 1.3, a rejection of the client's certificate arrives after the handshake. */
static ssize_t finish_io(struct tls *tls, ssize_t result, int needed, int *events) {
    if (result < 0 && errno == EAGAIN)
        *events = needed;
    else if (result <= 0)
        update_state(tls);
    return result;
}

ssize_t tls_recv(struct tls *tls, void *buffer, size_t size, int *events) {
    return finish_io(tls, socket_recv(tls->fd, buffer, size), POLLER_READ, events);
}

ssize_t tls_send(struct tls *tls, const void *buffer, size_t size, int *events) {
    return finish_io(tls, socket_send(tls->fd, buffer, size), POLLER_WRITE, events);
}
