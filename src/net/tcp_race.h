/* Opens a TCP connection without blocking.
 *
 * A host name can have several addresses, and one that drops packets gives no error. Trying them in
 * turn needs a timeout for each. A long one uses up the caller's deadline, and a short one fails on
 * a slow network. So the addresses race with staggered starts, as in RFC 8305 (Happy Eyeballs). The
 * next attempt starts after 100 ms, or as soon as one fails, and the earlier ones continue. The
 * first to connect wins, and the others are closed. An unresponsive address therefore causes only a
 * short delay, and a slow one is not given up while there is no winner. */
#ifndef PAWL_NET_TCP_RACE_H
#define PAWL_NET_TCP_RACE_H
#include "backend.h"

struct tcp_race;

/* Starts to resolve and connect. The address `avoided_id`, unless that is 0, is tried last (see
 * struct address_cursor). Returns OP_OK or OP_FAILED. */
enum op_result tcp_race_start(struct resolver *resolver, const char *host, int port,
                              uint64_t avoided_id, struct tcp_race **ret, pawl_error *error);

/* Adds what tcp_race_continue is waiting for. */
void tcp_race_wait_set(const struct tcp_race *race, struct wait_set *set);

/* Returns OP_REJECTED while connecting, and OP_FAILED when no address is left. After OP_OK, the
 * caller owns the socket. It is non-blocking and close-on-exec, and has TCP_NODELAY set. */
enum op_result tcp_race_continue(struct tcp_race *race, int *ret_fd, pawl_error *error);

/* A server can accept connections and still be frozen or unusable. The caller may therefore keep
 * the race during its handshake. tcp_race_continue then connects to another address after a second,
 * or at once after tcp_race_skip_delay. */
bool tcp_race_has_more_addresses(const struct tcp_race *race);
void tcp_race_skip_delay(struct tcp_race *race);

/* Sets an error that names the step that has not finished. */
void tcp_race_explain_timeout(const struct tcp_race *race, pawl_error *error);

/* Accepts NULL. Safe in a forked child. */
void tcp_race_free(struct tcp_race *race);
#endif
