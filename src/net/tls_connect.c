/* The blocking form of the handshake, for either implementation of tls.h. */
#include "net/drive.h"
#include "net/tls.h"

struct blocking_handshake {
    struct tls *tls;
    int fd;
    enum op_result result;
    pawl_error *error;
};

static bool step_handshake(void *data, const struct wait_set *ready, struct wait_set *next) {
    struct blocking_handshake *wait = data;
    int events = 0;
    (void)ready;

    wait->result = tls_handshake(wait->tls, &events, wait->error);
    wait_set_add(next, wait->fd, (short)events);
    return wait->result != OP_REJECTED;
}

enum op_result tls_connect(int fd, const struct tls_options *options, const char *host,
                           const char *node, struct deadline deadline, struct tls **ret,
                           pawl_error *error) {
    struct blocking_handshake wait = {.fd = fd, .error = error};
    if (tls_open(fd, options, host, node, &wait.tls, error) != OP_OK) return OP_FAILED;

    int code = drive(step_handshake, &wait, deadline);
    if (wait.result == OP_OK) {
        *ret = wait.tls;
        return OP_OK;
    }

    if (code == PAWL_ECANCELLED)
        error_set(error, code, node, "%s: the TLS handshake was cancelled", node);
    if (code == PAWL_ETIMEOUT) tls_timeout_error(options, node, error);
    tls_close(wait.tls, true);
    return OP_FAILED;
}
