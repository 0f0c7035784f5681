/* backend.c: the recipe: one transaction a question.
 *
 *   try      If nobody has a key under the lock's prefix Then put ours, Else show the first
 *   queue    If our key is not there Then put it, show the first, and the last two: ours, and who
 * stands just before ask      If our key is still there, as it was, Then show who stands just
 * before us If nobody does, we hold; else, which is rare, who is the first is asked for once more
 *   release  delete our key: no transaction, which would cost the service a seventh more. It is the
 * key of no other acquisition: none of this client on that name has its place before it is over,
 * and if nobody knows whether its release was heard, none that comes later has its lease Each that
 * may grant reads the token's base in the same transaction. Whoever waits watches only the key just
 * before its own (notify.c), beginning now: a watch that begins in the past is served by etcd 3.4
 * only every 100 ms. */
#include "backends/etcd/etcd.h"
#include "backends/etcd/txn.h"
#include "base/token.h"
#include "module.h"
#include "os/clock.h"
#include "os/random.h"
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* No waiter looks away for longer; the hub finds out by itself if nobody talks to it any more. */
#define LOOK_MS 30000
#define POLL_MS 200 /* and one that cannot be told looks so often */

/* --- taking --- */

/* The lock is ours: our key is the first. The token's base was read in the transaction that proves
 * it. */
static enum op_result grant(struct backend_conn *s, struct lock_request *request, int64_t revision,
                            const Pb__TxnResponse *answer, size_t base_at, struct lock_grant *ret,
                            pawl_error *error) {
    struct base base = {0};
    struct place_in_line *line = request->priv ? request->priv : calloc(1, sizeof *line);
    if (!s->backend->place.bare && !base_parse(range_at(answer, base_at), &base)) {
        if (!request->priv) free(line);
        error_set(error, PAWL_EUNREACHABLE, http2_node(s->h), "%s: the token base vanished",
                  http2_error_prefix(s->h));
        return OP_INDETERMINATE; /* a new connection looks at it again */
    }
    if (!line) return protocol_error(s, error);
    uint64_t token = (uint64_t)(base.base + revision);
    if (token == 0 || token > TOKEN_MAX) {
        if (!request->priv) free(line);
        error_set(error, PAWL_EUNSAFE, http2_node(s->h), "%s: the numbers are used up (2^53)",
                  http2_error_prefix(s->h));
        return OP_INDETERMINATE;
    }
    if (line->watch_id) notify_cancel_watch(s->backend, line->watch_id);
    request->priv = NULL;
    line->revision = revision;
    line->seen = answer->header->revision;
    line->token = token;
    line->watch_id = 0;
    *ret = (struct lock_grant){
        .request = ret->request, .token = token, .remaining_ms = -1, .priv = line};
    return OP_OK;
}

static void fill_busy(const Pb__KeyValue *holder, int64_t ask_ms, bool queued,
                      struct lock_busy_info *ret) {
    *ret = (struct lock_busy_info){.retry_after_ms = ask_ms, .wake_fd = -1, .queued = queued};
    size_t length = holder ? holder->value.len : 0;
    ret->foreign = length == 0;
    if (length < sizeof ret->holder && length > 0) memcpy(ret->holder, holder->value.data, length);
}

static enum op_result try_it(struct backend_conn *s, struct lock_request *request,
                             struct deadline deadline, struct lock_grant *ret,
                             struct lock_busy_info *ret_busy, pawl_error *error) {
    struct keys k;
    struct asking a;
    AUTO_TXN answer = NULL;
    keys_of(s->backend, request, &k);
    ask_begin(&a);
    ask_if(&a, k.lock, k.end, 0); /* true only if there is no key in the range */
    ask_put(&a, &k, request);
    ask_range(&a, true, k.base, NULL, 0);
    ask_range(&a, false, k.lock, k.end, 0);
    ask_range(&a, false, k.base, NULL, 0);
    enum op_result result = txn(s, &a.txn, deadline, &answer, error);
    if (result != OP_OK) return result;
    if (answer->succeeded)
        return grant(s, request, answer->header->revision, answer, 1, ret, error);
    const Pb__KeyValue *first = only(range_at(answer, 0));
    if (!first) return protocol_error(s, error);
    if (first->key.len == strlen(k.own) &&
        memcmp(first->key.data, k.own, first->key.len) == 0) /* a repeat: it worked before */
        return grant(s, request, first->create_revision, answer, 1, ret, error);
    fill_busy(first, POLL_MS, false, ret_busy);
    return OP_REJECTED;
}

