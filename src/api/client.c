/* The public functions that open, describe and close a client. */
#include "core/client.h"
#include "api/registry.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/metrics.h"
#include "base/utf8.h"
#include "core/lock.h"
#include "os/clock.h"
#include "os/process.h"
#include "pawl_guard.h"
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define CLOSE_TIMEOUT_MS 1000
#define TTL_MIN_MS 100
#define TTL_MAX_MS (INT64_C(24) * 3600 * 1000)

static int64_t default_clock(void *data) {
    (void)data;
    return clock_now_ns();
}

int client_check_ttl(const pawl_client *client, int64_t ttl_ms, pawl_error *error) {
    const struct backend_caps *caps = &client->ops->caps;
    if (ttl_ms == 0) return PAWL_OK;
    if (ttl_ms < TTL_MIN_MS || ttl_ms > TTL_MAX_MS)
        return error_set(error, PAWL_EINVALID, NULL,
                         "the ttl must be from 100 ms to 24 h, not %lld ms", (long long)ttl_ms);
    if (caps->lease_scope != LEASE_SCOPE_NONE && ((caps->ttl_min_ms && ttl_ms < caps->ttl_min_ms) ||
                                                  (caps->ttl_max_ms && ttl_ms > caps->ttl_max_ms)))
        return error_set(error, PAWL_EINVALID, NULL,
                         "the %s backend requires a ttl from %lld to %lld ms, not %lld ms",
                         caps->scheme, (long long)caps->ttl_min_ms, (long long)caps->ttl_max_ms,
                         (long long)ttl_ms);
    int64_t margin = client->options.margin_ms;
    if (margin > ttl_ms / 2)
        return error_set(error, PAWL_EINVALID, NULL,
                         "the margin of %lld ms is more than half of the ttl of %lld ms",
                         (long long)margin, (long long)ttl_ms);
    return PAWL_OK;
}

