/* client.c: opening and closing; what a client is asked that is not about one lock. */
#include "core/client.h"
#include "api/registry.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/utf8.h"
#include "core/lock.h"
#include "os/clock.h"
#include "os/process.h"
#include "pawl_guard.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define CLOSE_MS 1000
#define TTL_LOWEST_MS 100
#define TTL_HIGHEST_MS (INT64_C(24) * 3600 * 1000)

static int64_t boottime(void *data) {
    (void)data;
    return clock_now_ns();
}

int client_check_ttl(const pawl_client *c, int64_t ttl_ms, pawl_error *error) {
    const struct backend_caps *caps = &c->ops->caps;
    if (ttl_ms == 0) return PAWL_OK;
    if (ttl_ms < TTL_LOWEST_MS || ttl_ms > TTL_HIGHEST_MS)
        return error_set(error, PAWL_EINVALID, NULL, "a ttl is from 100 ms to 24 h, not %lld ms",
                         (long long)ttl_ms);
    if (caps->lease_scope != LEASE_SCOPE_NONE && ((caps->ttl_min_ms && ttl_ms < caps->ttl_min_ms) ||
                                                  (caps->ttl_max_ms && ttl_ms > caps->ttl_max_ms)))
        return error_set(error, PAWL_EINVALID, NULL,
                         "%s: has ttls from %lld to %lld ms, not %lld ms", caps->scheme,
                         (long long)caps->ttl_min_ms, (long long)caps->ttl_max_ms,
                         (long long)ttl_ms);
    int64_t margin = c->options.margin_ms;
    if (margin > ttl_ms / 2)
        return error_set(error, PAWL_EINVALID, NULL,
                         "a margin of %lld ms leaves too little of a ttl of %lld ms",
                         (long long)margin, (long long)ttl_ms);
    return PAWL_OK;
}

int client_new(const struct backend_ops *ops, struct backend *backend, struct url *url,
               const pawl_options *options, pawl_client **ret, pawl_error *error) {
    pawl_client *c = calloc(1, sizeof *c);
    if (!c || (options->label && !(c->label = strdup(options->label)))) {
        free(c);
        ops->close(backend, false);
        url_free(url);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }
    c->pid = process_id();
    c->ops = ops;
    c->backend = backend;
    c->url = url;
    c->options = *options;
    c->now = boottime;
    c->worker_wake_fd = c->hang_up_fd = c->event_fd = c->queue_fd = c->deadline_fd =
        c->spare_wake_fd = -1;
    c->worker_sleeps_until_ns = c->earliest_ns = INT64_MAX;
    pthread_mutex_init(&c->mutex, NULL);
    pthread_cond_init(&c->conn_available, NULL);
    pthread_cond_init(&c->proved, NULL);
    holder_info_encode(c->label, c->options.pid, c->holder_info);
    if (ops->configure) ops->configure(backend, c->options.ttl_ms, c->holder_info);
    *ret = c;
    return PAWL_OK;
}

static int check_options(pawl_client *c, pawl_error *error) {
    const struct backend_caps *caps = &c->ops->caps;
    const pawl_options *o = &c->options;
    if (o->flags)
        return error_set(error, PAWL_EINVALID, NULL, "unknown flags %#x in pawl_options", o->flags);
    if (o->ttl_ms <= 0 || o->margin_ms < 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "a ttl is from 100 ms to 24 h, a margin is not negative");
    if (o->for_correctness && !caps->safe_without_guard)
        return error_set(error, PAWL_EUNSAFE, NULL,
                         "%s: may grant a lock to another holder while this one is paused or cut "
                         "off; for correctness the "
                         "resource must check tokens: name a guard, or use file:",
                         caps->scheme);
    return client_check_ttl(c, o->ttl_ms, error);
}

PAWL_EXPORT int pawl_open(const char *text, const pawl_options *given, pawl_client **ret_client,
                          pawl_error *error) {
    pawl_options options = PAWL_OPTIONS_INIT;
    const struct backend_ops *ops;
    struct url *url;
    struct backend *backend;
    pawl_error own = PAWL_ERROR_INIT;
    int code = abi_struct_read(&options, given, "options of pawl_open", error);
    if (code) return code;
    code = text ? url_parse(text, &url, error) : error_set(error, PAWL_EINVALID, NULL, "no url");
    if (code) return code;
    code = registry_find_backend(url->scheme, &ops, error);
    if (code == PAWL_OK && ops->open(url, &backend, &own) != OP_OK) {
        error_copy(error, &own);
        code = own.code ? own.code : PAWL_EINVALID;
    }
    if (code) {
        url_free(url);
        return code;
    }
    pawl_client *c;
    code = client_new(ops, backend, url, &options, &c, error);
    if (code) return code;
    code = check_options(c, error);
    if (code == PAWL_OK)
        *ret_client = c;
    else
        pawl_close(c);
    return code;
}

