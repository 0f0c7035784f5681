/* Fuzzes the Kubernetes backend. See script.h. A reply is `STATUS SECONDS BODY`. SECONDS is the
 * server's time after 2027-01-15T08:00:00Z, or `-` if the reply has no date. The body `=` repeats
 * the request as the server would store it. With an even digit, the client knows the server's
 * version. */
#include "backends/kubernetes/api.h"
#include "net/http2.h"
#include "net/resolve.h"
#include "os/clock.h"
#include "tests/c/fuzz/script.h"
#include <string.h>

#define START_S 1800000000

extern const struct backend_ops kubernetes_backend;

static json_t *request_body;
static bool knows_version, asks_for_version;

/* The linker redirects these functions here. */
__typeof__(resolve_connect_next) __wrap_resolve_connect_next;
__typeof__(clock_wait_fd) __wrap_clock_wait_fd;
__typeof__(http2_connect) __wrap_http2_connect;
__typeof__(http2_start) __wrap_http2_start;
__typeof__(http2_write) __wrap_http2_write;
__typeof__(http2_wait) __wrap_http2_wait;
__typeof__(http2_finish) __wrap_http2_finish;

enum op_result __wrap_resolve_connect_next(struct resolver *resolver, const char *host, int port,
                                           struct address_cursor *cursor, struct deadline deadline,
                                           int *ret, pawl_error *error) {
    (void)resolver, (void)host, (void)port, (void)cursor, (void)deadline, (void)error;
    *ret = -1;
    return OP_OK;
}

/* The pauses for an overloaded server take no time. */
int __wrap_clock_wait_fd(int fd, short events, int64_t at_ns, int cancel_fd) {
    (void)fd, (void)events, (void)at_ns, (void)cancel_fd;
    return 0;
}

enum op_result __wrap_http2_connect(int fd, const char *host, int port,
                                    const struct tls_options *tls, struct deadline deadline,
                                    struct http2 **ret, pawl_error *error) {
    (void)port, (void)tls, (void)deadline, (void)error;
    MUST(*ret = http2_open(fd, NULL, host, false, host));
    return OP_OK;
}

bool __wrap_http2_start(struct http2 *http, struct http2_call *call, const char *method,
                        const char *path, const struct http2_header *headers, int n) {
    (void)http, (void)call, (void)method, (void)headers, (void)n;
    asks_for_version = strcmp(path, "/version") == 0;
    return true;
}

bool __wrap_http2_write(struct http2 *http, struct http2_call *call, const void *data, size_t size,
                        bool end) {
    (void)http, (void)call, (void)end;
    json_decref(request_body);
    request_body = data ? json_loadb(data, size, 0, NULL) : NULL;
    return true;
}

static char *format_stored_lease(void) {
    json_t *metadata = json_object_get(request_body, "metadata");
    json_object_set_new(metadata, "resourceVersion", json_string("2"));
    if (!json_object_get(metadata, "creationTimestamp"))
        json_object_set_new(metadata, "creationTimestamp", json_string("2027-01-15T08:00:00Z"));
    return request_body ? json_dumps(request_body, 0) : strdup("");
}

bool __wrap_http2_wait(struct http2 *http, const struct http2_call *waiting, size_t enough,
                       struct deadline deadline, pawl_error *error) {
    struct http2_call *call = (struct http2_call *)(uintptr_t)waiting;
    char reply[REPLY_SIZE] = "200 0 {\"gitVersion\":\"v1.34.0\"}", *rest;
    (void)http, (void)enough, (void)deadline;
    if (!(asks_for_version && knows_version) && !script_next_reply(reply)) {
        error_set(error, PAWL_EUNREACHABLE, NULL, "no reply");
        return false;
    }

    /* http2.c admits statuses of three digits, and years of four. */
    call->status = (int)(strtoul(reply, &rest, 10) % 1000);
    bool has_date = strncmp(rest, " - ", 3) != 0;
    call->date_s = has_date ? START_S + strtoll(rest, &rest, 10) % 250000000000 : 0;
    rest += strspn(rest, " -");

    char *body = strcmp(rest, "=") == 0 ? format_stored_lease() : strdup(rest);
    MUST(body);
    call->in = (unsigned char *)body;
    call->in_used = strlen(body);
    return true;
}

void __wrap_http2_finish(struct http2 *http, struct http2_call *call) {
    (void)http;
    free(call->in);
}

static const char *url(int digit) {
    knows_version = digit % 2 == 0;
    return "kubernetes://:token@server/default";
}

const struct fuzz_target target = {&kubernetes_backend, url};
