/* conn.c: connections and calls: endpoints in turn, TLS, login; what the server's words mean for a
 * question. */
#include "backends/etcd/etcd.h"
#include "base/redact.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define ATTEMPT_MS                                                                                 \
    1000 /* a member that lost the leader keeps a request for seconds that another one answers at  \
          * once                                                                                   \
          */

static enum op_result connect_one(struct backend *backend, const struct url_host *host,
                                  struct deadline deadline, struct http2 **ret, pawl_error *error) {
    struct tls *tls = NULL;
    char node[128];
    int fd;
    snprintf(node, sizeof node, strchr(host->host, ':') ? "[%.110s]:%d" : "%.110s:%d", host->host,
             host->port);
    enum op_result result = resolve_connect(host->host, host->port, deadline, &fd, error);
    if (result != OP_OK) return result;
    if (backend->place.tls && (result = tls_connect(fd, &backend->place.tls_options, host->host,
                                                    node, deadline, &tls, error)) != OP_OK) {
        close(fd);
        return result;
    }
    *ret = http2_open(fd, tls, node, backend->place.tls, node);
    if (*ret) return OP_OK;
    error_set(error, PAWL_EINTERNAL, node, "out of memory");
    return OP_FAILED;
}

/* In words, and as a verdict: what etcd says when it does not do what was asked. */
static enum op_result verdict(const struct etcd_config *place, struct http2 *h,
                              const struct grpc_reply *reply, pawl_error *error) {
    const char *node = http2_node(h), *text = reply->message;
    enum op_result result = OP_FAILED;
    int code = PAWL_EINTERNAL;
    const char *advice = "", *alone = " (no majority agreed in time: it is cut off, a leader is "
                                      "being elected, or disks are slow)";
    char permissions[PREFIX_MAX + 64];
    switch (reply->status) {
    case GRPC_DENIED:
        code = PAWL_EDENIED;
        snprintf(permissions, sizeof permissions, " (the role needs readwrite on the prefix %s)",
                 place->prefix);
        advice = permissions;
        break;
    case GRPC_UNAUTHENTICATED:
        code = PAWL_EDENIED;
        break;
    case GRPC_INVALID:
        if (strstr(text, "user name is empty"))
            advice = " (it wants a user: etcd://user:password@host)";
        if (strstr(text, "authentication failed")) advice = " (user or password is wrong)";
        code = *advice ? PAWL_EDENIED : PAWL_EINTERNAL;
        break;
    case GRPC_EXHAUSTED:
        code = PAWL_EUNREACHABLE;
        if (strstr(text, "space"))
            advice = ": its space quota is used up, so no new lock can be taken (what is held is "
                     "renewed and released); "
                     "compact, defragment, then etcdctl alarm disarm";
        break;
    case GRPC_UNAVAILABLE:
        code = PAWL_EUNREACHABLE;
        if (strstr(text, "no leader"))
            advice = " (most of its members are down or cut off: bring them back)";
        else
            result = OP_INDETERMINATE,
            advice = alone; /* "request timed out": it may have been applied */
        break;
    case GRPC_UNIMPLEMENTED:
        code = PAWL_EUNSUPPORTED;
        advice = " (is that etcd v3?)";
        break;
    case GRPC_NOT_FOUND:
        code = PAWL_ELOST;
        break; /* the lease: keys are never "not found" */
    case GRPC_PRECONDITION:
        break;
    default:
        if (strstr(text, "context canceled"))
            advice = " (a grpc-proxy? it carries no renewals of ours: name the members)";
        if (strstr(text, "deadline exceeded")) advice = alone;
        code = PAWL_EUNREACHABLE;
        result = OP_INDETERMINATE; /* "context deadline exceeded", and what nobody knows */
    }
    error_set(error, code, node, "%s: etcd says: %.250s (gRPC status %d)%s", http2_error_prefix(h),
              text, reply->status, advice);
    return result;
}