int client_enter(pawl_client *c, pawl_error *error) {
    if (c->pid != process_id()) {
        if (c->started)
            return error_set(
                error, PAWL_EINVALID, NULL,
                "this process was forked after the client was used: open a client of its own (and "
                "pawl_close_after_fork this one)");
        c->pid = process_id(); /* opened, then forked: nothing is shared yet */
        holder_info_encode(c->label, c->options.pid, c->holder_info);
    }
    if (__atomic_load_n(&c->started, __ATOMIC_ACQUIRE)) return PAWL_OK;
    int code = PAWL_OK;
    pthread_mutex_lock(&c->mutex);
    if (!c->started) {
        /* else when it gets something to do */
        if (!client_is_local(c)) code = worker_start_locked(c, error);
        if (code == PAWL_OK) __atomic_store_n(&c->started, true, __ATOMIC_RELEASE);
    }
    pthread_mutex_unlock(&c->mutex);
    return code;
}

/* --- closing --- */

/* The thread is gone: whatever is still held or may be there is given back here, as far as time
 * allows. */
static void end_all(pawl_client *c) {
    int64_t end = clock_after_ms(client_now(c), CLOSE_MS);
    list_for_each_safe (l, &c->locks, link) {
        int64_t remaining_ms = (end - client_now(c)) / NS_PER_MS;
        if ((remaining_ms > 0 || client_is_local(c)) && (l->granted || l->needs_cleanup))
            lock_cleanup_step(l, remaining_ms, NULL);
    }
}

static void free_client(pawl_client *c, bool forked) {
    list_for_each_safe (l, &c->locks, link) {
        if (!forked) {
            local_queue_leave_locked(l);
            lease_detach_locked(l);
        }
        lock_free(l, forked);
    }
    lease_close(c, forked ? 0 : clock_after_ms(client_now(c), CLOSE_MS / 2), forked);
    pool_close_all(c, forked);
    if (c->notifier_ready) c->ops->notify_close(c->backend, forked);
    c->ops->close(c->backend, forked);
    int fds[] = {c->worker_wake_fd, c->hang_up_fd,  c->event_fd,
                 c->queue_fd,       c->deadline_fd, c->spare_wake_fd};
    for (int i = 0; i < 6; i++)
        if (fds[i] >= 0) close(fds[i]);
    heap_free(&c->leases);
    heap_free(&c->work);
    local_queue_free(c);
    map_free(&c->waiters);
    if (!forked) {
        pthread_mutex_destroy(&c->mutex);
        pthread_cond_destroy(&c->conn_available);
        pthread_cond_destroy(&c->proved);
    }
    url_free(c->url);
    free(c->label);
    free(c);
}

PAWL_EXPORT void pawl_close(pawl_client *c) {
    if (!c) return;
    if (c->pid != process_id() && c->started) {
        pawl_close_after_fork(c);
        return;
    }
    worker_stop(c);
    end_all(c);
    free_client(c, false);
}

PAWL_EXPORT void pawl_close_after_fork(pawl_client *c) {
    /* it is this process's own: its thread may run */
    if (c && c->pid == process_id())
        pawl_close(c);
    else if (c)
        free_client(c, true);
}

/* --- looking --- */

struct deadline client_deadline(const pawl_client *c, int64_t wait_ms) {
    int64_t end = clock_after_ms(client_now(c), wait_ms > 0 ? wait_ms : REQUEST_TIMEOUT_MS);
    return (struct deadline){.at_ns = end, .cancel_fd = -1};
}

PAWL_EXPORT int pawl_connect(pawl_client *c, int64_t wait_ms, pawl_error *error) {
    struct pool_conn *s;
    int code = client_enter(c, error);
    if (code == PAWL_OK) code = pool_checkout(c, POOL_ANY, client_deadline(c, wait_ms), &s, error);
    if (code == PAWL_OK) pool_checkin(c, s, false);
    return code;
}

struct inspection {
    pawl_entry_fn *fn;
    void *data;
    bool told; /* something: then it cannot begin again */
};

