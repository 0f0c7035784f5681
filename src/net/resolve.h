/* Host name resolution with a deadline. getaddrinfo(3) cannot be interrupted, so it runs in a
 * detached thread. Numeric addresses are resolved without a thread. */
#ifndef PAWL_NET_RESOLVE_H
#define PAWL_NET_RESOLVE_H
#include "backend.h"
#include <sys/socket.h>

#define RESOLVE_MAX 8
struct address_list {
    struct sockaddr_storage address[RESOLVE_MAX];
    socklen_t length[RESOLVE_MAX];
    int n;
};

/* Fails with PAWL_EUNREACHABLE if the name is unknown or the lookup times out, and with
 * PAWL_ECANCELLED if it is cancelled. */
enum op_result resolve(const char *host, int port, struct deadline deadline,
                       struct address_list *ret, pawl_error *error);

/* The non-blocking form of resolve. lookup_start returns NULL on failure. Call lookup_result when
 * the lookup is done. A lookup may be released at any time. */
struct lookup;
struct lookup *lookup_start(const char *host, int port, pawl_error *error);
bool lookup_is_done(const struct lookup *lookup);
void lookup_wait_set(const struct lookup *lookup, struct wait_set *set);
enum op_result lookup_result(struct lookup *lookup, struct address_list *ret, pawl_error *error);
void lookup_explain_timeout(const struct lookup *lookup, pawl_error *error);
void lookup_unref(struct lookup *lookup);

/* Connects to the first reachable address of the host. The socket is non-blocking and
 * close-on-exec, and has TCP_NODELAY set. */
enum op_result resolve_connect(const char *host, int port, struct deadline deadline, int *ret_fd,
                               pawl_error *error);

/* Lets a client move on from an address that accepts connections but does not serve requests. */
struct address_cursor {
    uint64_t id;     /* identifies an address, or is 0 */
    int n_addresses; /* the number of addresses of the host */
};

/* Like resolve_connect, but tries the address cursor->id last. Repeated calls visit all addresses,
 * even if DNS changes their order. Afterwards the cursor describes the connected address. */
enum op_result resolve_connect_next(const char *host, int port, struct address_cursor *cursor,
                                    struct deadline deadline, int *ret_fd, pawl_error *error);

/* resolve_peer writes the remote address of a socket, or THIS_MACHINE if it is the same as the
 * local address. It writes an empty string if the socket is not connected. */
#define THIS_MACHINE "this machine"
void resolve_peer(int fd, char ret[64]);
#endif