static enum op_result login(const struct etcd_config *place, struct http2 *h,
                            struct deadline deadline, char ret[LOGIN_MAX], pawl_error *error) {
    Pb__AuthenticateRequest request = PB__AUTHENTICATE_REQUEST__INIT;
    unsigned char packed[2048];
    struct grpc_reply reply;
    *ret = 0;
    if (!place->user) return OP_OK;
    request.name = place->user;
    request.password = place->password;
    if (pb__authenticate_request__get_packed_size(&request) > sizeof packed) {
        error_set(error, PAWL_EINVALID, NULL, "user or password is too long");
        return OP_FAILED;
    }
    size_t size = pb__authenticate_request__pack(&request, packed);
    enum op_result result = grpc_call(h, "/etcdserverpb.Auth/Authenticate", NULL, packed, size,
                                      deadline, &reply, error);
    explicit_bzero(packed, sizeof packed);
    if (result != OP_OK) return OP_INDETERMINATE;
    if (reply.status == GRPC_PRECONDITION) return OP_OK; /* authentication is not enabled there */
    if (reply.status != GRPC_OK) {
        redact_echo(reply.message, place->password);
        return verdict(place, h, &reply, error);
    }
    Pb__AuthenticateResponse *answer =
        pb__authenticate_response__unpack(NULL, reply.size, reply.body);
    bool fits = answer && strlen(answer->token) < LOGIN_MAX;
    if (fits) strcpy(ret, answer->token);
    pb__authenticate_response__free_unpacked(answer, NULL);
    free(reply.body);
    if (fits) return OP_OK;
    error_set(error, PAWL_EUNSUPPORTED, http2_node(h),
              "%s: the login's token has more than %d bytes", http2_error_prefix(h), LOGIN_MAX - 1);
    return OP_FAILED;
}

enum op_result connect_member(struct backend *backend, size_t i, bool log_in,
                              struct deadline deadline, struct backend_conn *ret,
                              pawl_error *error) {
    struct http2 *h = NULL;
    enum op_result result = connect_one(backend, &backend->place.hosts[i], deadline, &h, error);
    if (result == OP_OK && log_in) {
        http2_set_context(h, "logging in as", backend->place.user);
        result = login(&backend->place, h, deadline, ret->token, error);
    }
    if (result != OP_OK) {
        http2_close(h, true);
        return result;
    }
    ret->backend = backend;
    ret->h = h;
    ret->at = i;
    ret->admitted = false;
    return OP_OK;
}

enum op_result etcd_connect_any(struct backend *backend, bool log_in, struct deadline deadline,
                                struct backend_conn *ret, pawl_error *error) {
    size_t n = backend->place.n_hosts;
    unsigned first = atomic_load(&backend->next);
    for (size_t i = 0; i < n; i++) {
        int64_t now = clock_now_ns();
        /* Each may have its share of the time that is left, the last one all of it. */
        int64_t left =
            deadline.at_ns == INT64_MAX ? INT64_MAX : (deadline.at_ns - now) / (int64_t)(n - i);
        struct deadline share = {.at_ns = deadline.at_ns, .cancel_fd = deadline.cancel_fd};
        if (i + 1 < n)
            share.at_ns = now + (left < ATTEMPT_MS * NS_PER_MS ? left : ATTEMPT_MS * NS_PER_MS);
        pawl_error one = PAWL_ERROR_INIT;
        if (connect_member(backend, (first + i) % n, log_in, share, ret, &one) == OP_OK) {
            atomic_store(&backend->next, (first + (unsigned)i) % (unsigned)n);
            return OP_OK;
        }
        error_all_failed(error, &one, i + 1, "members");
        if (one.code == PAWL_ECANCELLED) break;
        atomic_store(&backend->next, (first + (unsigned)i + 1) % (unsigned)n);
    }
    return OP_FAILED;
}

/* Unless somebody found that out before: two steps might lead back to it. */
void pass_over(struct backend *backend, size_t at) {
    unsigned here = (unsigned)at;
    atomic_compare_exchange_strong(&backend->next, &here,
                                   (here + 1) % (unsigned)backend->place.n_hosts);
}