static bool show(const struct lock_record *r, void *data) {
    struct inspection *i = data;
    struct holder_info holder_info;
    pawl_entry entry = {.size = sizeof entry,
                        .name = r->name,
                        .token = (int64_t)r->token,
                        .since_ms = r->since_ms,
                        .remaining_ms = r->remaining_ms < 0 ? 0 : r->remaining_ms,
                        .held = r->position == 0,
                        .shared = r->shared,
                        .position = r->position};
    holder_info_parse(r->holder_info, &holder_info, &entry);
    i->told = true;
    bool go_on = i->fn(&entry, i->data) == 0;
    holder_info_free(&holder_info);
    return go_on;
}

int client_check_name(const char *name, pawl_error *error) {
    size_t n = name ? strnlen(name, NAME_MAX_BYTES + 1) : 0;
    if (n > 0 && n <= NAME_MAX_BYTES)
        return utf8_is_valid(name, n)
                   ? PAWL_OK
                   : error_set(error, PAWL_EINVALID, NULL, "the lock name is not UTF-8");
    return error_set(error, PAWL_EINVALID, NULL, "a lock name has 1 to %d bytes, this one has %s",
                     NAME_MAX_BYTES, n == 0 ? "none" : "more");
}

PAWL_EXPORT int pawl_inspect(pawl_client *c, const char *name, int64_t wait_ms, pawl_entry_fn *fn,
                             void *data, pawl_error *error) {
    struct pool_conn *s;
    struct inspection inspection = {fn, data, false};
    pawl_error own = PAWL_ERROR_INIT;
    enum op_result result;
    int code = name ? client_check_name(name, error) : PAWL_OK, tries = 0; /* NULL: all */
    if (!code) code = client_enter(c, error);
    if (code) return code;
    const struct deadline deadline = client_deadline(c, wait_ms);
    do {
        code = pool_checkout(c, POOL_ANY, deadline, &s, error);
        if (code) return code;
        result = c->ops->list(s->handle, name, show, &inspection, deadline, &own);
    } while (pool_checkin_should_retry(c, s, result, &own, deadline, &tries) && !inspection.told);
    if (result == OP_OK) return PAWL_OK;
    error_copy(error, &own);
    return own.code ? own.code : PAWL_EUNREACHABLE;
}

PAWL_EXPORT int pawl_guarantees(pawl_client *c, char *json, size_t size, pawl_error *error) {
    const struct backend_caps *caps = &c->ops->caps;
    int n = snprintf(json, size,
                     "{\"scheme\":\"%s\",\"one_holder\":true,\"one_holder_if_paused\":%s,"
                     "\"shared\":%s,\"fifo\":%s,"
                     "\"freed_after_death\":\"%s\"}",
                     caps->scheme, caps->safe_without_guard ? "true" : "false",
                     caps->shared ? "true" : "false", caps->fifo ? "true" : "false",
                     caps->lease_scope == LEASE_SCOPE_NONE ? "at once" : "ttl");
    return n >= 0 && (size_t)n < size
               ? PAWL_OK
               : error_set(error, PAWL_EINVALID, NULL, "a buffer of %zu bytes is too small", size);
}

/* --- small things --- */

PAWL_EXPORT const char *pawl_version(void) {
    static char text[160];
    char list[128];
    registry_list_schemes(list, sizeof list);
    snprintf(text, sizeof text, PAWL_VERSION_TEXT " %s; layout 1", list);
    return text;
}

PAWL_EXPORT void pawl_options_init(pawl_options *options, size_t size) {
    const pawl_options init = PAWL_OPTIONS_INIT;
    abi_struct_init(options, size, &init);
}

PAWL_EXPORT void pawl_acquire_init(pawl_acquire_options *options, size_t size) {
    const pawl_acquire_options init = PAWL_ACQUIRE_INIT;
    abi_struct_init(options, size, &init);
}

PAWL_EXPORT const char *pawl_strerror(int code) {
    static const char *const texts[] = {
        "done",
        "busy",
        "waited too long",
        "cancelled",
        "lock lost",
        "service unreachable",
        "denied",
        "unsafe set-up",
        "invalid argument",
        "not supported here",
        "internal error",
    };
    static const char *const refusals[] = {
        "stale token", "wrong lock", "damaged token", "no such record", "no token",
    };
    if (code >= PAWL_GSTALE && code <= PAWL_GNOTOKEN) return refusals[code - PAWL_GSTALE];
    return code >= 0 && code <= PAWL_EINTERNAL ? texts[code] : "unknown code";
}
