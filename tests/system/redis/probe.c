#include "tests/system/redis/probe.h"
#include "module.h"
#include "os/clock.h"
#include "os/random.h"
#include <dlfcn.h>
#include <stdio.h>
#include <string.h>

const struct backend_ops *probe_backend;

struct deadline probe_soon(int ms) {
    return (struct deadline){.at_ns = clock_after_ms(clock_now_ns(), ms), .cancel_fd = -1};
}

static void clear(struct probe *p) {
    p->error = (pawl_error)PAWL_ERROR_INIT;
}

static void open_url(struct probe *p, const char *text) {
    struct url *url;
    memset(p, 0, sizeof *p);
    clear(p);
    if (!probe_backend) {
        void *module = dlopen(REDIS_MODULE, RTLD_NOW | RTLD_LOCAL);
        if (!module) fail_msg("%s", dlerror());
        probe_backend = *(const struct backend_ops *const *)dlsym(module, MODULE_BACKEND_SYMBOL);
    }
    if (url_parse(text, &url, &p->error)) fail_msg("%s", p->error.message);
    if (probe_backend->open(url, &p->backend, &p->error) != OP_OK) fail_msg("%s", p->error.message);
    url_free(url);
    snprintf(p->holder_info, sizeof p->holder_info, "host=h&pid=1&command=probe");
    p->lease = (struct backend_lease){.ttl_ms = 10000, .grant = &p->grant};
    p->request =
        (struct lock_request){.ttl_ms = 10000, .holder_info = p->holder_info, .lease = &p->lease};
    p->grant.request = &p->request;
    probe_name(p, "probe");
}

#define URL_OF(format)                                                                             \
    char text[512];                                                                                \
    va_list arguments;                                                                             \
    va_start(arguments, format);                                                                   \
    vsnprintf(text, sizeof text, format, arguments);                                               \
    va_end(arguments)

void probe_open(struct probe *p, const char *format, ...) {
    URL_OF(format);
    open_url(p, text);
}

enum op_result probe_connect(struct probe *p) {
    clear(p);
    return probe_backend->connect(p->backend, probe_soon(10000), &p->conn, &p->error);
}

void probe_ready(struct probe *p, const char *format, ...) {
    URL_OF(format);
    open_url(p, text);
    if (probe_connect(p) != OP_OK) fail_msg("%s", p->error.message);
}

void probe_name(struct probe *p, const char *name) {
    snprintf(p->name, sizeof p->name, "%s", name);
    p->request.name = p->name;
    p->request.name_len = strlen(p->name);
    random_bytes(p->request.owner, sizeof p->request.owner);
}

enum op_result probe_acquire(struct probe *p, bool queue) {
    clear(p);
    return probe_backend->acquire(p->conn, &p->request, queue, probe_soon(10000), &p->grant,
                                  &p->busy, &p->error);
}

enum op_result probe_renew(struct probe *p) {
    struct backend_lease *leases[] = {&p->lease};
    enum op_result each = OP_INDETERMINATE;
    int64_t left;
    clear(p);
    enum op_result result =
        probe_backend->renew(p->conn, leases, 1, probe_soon(10000), &each, &left, &p->error);
    return result == OP_OK ? each : result;
}

enum op_result probe_release(struct probe *p) {
    struct lock_grant *grants[] = {&p->grant};
    enum op_result each = OP_INDETERMINATE;
    clear(p);
    enum op_result result =
        probe_backend->release(p->conn, grants, 1, probe_soon(10000), &each, &p->error);
    return result == OP_OK ? each : result;
}

enum op_result probe_cancel(struct probe *p) {
    clear(p);
    return probe_backend->cancel(p->conn, &p->request, probe_soon(10000), &p->error);
}

void probe_drop(struct probe *p) {
    if (p->conn) probe_backend->disconnect(p->conn, false);
    p->conn = NULL;
}

void probe_close(struct probe *p) {
    probe_drop(p);
    probe_backend->close(p->backend, false);
    p->backend = NULL;
}
