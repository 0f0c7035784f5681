#include "tests/c/system/redis/probe.h"
#include "module.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/load_backend.h"
#include <stdio.h>
#include <string.h>

const struct backend_ops *probe_backend;

struct deadline probe_soon(int ms) {
    return (struct deadline){.at_ns = clock_after_ms(clock_now_ns(), ms), .cancel_fd = -1};
}

static void clear_error(struct probe *probe) {
    probe->error = (pawl_error)PAWL_ERROR_INIT;
}

static void open_url(struct probe *probe, const char *text) {
    memset(probe, 0, sizeof *probe);
    clear_error(probe);
    if (!probe_backend) probe_backend = load_backend_file(REDIS_MODULE);

    if (url_parse(text, &probe->url, &probe->error)) fail_msg("%s", probe->error.message);
    if (blocking_open(probe_backend, probe->url, &probe->backend, &probe->error) != OP_OK)
        fail_msg("%s", probe->error.message);
    snprintf(probe->holder_info, sizeof probe->holder_info, "host=h&pid=1&command=probe");
    probe->lease = (struct backend_lease){.ttl_ms = 10000, .grant = &probe->grant};
    probe->request = (struct lock_request){
        .ttl_ms = 10000, .holder_info = probe->holder_info, .lease = &probe->lease};
    probe->grant.request = &probe->request;
    probe_name(probe, "probe");
}

#define FORMAT_URL(format)                                                                         \
    char text[512];                                                                                \
    va_list arguments;                                                                             \
    va_start(arguments, format);                                                                   \
    vsnprintf(text, sizeof text, format, arguments);                                               \
    va_end(arguments)

void probe_open(struct probe *probe, const char *format, ...) {
    FORMAT_URL(format);
    open_url(probe, text);
}

enum op_result probe_connect(struct probe *probe) {
    clear_error(probe);
    return probe_backend->conn->connect(probe->backend, probe_soon(10000), &probe->conn,
                                        &probe->error);
}

void probe_ready(struct probe *probe, const char *format, ...) {
    FORMAT_URL(format);
    open_url(probe, text);
    if (probe_connect(probe) != OP_OK) fail_msg("%s", probe->error.message);
}

static bool note_wakeup(struct waker *waker, const unsigned char owner[16], int64_t at_ns) {
    struct probe *probe = container_of(waker, struct probe, waker);
    if (owner && probe->wake_at_ns != WAKE_NOW) probe->wake_at_ns = at_ns;
    return true;
}

enum op_result probe_subscribe(struct probe *probe) {
    clear_error(probe);
    probe->waker.wake = note_wakeup;
    probe->wake_at_ns = INT64_MAX;
    return probe_backend->conn->subscribe(probe->backend, &probe->waker, probe_soon(60000),
                                          &probe->subscription, &probe->error);
}

bool probe_is_woken(void *data) {
    struct probe *probe = data;
    if (probe->subscription)
        blocking_read_notifications(probe_backend, &probe->subscription, &probe->error);
    if (clock_now_ns() < probe->wake_at_ns) return false;

    probe->wake_at_ns = INT64_MAX;
    return true;
}

void probe_name(struct probe *probe, const char *name) {
    snprintf(probe->name, sizeof probe->name, "%s", name);
    probe->request.name = probe->name;
    probe->request.name_len = strlen(probe->name);
    random_bytes(probe->request.owner, sizeof probe->request.owner);
}

enum op_result probe_acquire(struct probe *probe, bool queue) {
    clear_error(probe);
    return blocking_acquire(probe_backend, &probe->conn, &probe->request, queue, probe_soon(10000),
                            &probe->grant, &probe->busy, &probe->error);
}

enum op_result probe_renew(struct probe *probe) {
    struct backend_lease *leases[] = {&probe->lease};
    enum op_result lock_result = OP_INDETERMINATE;
    int64_t remaining_ms;
    clear_error(probe);
    enum op_result result =
        blocking_renew(probe_backend, &probe->conn, leases, 1, probe_soon(10000), &lock_result,
                       &remaining_ms, &probe->error);
    return result == OP_OK ? lock_result : result;
}

enum op_result probe_verify(struct probe *probe) {
    clear_error(probe);
    return blocking_verify(probe_backend, &probe->conn, &probe->grant, probe_soon(60000),
                           &probe->error);
}

enum op_result probe_release(struct probe *probe) {
    clear_error(probe);
    return blocking_release(probe_backend, &probe->conn, &probe->grant, probe_soon(10000),
                            &probe->error);
}

enum op_result probe_cancel(struct probe *probe) {
    clear_error(probe);
    return blocking_cancel(probe_backend, &probe->conn, &probe->request, probe_soon(10000),
                           &probe->error);
}

void probe_drop(struct probe *probe) {
    blocking_disconnect(probe_backend, &probe->conn);
}

void probe_close(struct probe *probe) {
    probe_drop(probe);
    blocking_disconnect(probe_backend, &probe->subscription);
    probe_backend->conn->close(probe->backend, false);
    url_free(probe->url);
    probe->backend = NULL;
}
