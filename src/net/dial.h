/* Opens a TCP connection without blocking.
 *
 * The addresses of the host race with staggered starts, as in RFC 8305 (Happy Eyeballs). An
 * unresponsive address therefore causes only a short delay, and a slow one is never abandoned. */
#ifndef PAWL_NET_DIAL_H
#define PAWL_NET_DIAL_H
#include "backend.h"

struct dial;

/* Starts to resolve and connect. Returns OP_OK or OP_FAILED. */
enum op_result dial_start(const char *host, int port, struct dial **ret, pawl_error *error);

/* Returns a descriptor that is readable when dial_continue can make progress. */
int dial_fd(const struct dial *dial);

/* Returns OP_REJECTED while connecting, and OP_FAILED when no address is left. After OP_OK, the
 * caller owns the socket. It is non-blocking and close-on-exec, and has TCP_NODELAY set. */
enum op_result dial_continue(struct dial *dial, int *ret_fd, pawl_error *error);

/* Sets an error that names the step that has not finished. */
void dial_explain_timeout(const struct dial *dial, pawl_error *error);

/* Accepts NULL. Safe in a forked child. */
void dial_free(struct dial *dial);
#endif
