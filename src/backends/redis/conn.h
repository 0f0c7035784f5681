/* A connection of the Redis backend: a link to the primary, and optionally one to a sentinel. */
#ifndef PAWL_BACKENDS_REDIS_CONN_H
#define PAWL_BACKENDS_REDIS_CONN_H
#include "backends/redis/redis.h"
#include "backends/redis/sentinel.h"

struct redis_node {
    struct resp_link link;

    /* See "The identity check" in lock.c. */
    int64_t trusted_until_ns;
    int64_t acquire_latency_ns;
};

struct backend_conn {
    struct backend *backend;
    struct redis_node *node;
    struct sentinel_watch *watch;    /* NULL without sentinels */
    LIST_OF(redis_request) requests; /* in flight, oldest first */
    enum conn_status status;
    pawl_error error; /* why the status is not CONN_OK */
    char counter_key[RESP_PREFIX_MAX + sizeof IDENTITY_TAG ":" + RESP_SERVER_ID_LEN];
    size_t counter_key_length;

    /* The latest result's origin, for error messages. */
    struct redis_node *last_node;
    const char *last_action;
    const char *last_name;
};

/* Returns a connection whose links are closed, or NULL if out of memory. */
struct backend_conn *redis_conn_new(struct backend *backend);

/* If the URL names sentinels, also opens `watch`, which the caller must close. */
enum op_result redis_connect_primary(struct backend *backend, struct deadline deadline,
                                     struct resp_link *ret, struct sentinel_watch *watch,
                                     pawl_error *error);

/* Lowers the status of the connection. The first cause of each status is kept. */
void redis_conn_degrade(struct backend_conn *conn, enum conn_status status,
                        const pawl_error *cause);

/* Breaks the connection and fails the remaining requests. */
void redis_conn_abort(struct backend_conn *conn, const pawl_error *cause);

/* Polls and processes the connection once. Returns PAWL_OK, PAWL_ETIMEOUT or PAWL_ECANCELLED. */
int redis_conn_step(struct backend_conn *conn, struct deadline deadline);

/* Waits for a sentinel poll if one is due. A failover breaks the connection. */
void redis_conn_confirm_primary(struct backend_conn *conn, struct deadline deadline);

/* These functions implement struct conn_ops. */
enum op_result redis_connect(struct backend *backend, struct deadline deadline,
                             struct backend_conn **ret, pawl_error *error);
void redis_disconnect(struct backend_conn *conn, enum close_mode mode);
enum conn_status redis_flush(struct backend_conn *conn, pawl_error *error);
void redis_wait_set(struct backend_conn *conn, struct wait_set *set);
enum conn_status redis_process(struct backend_conn *conn, const struct wait_set *ready,
                               pawl_error *error);
#endif