/* Watches the one just before us, unless that is done already. How soon to look, whatever is heard.
 */
static int64_t watch(struct backend_conn *s, const struct lock_request *request,
                     struct place_in_line *line, const Pb__KeyValue *before) {
    unsigned notifier = atomic_load(&s->backend->notifier_number);
    if (line->notifier == notifier && line->before == before->create_revision && line->watch_id)
        return LOOK_MS;
    if (line->notifier == notifier && line->watch_id)
        notify_cancel_watch(s->backend, line->watch_id);
    line->notifier = notifier;
    line->before = before->create_revision;
    line->watch_id =
        notify_add_watch(s->backend, request->owner, before->key.data, before->key.len, line->seen);
    return line->watch_id ? LOOK_MS : POLL_MS;
}

/* In line behind `before`, at the answer's revision. holder NULL: not known. If it cannot be had,
 * that is no failure: our key is there, and waits. */
static enum op_result stand_behind(struct backend_conn *s, struct lock_request *request,
                                   const struct keys *k, const Pb__KeyValue *before,
                                   const Pb__KeyValue *holder, const Pb__TxnResponse *answer,
                                   struct deadline deadline, struct lock_busy_info *ret_busy) {
    struct place_in_line *line = request->priv;
    struct asking a;
    AUTO_TXN named = NULL;
    line->seen = answer->header->revision;
    int64_t look_ms = watch(s, request, line, before);
    fill_busy(holder, look_ms, true, ret_busy);
    if (holder) return OP_REJECTED;
    ask_begin(&a);
    a.txn.n_compare = 0;
    ask_range(&a, true, k->lock, k->end, 0);
    if (txn(s, &a.txn, deadline, &named, NULL) == OP_OK)
        fill_busy(only(range_at(named, 0)), look_ms, true, ret_busy);
    else
        *ret_busy =
            (struct lock_busy_info){.retry_after_ms = look_ms, .wake_fd = -1, .queued = true};
    return OP_REJECTED;
}

/* YES, NO: as take; *ret_gone: our key is not there any more. */
static enum op_result ask_again(struct backend_conn *s, struct lock_request *request,
                                struct deadline deadline, struct lock_grant *ret,
                                struct lock_busy_info *ret_busy, bool *ret_gone,
                                pawl_error *error) {
    struct place_in_line *line = request->priv;
    struct keys k;
    struct asking a;
    AUTO_TXN answer = NULL;
    keys_of(s->backend, request, &k);
    ask_begin(&a);
    ask_if(&a, k.own, NULL, line->revision);
    ask_range(&a, true, k.lock, k.end, line->revision);
    ask_range(&a, true, k.base, NULL, 0);
    enum op_result result = txn(s, &a.txn, deadline, &answer, error);
    if (result != OP_OK) return result;
    *ret_gone = !answer->succeeded;
    /* if it is gone, for whoever does not put it there again at once */
    fill_busy(NULL, 1, false, ret_busy);
    if (*ret_gone) return OP_REJECTED;
    if (!range_at(answer, 0)) return protocol_error(s, error);
    const Pb__KeyValue *before = only(range_at(answer, 0));
    if (!before) return grant(s, request, line->revision, answer, 1, ret, error);
    return stand_behind(s, request, &k, before, NULL, answer, deadline, ret_busy);
}

