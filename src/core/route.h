/* Chooses the connection for a request, and decides when to open another. These functions change
 * nothing.
 *
 * A server answers the requests of one connection in order. A renewal behind ten thousand acquires
 * would miss its deadline, and so would a release behind a listing. Connections are therefore
 * divided into lanes, and a busy connection takes only requests of its own lane:
 *
 *     lane    connections     requests
 *     renew   3               renewals; the second and third serve overdue ones
 *     locks   4               releases first, then acquires
 *     admin   2               one blocking operation each, or the probe
 *     wait    one per waiter  an acquire that blocks its session
 *
 * An idle connection belongs to no lane, and a connection is opened only if none is idle. A client
 * with one lock thus acquires, renews and releases it on a single connection. The limits and the
 * subscription add up to 10 connections per server. Sessions that wait for a lock or are full of
 * grants do not count. A service without pipelining gets 10 connections for locks, which is the
 * default size of HikariCP's pool, unless it asks for fewer.
 *
 * Within a lane, a request joins an existing pipeline, because one write then carries many
 * requests. Only a caller that can drive a connection by itself prefers an idle one. Without
 * pipelining, requests queue while all connections are busy. The next free connection then takes
 * a batch of them. */
#ifndef PAWL_CORE_ROUTE_H
#define PAWL_CORE_ROUTE_H
#include "core/conn.h"

#define ROUTE_MAX_CONNS 9 /* the result of route_max_conns for a service with pipelining */

struct routes {
    LIST_OF(conn) conns; /* oldest first */
    /* A connection in use gets no requests if its last progress is older than this time. */
    int64_t silent_before_ns[N_LANES];
    /* After a failed connect, the open connections must suffice until this time. */
    int64_t no_growth_until_ns;
    int64_t throttled_until_ns; /* few acquires and releases are in flight until then */
};

enum route_action {
    ROUTE_WAIT,
    ROUTE_SEND,
    ROUTE_CONNECT,
    ROUTE_REPLACE /* close `conn` to make room for a new connection */
};

struct route {
    enum route_action action;
    struct conn *conn;
};

enum lane route_lane(enum request_class class);
int route_max_conns(const struct service *service);

/* Routes the first request of a queue. With `direct`, its caller can drive a connection. */
struct route route_request(const struct routes *routes, const struct service *service,
                           const struct request *request, bool direct, int64_t now_ns);

/* Returns whether `conn` can take a request that has no other choice, such as a ping. */
bool route_accepts_bound(const struct conn *conn);

/* Returns whether a responsive connection can serve the class when its current calls are done. */
bool route_has_alternative(const struct routes *routes, enum request_class class);

/* Returns whether the limits allow a new connection in the admin lane, besides any unused ones. */
bool route_can_probe(const struct routes *routes, const struct service *service);
#endif
