/* Requests that neither acquire nor release a lock, with their retries and timeouts. */
#ifndef PAWL_CORE_QUERY_H
#define PAWL_CORE_QUERY_H
#include "core/lock.h"

enum query_type {
    QUERY_VERIFY,
    QUERY_RECHECK, /* verifies a lock after a notification, and retries any error until its deadline
                    */
    QUERY_EXTEND,  /* extends a fixed lease to ttl_ms */
    QUERY_CONNECT,
    QUERY_SCAN,
    QUERY_CHECKOUT /* reserves pin.conn for an admin operation */
};

struct query {
    pawl_client *client;
    pawl_lock *lock; /* NULL unless a lock is verified or extended */
    pawl_lock *part; /* the part of `lock` whose grant the request reads, or NULL */
    int n_parts_done;
    int64_t ttl_ms;
    struct slot_scan *scan;            /* owned; NULL except for QUERY_SCAN */
    void (*on_finish)(struct query *); /* optional; must dispose of the query */
    void *user;
    enum query_type type;
    LIST_LINK(query) link;
    struct task task;
    struct request request;
    struct event_source events;
    struct pin pin;
    int64_t started_ns;
    int64_t submitted_ns;
    int64_t retry_at_ns;
    int failures;
    uint8_t logins; /* retries for a new password; see login.h */
    bool is_async;  /* the result goes to the event queue */
    bool reused_conn;
    bool finished;
    bool disposed;
    pawl_error error; /* the result, once finished */
};

/* Starts a query. Dispose of *ret when its result has been read. */
int query_start(pawl_client *client, enum query_type type, pawl_lock *lock, int64_t deadline_ns,
                struct query **ret, pawl_error *error);

/* Postpones the deadline after a slow connect, if the caller has set request.connect_ms. */
void query_extend(struct query *query, int64_t now_ns);

/* Like query_start, for a scan of the semaphore `name`. */
int query_start_scan(pawl_client *client, const char *name, int n_slots, int64_t deadline_ns,
                     struct query **ret, pawl_error *error);

/* Gives up the caller's use of the query. Its request may still be in flight, so the query is freed
 * later, once it has finished and that request has completed. */
void query_dispose(struct query *query);
void query_free_memory(struct query *query);
bool query_is_finished(const struct task *task);
int query_result(const struct query *query, pawl_error *error);
#endif