static enum op_result queue_up(struct backend_conn *s, struct lock_request *request,
                               struct deadline deadline, struct lock_grant *ret,
                               struct lock_busy_info *ret_busy, pawl_error *error) {
    struct keys k;
    struct asking a;
    AUTO_TXN answer = NULL;
    bool gone;
    keys_of(s->backend, request, &k);
    ask_begin(&a);
    ask_if(&a, k.own, NULL, 0);
    ask_put(&a, &k, request);
    ask_range(&a, true, k.lock, k.end, INT64_MAX); /* which sees ours */
    a.ranges[0].limit = 2;
    ask_range(&a, true, k.lock, k.end, 0);
    ask_range(&a, true, k.base, NULL, 0);
    ask_range(&a, false, k.own, NULL, 0);
    struct place_in_line *line = calloc(1, sizeof *line);
    if (!line) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    enum op_result result = txn(s, &a.txn, deadline, &answer, error);
    const Pb__RangeResponse *last =
        result == OP_OK ? range_at(answer, answer->succeeded ? 1 : 0) : NULL;
    const Pb__KeyValue *mine = only(last);
    bool put = mine && answer->succeeded;
    if (result == OP_OK && (!mine || (put && mine->create_revision != answer->header->revision)))
        result = protocol_error(s, error);
    if (result != OP_OK) {
        free(line);
        return result;
    }
    line->revision = mine->create_revision;
    request->priv = line;
    if (!put) return ask_again(s, request, deadline, ret, ret_busy, &gone, error); /* a repeat */
    if (last->n_kvs == 1) return grant(s, request, line->revision, answer, 3, ret, error);
    return stand_behind(s, request, &k, last->kvs[1], only(range_at(answer, 2)), answer, deadline,
                        ret_busy);
}

static enum op_result take(struct backend_conn *s, struct lock_request *request, bool queue,
                           struct deadline deadline, struct lock_grant *ret,
                           struct lock_busy_info *ret_busy, pawl_error *error) {
    bool gone = false;
    if (request->shared) {
        error_set(error, PAWL_EUNSUPPORTED, NULL, "etcd: has no shared mode");
        return OP_FAILED;
    }
    if (!request->lease || !request->lease->priv) {
        error_set(error, PAWL_EINTERNAL, NULL, "etcd: no lease was begun for this claim");
        return OP_FAILED;
    }
    if (place_check_name(&s->backend->place, request->name, error)) return OP_FAILED;
    http2_set_context(s->h, "taking", request->name);
    enum op_result result = s->admitted ? OP_OK : base_admit(s, deadline, error);
    if (result != OP_OK) return result;
    s->admitted = true;
    if (request->priv) {
        result = ask_again(s, request, deadline, ret, ret_busy, &gone, error);
        if (!gone) return result;
        free(request->priv); /* deleted by somebody: to the end of the line */
        request->priv = NULL;
    }
    return queue ? queue_up(s, request, deadline, ret, ret_busy, error)
                 : try_it(s, request, deadline, ret, ret_busy, error);
}

/* --- giving back --- */

/* NO: it was not there. */
static enum op_result delete_own(struct backend_conn *s, const struct lock_request *lock_request,
                                 struct deadline deadline, pawl_error *error) {
    struct keys k;
    Pb__DeleteRangeRequest request = PB__DELETE_RANGE_REQUEST__INIT;
    struct grpc_reply reply;
    keys_of(s->backend, lock_request, &k);
    request.key = bytes(k.own);
    enum op_result result =
        call(s, "/etcdserverpb.KV/DeleteRange", &request.base, deadline, &reply, NULL, error);
    if (result != OP_OK) return result;
    Pb__DeleteRangeResponse *answer =
        pb__delete_range_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!answer) return protocol_error(s, error);
    bool there = answer->deleted > 0;
    pb__delete_range_response__free_unpacked(answer, NULL);
    return there ? OP_OK : OP_REJECTED;
}

static enum op_result forget(struct backend_conn *s, struct lock_request *request,
                             struct deadline deadline, pawl_error *error) {
    struct place_in_line *line = request->priv;
    if (line && line->watch_id) notify_cancel_watch(s->backend, line->watch_id);
    free(line);
    request->priv = NULL;
    /* no lease: no key was ever sent */
    if (!request->lease || !request->lease->priv) return OP_REJECTED;
    http2_set_context(s->h, "giving up", request->name);
    return delete_own(s, request, deadline, error);
}

/* Is the grant one that was given, or made up from one? */
static bool given(const struct lock_grant *grant) {
    const struct place_in_line *line = grant->priv;
    return line && line->token == grant->token;
}

static enum op_result release(struct backend_conn *s, struct lock_grant *const grants[], int n,
                              struct deadline deadline, enum op_result ret[], pawl_error *error) {
    for (int i = 0; i < n; i++)
        ret[i] = OP_INDETERMINATE; /* those that an early end leaves out */
    for (int i = 0; i < n; i++) {
        http2_set_context(s->h, "releasing", grants[i]->request->name);
        ret[i] =
            given(grants[i]) ? delete_own(s, grants[i]->request, deadline, error) : OP_REJECTED;
        if (ret[i] > OP_REJECTED) return ret[i];
    }
    return OP_OK;
}

