/* Reads the wall clock of an etcd member.
 *
 * The gRPC API reports no time. The client port also serves HTTP, though, and every HTTP reply has
 * a Date header. /version needs no permission. The request needs a connection of its own, because
 * etcd treats all cleartext HTTP/2 connections as gRPC. */
#ifndef PAWL_BACKENDS_ETCD_SERVER_CLOCK_H
#define PAWL_BACKENDS_ETCD_SERVER_CLOCK_H
#include "backends/etcd/config.h"
#include "net/http2.h"

struct etcd_clock_probe;

/* Starts to connect to the same address as `http`. Returns NULL on failure. The arguments must
 * outlive the probe. */
struct etcd_clock_probe *etcd_clock_probe_start(const struct etcd_config *config, size_t endpoint,
                                                const struct http2 *http, pawl_error *error);
struct pollfd etcd_clock_probe_pollfd(const struct etcd_clock_probe *probe);

/* Never blocks. Returns OP_REJECTED until the probe has ended, and OP_FAILED if it cannot connect.
 * After OP_OK, *ret_us is the time, or 0 if the endpoint serves only gRPC. */
enum op_result etcd_clock_probe_continue(struct etcd_clock_probe *probe, int64_t *ret_us,
                                         pawl_error *error);

/* Sends nothing. Accepts NULL. */
void etcd_clock_probe_free(struct etcd_clock_probe *probe);
#endif
