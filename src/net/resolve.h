/* Host name resolution with a deadline. `resolver` is that of the client's URL, or NULL. See
 * base/lookup.h. */
#ifndef PAWL_NET_RESOLVE_H
#define PAWL_NET_RESOLVE_H
#include "backend.h"
#include "base/lookup.h"
#include "os/socket.h"

#define RESOLVE_MAX 8
struct address_list {
    struct sockaddr_storage address[RESOLVE_MAX];
    socklen_t length[RESOLVE_MAX];
    int n;
};

/* Fails with PAWL_EUNREACHABLE if the name is unknown or the lookup times out, and with
 * PAWL_ECANCELLED if it is cancelled. */
enum op_result resolve(struct resolver *resolver, const char *host, int port,
                       struct deadline deadline, struct address_list *ret, pawl_error *error);

/* The non-blocking form of resolve. */
struct resolution {
    struct resolver *resolver;
    struct lookup *own;     /* NULL unless the resolution is in progress */
    struct lookup *earlier; /* an earlier attempt's lookup of the same host, or NULL */
};

/* Returns false on failure. Call resolution_result when the resolution is done. It may be ended at
 * any time, also repeatedly. */
bool resolution_start(struct resolution *, struct resolver *, const char *host, int port,
                      pawl_error *);
bool resolution_is_done(const struct resolution *);
void resolution_wait_set(const struct resolution *, struct wait_set *);
enum op_result resolution_result(struct resolution *, struct address_list *ret, pawl_error *);
void resolution_explain_timeout(const struct resolution *, pawl_error *);
void resolution_end(struct resolution *);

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
enum op_result resolve_connect_next(struct resolver *resolver, const char *host, int port,
                                    struct address_cursor *cursor, struct deadline deadline,
                                    int *ret_fd, pawl_error *error);

/* Returns whether the host has only loopback addresses. Returns false if the lookup fails. */
bool resolve_is_loopback(const char *host, struct deadline deadline);

/* resolve_peer writes the remote address of a socket, or THIS_MACHINE if it is the same as the
 * local address. It writes an empty string if the socket is not connected. */
#define THIS_MACHINE "this machine"
void resolve_peer(int fd, char ret[64]);
#endif
