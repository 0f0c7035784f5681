/* conn.h: from a place to a connection that can be asked for locks. */
#ifndef PAWL_BACKENDS_REDIS_CONN_H
#define PAWL_BACKENDS_REDIS_CONN_H
#include "backends/redis/redis.h"
#include "net/resp/handshake.h"

/* A sentinel that is asked again and again whether the primary is still where it was. */
struct watch {
    struct resp_conn wire; /* to the sentinel that knew best; fd -1: closed */
    size_t sentinel;       /* which of the URL */
    char address[256];
    int port;
    int64_t asked_ns;
};

/* --- conn.c --- */

/* Host i of a place, or its socket; nothing is said yet. */
enum op_result connect_endpoint(const struct resp_config *p, size_t i, struct deadline deadline,
                                struct resp_conn *ret, pawl_error *error);
enum op_result connect_host(const struct resp_config *p, const struct url_host *h,
                            struct deadline deadline, struct resp_conn *ret, pawl_error *error);
/* An even share of the time, of which n are wanted. */
struct deadline deadline_share(struct deadline deadline, size_t n);
/* The primary: authenticated, database selected, role and version checked. watch: only needed with
 * sentinels; NULL else. channel: as of resp_handshake. */
enum op_result redis_connect_primary(struct backend *backend, const char *channel,
                                     struct deadline deadline, struct resp_conn *ret,
                                     char ret_run_id[41], struct watch *watch, pawl_error *error);

/* --- sentinel.c --- */

/* Asks several sentinels and believes the one with the highest epoch, whose connection is kept in
 * *ret. */
enum op_result sentinel_find(const struct resp_config *p, struct deadline deadline,
                             struct watch *ret, pawl_error *error);
/* YES: the primary is where it was, as far as a sentinel answers (asked twice a second at most, and
 * not for long). FAULT: it moved. */
enum op_result watch_ask(const struct resp_config *p, struct watch *watch, struct deadline deadline,
                         pawl_error *error);
void watch_end(struct watch *watch, bool quiet);
#endif
