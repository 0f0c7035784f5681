/* The mem backend, an in-process lock service for tests and demos. */
#include "backends/mem/mem.h"
#include "backends/mem/service.h"
#include "base/list.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/process.h"
#include <assert.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int64_t (*mem_clock)(void) = clock_now_ns;

typedef unsigned char owner_id[16];

struct backend {
    const char *name;
    struct store *store; /* NULL until the first connection, because the process may still fork */
    int wake_fd;         /* -1 without a subscription */
    owner_id *woken;     /* notifications that have not been read */
    size_t n_woken;
    size_t woken_capacity;
    bool missed; /* a notification was dropped, so wake all waiters */
};

struct backend_conn {
    struct backend *backend;
    struct waker *waker; /* NULL unless this is the subscription */
};

/* --- services --- */

pthread_mutex_t service_mutex = PTHREAD_MUTEX_INITIALIZER;
static LIST_OF(store) stores;

static void after_fork_in_child(void) {
    pthread_mutex_init(&service_mutex, NULL);
    list_reset(&stores);
}

static void register_fork_handler(void) {
    process_on_fork(NULL, NULL, after_fork_in_child);
}

struct store *service_find(const char *name) {
    struct store *store = list_first(&stores);
    while (store && strcmp(store->name, name) != 0)
        store = list_next(store, link);
    if (store || !(store = store_new(name, clock_wall_us()))) return store;
    list_prepend(&stores, store, link);
    return store;
}

void mem_free_stores(void) {
    LOCK_SERVICES;
    list_for_each_safe (store, &stores, link)
        store_free(store);
    list_reset(&stores);
}

int service_check_url(const struct url *url, pawl_error *error) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, register_fork_handler);
    if (!url->authority) return url_reject_unknown_params(url, error);

    return error_set(error, PAWL_EINVALID, NULL, "url %s: write mem: or mem:NAME, without //",
                     url->redacted);
}

int service_check_outage(const struct store *store, pawl_error *error) {
    if (!store->is_down) return PAWL_OK;
    return error_set(error, PAWL_EUNREACHABLE, "mem", "cannot reach mem:%s: simulated outage",
                     store->name);
}

/* --- open --- */

static enum op_result mem_open(const struct url *url, struct backend_caps *caps,
                               struct backend **ret, pawl_error *error) {
    (void)caps;
    if (service_check_url(url, error)) return OP_FAILED;

    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    *backend = (struct backend){.name = url->path, .wake_fd = -1};
    *ret = backend;
    return OP_OK;
}

static void mem_close(struct backend *backend, bool forked) {
    (void)forked;
    free(backend);
}

static enum op_result mem_connect(struct backend *backend, struct deadline deadline,
                                  struct backend_conn **ret, pawl_error *error) {
    (void)deadline;
    LOCK_SERVICES;
    if (!backend->store) backend->store = service_find(backend->name);

    struct backend_conn *conn = backend->store ? malloc(sizeof *conn) : NULL;
    if (!conn) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    *conn = (struct backend_conn){.backend = backend};
    *ret = conn;
    return OP_OK;
}

static void close_notifications(struct backend *backend) {
    poller_close(&backend->wake_fd);
    free(backend->woken);
    backend->woken = NULL;
    backend->n_woken = backend->woken_capacity = 0;
}

static void mem_disconnect(struct backend_conn *conn, enum close_mode mode) {
    if (conn->waker && mode == CLOSE_FORKED) { /* the store belongs to the parent */
        close_notifications(conn->backend);
    } else if (conn->waker) {
        LOCK_SERVICES;
        store_remove_listener(conn->backend->store, conn->backend);
        close_notifications(conn->backend);
    }
    free(conn);
}

/* --- notifications --- */

/* Called by the store, with the mutex held. */
static void queue_notification(void *listener, const unsigned char owner[16]) {
    struct backend *backend = listener;
    if (backend->n_woken == backend->woken_capacity) {
        size_t size = backend->woken_capacity ? 2 * backend->woken_capacity : 16;
        owner_id *grown = realloc(backend->woken, size * sizeof *grown);
        if (grown) {
            backend->woken = grown;
            backend->woken_capacity = size;
        }
    }

    if (backend->n_woken < backend->woken_capacity)
        memcpy(backend->woken[backend->n_woken++], owner, 16);
    else
        backend->missed = true;
    poller_signal(backend->wake_fd);
}