/* An attempt is short; if it ends without an answer, the next connection goes to another member. */
static struct deadline attempt(struct deadline deadline) {
    int64_t end = clock_after_ms(clock_now_ns(), ATTEMPT_MS);
    return (struct deadline){.at_ns = deadline.at_ns < end ? deadline.at_ns : end,
                             .cancel_fd = deadline.cancel_fd};
}

static enum op_result call_once(struct backend_conn *s, const char *path,
                                const unsigned char *packed, size_t size, struct deadline deadline,
                                struct grpc_reply *ret, pawl_error *error) {
    enum op_result result = grpc_call(s->h, path, *s->token ? s->token : NULL, packed, size,
                                      attempt(deadline), ret, error);
    if (result != OP_OK) pass_over(s->backend, s->at);
    return result;
}

/* Nobody has logged in on this connection yet, so that our certificate may have said who we are;
 * the token ran out; or users and roles were changed: each has words of its own. */
static bool wants_login(const struct backend_conn *s, const struct grpc_reply *reply) {
    return reply->status == GRPC_UNAUTHENTICATED || (reply->status == GRPC_DENIED && !*s->token) ||
           (reply->status == GRPC_INVALID &&
            (strstr(reply->message, "revision of auth store is old") ||
             strstr(reply->message, "user name is empty")));
}

enum op_result call(struct backend_conn *s, const char *path, const ProtobufCMessage *message,
                    struct deadline deadline, struct grpc_reply *ret, int *ret_status,
                    pawl_error *error) {
    size_t size = protobuf_c_message_get_packed_size(message);
    unsigned char *packed = malloc(size + 1);
    struct grpc_reply reply = {0};
    if (!packed) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    protobuf_c_message_pack(message, packed);
    enum op_result result = call_once(s, path, packed, size, deadline, &reply, error);
    if (result == OP_OK && s->backend->place.user &&
        wants_login(s, &reply)) { /* surely not executed: log in */
        free(reply.body);
        reply = (struct grpc_reply){0};
        struct http2_context deed =
            http2_set_context(s->h, "logging in as", s->backend->place.user);
        result = login(&s->backend->place, s->h, deadline, s->token, error);
        http2_set_context(s->h, deed.action, deed.name);
        if (result == OP_OK) result = call_once(s, path, packed, size, deadline, &reply, error);
    }
    free(packed);
    if (result != OP_OK) return result;
    if (ret_status) *ret_status = reply.status;
    if (reply.status == GRPC_OK) {
        *ret = reply;
        return OP_OK;
    }
    free(reply.body);
    result = verdict(&s->backend->place, s->h, &reply, error);
    /* cut off from the others? */
    if (result == OP_INDETERMINATE || reply.status == GRPC_UNAVAILABLE)
        pass_over(s->backend, s->at);
    return result;
}

void heard_revision(struct backend *backend, int64_t revision) {
    long long known = atomic_load(&backend->revision);
    while (known < revision && !atomic_compare_exchange_weak(&backend->revision, &known, revision))
        continue;
}

enum op_result txn(struct backend_conn *s, const Pb__TxnRequest *request, struct deadline deadline,
                   Pb__TxnResponse **ret, pawl_error *error) {
    struct grpc_reply reply;
    enum op_result result =
        call(s, "/etcdserverpb.KV/Txn", &request->base, deadline, &reply, NULL, error);
    if (result != OP_OK) return result;
    *ret = pb__txn_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (*ret && (*ret)->header) {
        heard_revision(s->backend, (*ret)->header->revision);
        return OP_OK;
    }
    error_set(error, PAWL_EUNREACHABLE, http2_node(s->h), "%s: the answer is not a transaction's",
              http2_error_prefix(s->h));
    return OP_INDETERMINATE;
}

const Pb__RangeResponse *range_at(const Pb__TxnResponse *t, size_t i) {
    if (i >= t->n_responses ||
        t->responses[i]->response_case != PB__RESPONSE_OP__RESPONSE_RESPONSE_RANGE)
        return NULL;
    return t->responses[i]->response_range;
}

enum op_result protocol_error(const struct backend_conn *s, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, http2_node(s->h),
              "%s: the answer does not fit the question", http2_error_prefix(s->h));
    return OP_INDETERMINATE;
}
