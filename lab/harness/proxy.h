/* A TCP proxy on loopback that injects network faults. It runs in its own thread. Faults apply to
 * both established and new connections. */
#ifndef PAWL_LAB_HARNESS_PROXY_H
#define PAWL_LAB_HARNESS_PROXY_H
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

struct proxy;
enum proxy_direction { PROXY_TO_SERVER, PROXY_TO_CLIENT };

/* Listens on a free port and forwards to 127.0.0.1:port. Exits on failure. */
struct proxy *proxy_start(int port);
void proxy_stop(struct proxy *proxy);
int proxy_port(const struct proxy *proxy);

/* Emulates distance by delaying all data in one direction. Bandwidth is not limited, so pipelined
 * requests overlap as they do on a real network. */
void proxy_set_latency(struct proxy *proxy, enum proxy_direction direction, int64_t ns);

/* Delays all data in one direction by `ms`, in addition to the latency. */
void proxy_delay(struct proxy *proxy, enum proxy_direction direction, int64_t ms);

/* Discards all data in one direction and keeps the connections open. */
void proxy_drop(struct proxy *proxy, enum proxy_direction direction, bool on);

/* Emulates a frozen host. The proxy still accepts connections but stops forwarding. No data is
 * lost. */
void proxy_freeze(struct proxy *proxy, bool on);

/* Like proxy_freeze, but only for the connections of one process. A pid of 0 unfreezes them. */
void proxy_freeze_process(struct proxy *proxy, pid_t pid);

/* The same for the connections from one IPv4 address, in host byte order. This is much cheaper. */
void proxy_freeze_source(struct proxy *proxy, uint32_t address);

/* Emulates a host that lost power. Closes the server side of every connection without notifying the
 * client. */
void proxy_half_open(struct proxy *proxy);

/* Resets all connections. If `refuse` is true, new connections are reset as well. */
void proxy_cut(struct proxy *proxy, bool refuse);

/* Resets new connections, and leaves the established ones alone. */
void proxy_refuse(struct proxy *proxy, bool on);

/* Resends the most recent request on a new connection, to emulate a late duplicate. Returns false
 * if there was no request or the server did not reply. */
bool proxy_replay(struct proxy *proxy);

/* Returns the number of bytes that the proxy has received in one direction. */
int64_t proxy_bytes(struct proxy *proxy, enum proxy_direction direction);

/* Returns the number of connections accepted so far. */
int proxy_connections(struct proxy *proxy);
#endif