static enum op_result mem_subscribe(struct backend *backend, struct waker *waker,
                                    struct deadline deadline, struct backend_conn **ret,
                                    pawl_error *error) {
    struct backend_conn *conn;
    if (mem_connect(backend, deadline, &conn, error) != OP_OK) return OP_FAILED;

    LOCK_SERVICES;
    assert(backend->wake_fd < 0);
    backend->wake_fd = poller_open_wakeup();
    if (backend->wake_fd < 0) {
        error_errno(error, PAWL_EINTERNAL, "mem", "cannot create the notification descriptor");
        free(conn);
        return OP_FAILED;
    }

    conn->waker = waker;
    *ret = conn;
    return OP_OK;
}

static void mem_wait_set(struct backend_conn *conn, struct wait_set *set) {
    if (conn->waker)
        set->fds[set->n_fds++] =
            (struct poll_entry){.fd = conn->backend->wake_fd, .events = POLLER_READ};
}

static enum conn_status mem_process(struct backend_conn *conn, const struct wait_set *ready,
                                    pawl_error *error) {
    (void)ready;
    (void)error;
    if (!conn->waker) return CONN_OK;

    struct backend *backend = conn->backend;
    owner_id *woken;
    size_t n;
    bool missed;
    {
        LOCK_SERVICES;
        poller_drain(backend->wake_fd);
        woken = backend->woken;
        n = backend->n_woken;
        missed = backend->missed;
        backend->woken = NULL;
        backend->n_woken = backend->woken_capacity = 0;
        backend->missed = false;
    }

    for (size_t i = 0; i < n; i++)
        conn->waker->wake(conn->waker, woken[i], WAKE_NOW);
    if (missed) conn->waker->wake(conn->waker, NULL, WAKE_NOW);
    free(woken);
    return CONN_OK;
}

/* --- lock operations --- */

/* Completes the call and returns true during an outage. Requires the mutex. */
static bool fail_if_down(struct backend_conn *conn, struct call *call) {
    if (!service_check_outage(conn->backend->store, &call->error)) return false;
    call_complete(call, OP_FAILED);
    return true;
}

static void mem_check(struct backend_conn *conn, struct call *call) {
    LOCK_SERVICES;
    if (!fail_if_down(conn, call)) call_complete(call, OP_OK);
}

static void mem_acquire(struct backend_conn *conn, struct call *call) {
    struct backend *backend = conn->backend;
    LOCK_SERVICES;
    if (fail_if_down(conn, call)) return;
    void *listener = backend->wake_fd >= 0 ? backend : NULL;
    enum op_result result =
        store_acquire(backend->store, call->request, call->queue, listener, queue_notification,
                      mem_clock(), call->grant, &call->busy, &call->error);
    call_complete(call, result);
}

static void mem_transfer(struct backend_conn *conn, struct call *call) {
    LOCK_SERVICES;
    if (fail_if_down(conn, call)) return;
    call_complete(call, store_transfer(conn->backend->store, call->request, call->replaced,
                                       queue_notification, mem_clock(), call->grant, &call->error));
}

static void mem_cancel(struct backend_conn *conn, struct call *call) {
    LOCK_SERVICES;
    if (fail_if_down(conn, call)) return;
    bool found = store_cancel(conn->backend->store, call->request, queue_notification, mem_clock());
    call_complete(call, found ? OP_OK : OP_REJECTED);
}

static void mem_release(struct backend_conn *conn, struct call *call) {
    LOCK_SERVICES;
    if (fail_if_down(conn, call)) return;
    bool found = store_release(conn->backend->store, call->grant, queue_notification, mem_clock());
    call_complete(call, found ? OP_OK : OP_REJECTED);
}

static void mem_renew(struct backend_conn *conn, struct call *call) {
    LOCK_SERVICES;
    if (fail_if_down(conn, call)) return;
    for (int i = 0; i < call->n_renewals; i++) {
        struct lease_renewal *renewal = &call->renewals[i];
        const struct backend_lease *lease = renewal->lease;
        renewal->remaining_ms = store_renew(conn->backend->store, lease->grant, lease->ttl_ms,
                                            renewal->may_shorten, queue_notification, mem_clock());
        renewal->result = renewal->remaining_ms >= 0 ? OP_OK : OP_REJECTED;
    }
    call_complete(call, OP_OK);
}

static void mem_verify(struct backend_conn *conn, struct call *call) {
    LOCK_SERVICES;
    if (fail_if_down(conn, call)) return;
    int64_t remaining_ms =
        store_renew(conn->backend->store, call->grant, 0, false, queue_notification, mem_clock());
    call_complete(call, remaining_ms >= 0 ? OP_OK : OP_REJECTED);
}

static void mem_scan(struct backend_conn *conn, struct call *call) {
    LOCK_SERVICES;
    if (fail_if_down(conn, call)) return;
    store_scan(conn->backend->store, call->scan, queue_notification, mem_clock());
    call_complete(call, OP_OK);
}