static void end(struct lock_grant *grant, bool forked) {
    (void)forked;
    free(grant->priv);
    grant->priv = NULL;
}

static enum op_result prove(struct backend_conn *s, const struct lock_grant *grant,
                            struct deadline deadline, pawl_error *error) {
    const struct place_in_line *line = grant->priv;
    struct keys k;
    struct asking a;
    AUTO_TXN answer = NULL;
    if (!given(grant)) return OP_REJECTED;
    http2_set_context(s->h, "proving", grant->request->name);
    keys_of(s->backend, grant->request, &k);
    ask_begin(&a);
    ask_if(&a, k.own, NULL, line->revision);
    ask_range(&a, true, k.lock, k.end, 0);
    enum op_result result = txn(s, &a.txn, deadline, &answer, error);
    if (result != OP_OK) return result;
    const Pb__KeyValue *first = only(range_at(answer, 0));
    return answer->succeeded && first && first->create_revision == line->revision ? OP_OK
                                                                                  : OP_REJECTED;
}

/* --- opening --- */

static void close_backend(struct backend *backend, bool forked) {
    (void)forked;
    if (backend->wish_read >= 0) close(backend->wish_read);
    if (backend->wish_write >= 0) close(backend->wish_write);
    etcd_config_free(&backend->place);
    free(backend->clusters);
    free(backend);
}

static enum op_result open_url(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    int wishes[2] = {-1, -1};
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    enum op_result result = etcd_config_parse(url, &backend->place, error);
    if (result == OP_OK && pipe2(wishes, O_CLOEXEC | O_NONBLOCK | O_DIRECT)) {
        error_errno(error, PAWL_EINTERNAL, NULL, "no descriptor left");
        result = OP_FAILED;
    }
    backend->wish_read = wishes[0];
    backend->wish_write = wishes[1];
    if (result == OP_OK &&
        !(backend->clusters = calloc(backend->place.n_hosts, sizeof *backend->clusters))) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        result = OP_FAILED;
    }
    if (result == OP_OK)
        *ret = backend;
    else
        close_backend(backend, false);
    return result;
}

static void drop(struct backend_conn *s, bool forked) {
    http2_close(s->h, forked);
    free(s);
}

static enum op_result connect_session(struct backend *backend, struct deadline deadline,
                                      struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *s = calloc(1, sizeof *s);
    if (!s) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    enum op_result result = etcd_connect_any(backend, false, deadline, s, error);
    if (result == OP_OK)
        *ret = s;
    else
        free(s);
    return result;
}

static int fds(struct backend_conn *s, const struct lock_grant *grant, int *ret, int max) {
    if (!s || grant || max < 1) return 0;
    *ret = http2_fd(s->h);
    return 1;
}

static void introduce(struct backend *backend, int64_t ttl_ms, const char *holder_info) {
    (void)holder_info;
    backend->ttl_ms = ttl_ms;
}

static const struct backend_ops etcd_backend = {
    .caps = {.scheme = "etcd",
             .lease_scope = LEASE_SCOPE_SHARED,
             .fifo = true,
             .notifications = true,
             .renew_batch = 16,
             .ttl_min_ms = 1000,
             .ttl_max_ms = INT64_C(86400000)},
    .open = open_url,
    .close = close_backend,
    .configure = introduce,
    .connect = connect_session,
    .disconnect = drop,
    .fds = fds,
    .acquire = take,
    .cancel = forget,
    .release = release,
    .renew = lease_renew,
    .verify = prove,
    .free_grant = end,
    .create_lease = lease_ensure_created,
    .revoke_lease = lease_end,
    .free_lease = lease_free,
    .list = look_records,
    .break_lock = admin_break,
    .doctor = look_doctor,
    .tokens = base_tokens,
    .notify_open = notify_open,
    .notify_fd = notify_fd,
    .notify_read = notify_read,
    .notify_close = notify_close,
    .notify_watch = notify_watch,
};
MODULE_EXPORT_BACKEND(etcd_backend);