int client_new(const struct backend_ops *ops, struct backend *backend, struct url *url,
               const pawl_options *options, pawl_client **ret, pawl_error *error) {
    pawl_client *client = calloc(1, sizeof *client);
    if (!client || (options->label && !(client->label = strdup(options->label)))) {
        free(client);
        ops->close(backend, false);
        url_free(url);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    client->pid = process_id();
    client->ops = ops;
    client->backend = backend;
    client->url = url;
    client->options = *options;
    client->now = default_clock;
    client->worker_wake_fd = -1;
    client->hang_up_fd = -1;
    client->event_fd = -1;
    client->queue_fd = -1;
    client->deadline_fd = -1;
    client->spare_wake_fd = -1;
    client->worker_sleeps_until_ns = client->earliest_ns = INT64_MAX;
    pthread_mutex_init(&client->mutex, NULL);
    pthread_cond_init(&client->conn_available, NULL);
    pthread_cond_init(&client->verify_done, NULL);
    holder_info_encode(client->label, client->options.pid, client->holder_info);
    if (ops->configure) ops->configure(backend, client->options.ttl_ms, client->holder_info);
    *ret = client;
    return PAWL_OK;
}

static int check_options(pawl_client *client, pawl_error *error) {
    const struct backend_caps *caps = &client->ops->caps;
    const pawl_options *options = &client->options;
    if (options->flags)
        return error_set(error, PAWL_EINVALID, NULL, "unknown flags %#x in pawl_options",
                         options->flags);
    if (options->ttl_ms <= 0 || options->margin_ms < 0)
        return error_set(
            error, PAWL_EINVALID, NULL,
            "the ttl must be from 100 ms to 24 h, and the margin must not be negative");
    if (options->for_correctness && !caps->safe_without_guard)
        return error_set(
            error, PAWL_EUNSAFE, NULL,
            "the %s backend can reassign a lock while its holder is paused or disconnected; for "
            "correctness the resource must check tokens: name a guard, or use file:",
            caps->scheme);
    return client_check_ttl(client, options->ttl_ms, error);
}

PAWL_EXPORT int pawl_open(const char *text, const pawl_options *user_options,
                          pawl_client **ret_client, pawl_error *error) {
    pawl_options options = PAWL_OPTIONS_INIT;
    const struct backend_ops *ops;
    struct url *url;
    struct backend *backend;
    pawl_error op_error = PAWL_ERROR_INIT;
    int code = abi_struct_read(&options, user_options, "options of pawl_open", error);
    if (code) return code;

    code = text ? url_parse(text, &url, error)
                : error_set(error, PAWL_EINVALID, NULL, "cannot open a client: the url is NULL");
    if (code) return code;
    code = registry_find_backend(url->scheme, &ops, error);
    if (code == PAWL_OK && ops->open(url, &backend, &op_error) != OP_OK) {
        error_copy(error, &op_error);
        code = op_error.code ? op_error.code : PAWL_EINVALID;
    }

    if (code) {
        url_free(url);
        return code;
    }

    pawl_client *client;
    code = client_new(ops, backend, url, &options, &client, error);
    if (code) return code;

    code = check_options(client, error);
    if (code == PAWL_OK)
        *ret_client = client;
    else
        pawl_close(client);
    return code;
}

int client_enter(pawl_client *client, pawl_error *error) {
    if (client->pid != process_id()) {
        if (client->started)
            return error_set(error, PAWL_EINVALID, NULL,
                             "cannot use the parent's client in a forked process; call "
                             "pawl_close_after_fork and open a new client");
        client->pid = process_id(); /* the client was unused before the fork, so adopt it */
        holder_info_encode(client->label, client->options.pid, client->holder_info);
    }

    if (__atomic_load_n(&client->started, __ATOMIC_ACQUIRE)) return PAWL_OK;
    int code = PAWL_OK;
    pthread_mutex_lock(&client->mutex);
    if (!client->started) {
        /* A local client starts its worker on demand. */
        if (!client_is_local(client)) code = worker_start_locked(client, error);
        if (code == PAWL_OK) __atomic_store_n(&client->started, true, __ATOMIC_RELEASE);
    }
    pthread_mutex_unlock(&client->mutex);
    return code;
}

/* --- closing --- */

/* Releases or cancels the remaining locks until the timeout. The worker must have stopped. */
static void release_all(pawl_client *client) {
    int64_t deadline_ns = clock_after_ms(client_now(client), CLOSE_TIMEOUT_MS);
    list_for_each_safe (lock, &client->locks, link) {
        int64_t remaining_ms = (deadline_ns - client_now(client)) / NS_PER_MS;
        if ((remaining_ms > 0 || client_is_local(client)) && (lock->granted || lock->needs_cleanup))
            lock_cleanup_step(lock, remaining_ms, NULL);
    }
}

static void free_client(pawl_client *client, bool forked) {
    list_for_each_safe (lock, &client->locks, link) {
        if (!forked) {
            local_queue_leave_locked(lock);
            lease_detach_locked(lock);
        }
        lock_free(lock, forked);
    }

    lease_close(client, forked ? 0 : clock_after_ms(client_now(client), CLOSE_TIMEOUT_MS / 2),
                forked);
    pool_close_all(client, forked);
    if (client->notifier_ready) client->ops->notify_close(client->backend, forked);
    client->ops->close(client->backend, forked);
    int fds[] = {client->worker_wake_fd, client->hang_up_fd,  client->event_fd,
                 client->queue_fd,       client->deadline_fd, client->spare_wake_fd};

    for (size_t i = 0; i < sizeof fds / sizeof *fds; i++)
        if (fds[i] >= 0) close(fds[i]);
    heap_free(&client->leases);
    heap_free(&client->work);
    local_queue_free(client);
    map_free(&client->waiters);
    if (!forked) {
        pthread_mutex_destroy(&client->mutex);
        pthread_cond_destroy(&client->conn_available);
        pthread_cond_destroy(&client->verify_done);
    }

    url_free(client->url);
    free(client->label);
    free(client);
}

PAWL_EXPORT void pawl_close(pawl_client *client) {
    if (!client) return;
    if (client->pid != process_id() && client->started) {
        pawl_close_after_fork(client);
        return;
    }
    worker_stop(client);
    release_all(client);
    free_client(client, false);
}

PAWL_EXPORT void pawl_close_after_fork(pawl_client *client) {
    /* Without a fork the worker may still be running, so close normally. */
    if (client && client->pid == process_id())
        pawl_close(client);
    else if (client)
        free_client(client, true);
}

/* --- connecting and reporting --- */

struct deadline client_deadline(const pawl_client *client, int64_t wait_ms) {
    int64_t deadline_ns =
        clock_after_ms(client_now(client), wait_ms > 0 ? wait_ms : REQUEST_TIMEOUT_MS);
    return (struct deadline){.at_ns = deadline_ns, .cancel_fd = -1};
}

PAWL_EXPORT int pawl_connect(pawl_client *client, int64_t wait_ms, pawl_error *error) {
    struct pool_conn *conn;
    int code = client_enter(client, error);
    if (code == PAWL_OK)
        code = pool_checkout(client, POOL_ANY, client_deadline(client, wait_ms), &conn, error);
    if (code == PAWL_OK) pool_checkin(client, conn, false);
    return code;
}

int client_check_name(const char *name, pawl_error *error) {
    size_t n = name ? strnlen(name, NAME_MAX_BYTES + 1) : 0;
    if (n > 0 && n <= NAME_MAX_BYTES)
        return utf8_is_valid(name, n)
                   ? PAWL_OK
                   : error_set(error, PAWL_EINVALID, NULL, "the lock name is not UTF-8");
    return error_set(error, PAWL_EINVALID, NULL,
                     "a lock name must have 1 to %d bytes, but this one is %s", NAME_MAX_BYTES,
                     n == 0 ? "empty" : "longer");
}

PAWL_EXPORT void pawl_guarantees(pawl_client *client, pawl_backend_info *ret) {
    const struct backend_caps *caps = &client->ops->caps;
    const pawl_backend_info info = {
        .size = sizeof info,
        .scheme = caps->scheme,
        .safe_without_guard = caps->safe_without_guard,
        .shared = caps->shared,
        .fifo = caps->fifo,
        .uses_lease = caps->lease_scope != LEASE_SCOPE_NONE,
    };
    abi_struct_write(ret, &info);
}

PAWL_EXPORT size_t pawl_metrics(char *text, size_t size) {
    char *full_text = NULL;
    size_t length = 0;
    FILE *file = open_memstream(&full_text, &length);
    if (!file) return 0;

    metrics_write(&process_metrics, true, file);
    if (fclose(file)) length = 0;
    if (size) {
        size_t n = length < size ? length : size - 1;
        if (n) memcpy(text, full_text, n);
        text[n] = 0;
    }

    free(full_text);
    return length;
}

/* --- version, defaults and error strings --- */

static char version_text[160];

static void format_version(void) {
    char list[128];
    registry_list_schemes(list, sizeof list);
    snprintf(version_text, sizeof version_text, PAWL_VERSION_TEXT " %s; layout 1", list);
}

PAWL_EXPORT const char *pawl_version(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, format_version);
    return version_text;
}

PAWL_EXPORT void pawl_options_init(pawl_options *options, size_t size) {
    const pawl_options defaults = PAWL_OPTIONS_INIT;
    abi_struct_init(options, size, &defaults);
}

PAWL_EXPORT void pawl_acquire_init(pawl_acquire_options *options, size_t size) {
    const pawl_acquire_options defaults = PAWL_ACQUIRE_INIT;
    abi_struct_init(options, size, &defaults);
}

PAWL_EXPORT const char *pawl_strerror(int code) {
    static const char *const texts[] = {
        "success",          "busy",
        "timed out",        "cancelled",
        "lock lost",        "service unreachable",
        "denied",           "unsafe configuration",
        "invalid argument", "not supported",
        "internal error",
    };
    static const char *const guard_texts[] = {
        "stale token", "wrong lock", "damaged token", "no such record", "no token",
    };
    if (code >= PAWL_GSTALE && code <= PAWL_GNOTOKEN) return guard_texts[code - PAWL_GSTALE];
    return code >= 0 && code <= PAWL_EINTERNAL ? texts[code] : "unknown code";
}