/* --- administration --- */

static enum op_result mem_break(struct backend_conn *conn, const struct lock_request *request,
                                bool immediate, struct deadline deadline, struct break_result *ret,
                                pawl_error *error) {
    (void)deadline;
    LOCK_SERVICES;
    if (service_check_outage(conn->backend->store, error)) return OP_FAILED;
    return store_break(conn->backend->store, request, immediate, queue_notification, mem_clock(),
                       ret, error);
}

static enum op_result mem_list(struct backend_conn *conn, const char *name,
                               lock_record_fn *callback, void *data, struct deadline deadline,
                               pawl_error *error) {
    (void)deadline;
    struct lock_record *list;
    int n;
    {
        LOCK_SERVICES;
        if (service_check_outage(conn->backend->store, error)) return OP_FAILED;
        list = store_records(conn->backend->store, name, queue_notification, mem_clock(), &n);
    }

    if (n < 0) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    for (int i = 0; i < n && callback(&list[i], data); i++)
        continue;
    store_free_records(list, n);
    return OP_OK;
}

static enum op_result mem_tokens(struct backend_conn *conn, bool advance, uint64_t to,
                                 struct deadline deadline, struct token_info *ret,
                                 pawl_error *error) {
    (void)deadline;
    LOCK_SERVICES;
    if (service_check_outage(conn->backend->store, error)) return OP_FAILED;
    struct token_state *state = &conn->backend->store->tokens;
    int64_t now_us = clock_wall_us();
    if (advance) token_advance(state, now_us, to);
    *ret = (struct token_info){.since = state->since, .last = state->last, .clock_us = now_us};
    snprintf(ret->stored_id, sizeof ret->stored_id, "process %d", (int)process_id());
    snprintf(ret->server_id, sizeof ret->server_id, "process %d", (int)process_id());
    return OP_OK;
}

static int mem_simulate(struct backend *backend, int fault, const char *name,
                        uint64_t *ret_last_token, pawl_error *error) {
    LOCK_SERVICES;
    struct store *store = service_find(backend->name);
    if (!store) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    *ret_last_token = store->tokens.last;
    if (fault != PAWL_FAULT_LOSS)
        store_set_down(store, fault == PAWL_FAULT_OUTAGE, queue_notification);
    else if (!store_revoke(store, name, queue_notification, mem_clock()))
        return error_set(error, PAWL_EINVALID, NULL,
                         "cannot simulate a loss: nobody holds '%.200s' on mem:%s", name,
                         store->name);
    return PAWL_OK;
}

static enum op_result mem_update_period(struct backend_conn *conn, struct period_update *update,
                                        struct deadline deadline, pawl_error *error) {
    (void)deadline;
    LOCK_SERVICES;
    if (service_check_outage(conn->backend->store, error)) return OP_FAILED;

    char name[sizeof update->location.name + 24];
    snprintf(name, sizeof name, "%d:%s", (int)update->length_s, update->location.name);
    struct store_period *record = store_find_period(conn->backend->store, name);
    if (!record) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    strcpy(update->stored, record->text);
    if (!update->force && record->token > update->token) return OP_REJECTED;
    record->token = update->token;
    if (update->text) snprintf(record->text, sizeof record->text, "%s", update->text);
    return OP_OK;
}

static const struct conn_ops conn_ops = {
    .open = mem_open,
    .close = mem_close,
    .connect = mem_connect,
    .subscribe = mem_subscribe,
    .check = mem_check,
    .disconnect = mem_disconnect,
    .wait_set = mem_wait_set,
    .process = mem_process,
};

static const struct lock_ops lock_ops = {
    .acquire = mem_acquire,
    .cancel = mem_cancel,
    .release = mem_release,
    .verify = mem_verify,
    .scan = mem_scan,
    .transfer = mem_transfer,
};

static const struct lease_ops lease_ops = {
    .renew = mem_renew,
};

static const struct admin_ops admin_ops = {
    .list = mem_list,
    .break_lock = mem_break,
    .tokens = mem_tokens,
    .simulate = mem_simulate,
    .update_period = mem_update_period,
};

extern const struct backend_ops mem_backend;
const struct backend_ops mem_backend = {
    .caps = {.scheme = "mem",
             .lease_scope = LEASE_SCOPE_LOCK,
             .shared = true,
             .fifo = true,
             .local = true,
             .renew_batch = 1000,
             .ttl_min_ms = 100},
    .conn = &conn_ops,
    .lock = &lock_ops,
    .lease = &lease_ops,
    .admin = &admin_ops,
};
