/* Finds the primary, directly (conn.c) or through sentinels (sentinel.c), and connects to it. */
#ifndef PAWL_BACKENDS_REDIS_CONN_H
#define PAWL_BACKENDS_REDIS_CONN_H
#include "backends/redis/redis.h"
#include "net/resp/handshake.h"

/* A connection to a sentinel, which is polled to detect a failover. */
struct sentinel_watch {
    struct resp_conn resp;
    size_t host_index; /* The sentinel's position in the URL. */
    char primary_host[RESP_HOST_SIZE];
    int primary_port;
    int64_t polled_ns;
};

/* Returns a deadline that allows 1/n of the remaining time. */
struct deadline redis_split_deadline(struct deadline deadline, size_t n);

/* Opens a TCP or TLS connection without sending any command. */
enum op_result redis_connect_host(const struct resp_config *config, const struct url_host *host,
                                  struct deadline deadline, struct resp_conn *ret,
                                  pawl_error *error);

/* Connects to the primary and runs resp_handshake(). If the URL names sentinels, also opens
 * `watch`, which the caller must close. */
enum op_result redis_connect_primary(struct backend *backend, const char *channel,
                                     struct deadline deadline, struct resp_conn *ret,
                                     char ret_run_id[RESP_SERVER_ID_SIZE],
                                     struct sentinel_watch *watch, pawl_error *error);

/* Queries the sentinels and keeps the connection to the one with the highest epoch. */
enum op_result sentinel_find_primary(const struct resp_config *config, struct deadline deadline,
                                     struct sentinel_watch *ret, pawl_error *error);

/* Returns OP_FAILED if a sentinel reports that the primary has moved. Returns OP_OK otherwise, even
 * if no sentinel is configured or reachable. Polls at most twice per second. */
enum op_result sentinel_check_primary(struct backend_conn *conn, struct deadline deadline,
                                      pawl_error *error);

void sentinel_close(struct sentinel_watch *watch, bool quiet);
#endif
