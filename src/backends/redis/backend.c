#include "backends/redis/conn.h"
#include "base/holder_info.h"
#include "module.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* lives in one renewal script: more gains nothing and makes everybody else wait */
#define BATCH 100
#define KNOWN_MS 10
_Static_assert(3 + 3 * BATCH <= RESP_MAX_ARGS,
               "EVALSHA, script, number of keys; key, grant and ttl of each life");

struct request { /* the texts that a call refers to, for as long as it is made */
    struct resp_keys keys;
    char owner[RESP_OWNER_LEN + 13 + HOLDER_INFO_SIZE], grant[GRANT_CHARS + 1], ttl[20], wall[13];
};

static void owner_text(const struct backend *backend, const unsigned char owner[16],
                       char ret[RESP_OWNER_LEN + 1]) {
    static const char digits[] = "0123456789abcdef";
    memcpy(ret, backend->client_id, 16);
    for (int i = 0; i < 16; i++) {
        ret[16 + 2 * i] = digits[owner[i] >> 4];
        ret[17 + 2 * i] = digits[owner[i] & 15];
    }
    ret[RESP_OWNER_LEN] = 0;
}

/* At least `width` decimal digits. snprintf would be a tenth of what a lock costs its caller. */
static size_t digits(uint64_t value, int width, char *ret) {
    char text[20];
    int from = 20;
    while (value || width > 0) {
        text[--from] = (char)('0' + value % 10);
        value /= 10;
        width--;
    }
    memcpy(ret, text + from, (size_t)(20 - from));
    return (size_t)(20 - from);
}

static void grant_text(const struct backend *backend, const struct lock_grant *g,
                       char ret[GRANT_CHARS + 1]) {
    digits(g->token, 16, ret);
    ret[16] = ':';
    owner_text(backend, g->request->owner, ret + 17);
}

/* The wall clock, 13 digits of milliseconds: shown by who, and compared with the server's when its
 * numbers begin. */
static void wall_text(char ret[13]) {
    int64_t ms = clock_wall_us() / 1000;
    digits(ms > 0 && ms < INT64_C(10000000000000) ? (uint64_t)ms : 0, 13, ret);
}

static const char *holder_info_of(const struct lock_request *c) {
    return c->holder_info ? c->holder_info : "";
}

/* --- calls --- */

static void script_by(struct resp_args *a, const struct resp_script *script, bool text, int keys,
                      char count[8]) {
    size_t n = digits((uint64_t)keys, 1, count);
    a->value[0] = text ? "EVAL" : "EVALSHA";
    a->length[0] = text ? 4 : 7;
    a->value[1] = text ? script->text : script->sha;
    a->length[1] = text ? strlen(script->text) : 40;
    a->value[2] = count;
    a->length[2] = n;
}

enum op_result call_script(struct backend_conn *s, const struct resp_script *script,
                           struct resp_args *a, int keys, struct deadline deadline,
                           redisReply **ret, pawl_error *error) {
    char count[8];
    for (bool text = script == &script_renew && !s->renewed;; text = true) {
        AUTO_REPLY reply = NULL;
        script_by(a, script, text, keys, count);
        enum op_result result = resp_command(&s->wire, a, deadline, &reply, error);
        if (result != OP_OK) return result;
        if (reply->type != REDIS_REPLY_ERROR) {
            s->renewed = s->renewed || script == &script_renew;
            *ret = reply;
            reply = NULL;
            return OP_OK;
        }
        if (text || !resp_error_has_code(reply->str, "NOSCRIPT"))
            return resp_map_error(&s->wire, reply->str, error);
    }
}

static enum op_result protocol_error(struct backend_conn *s, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, s->wire.node,
              "%s: %s '%s': the answer is not of the form that the script gives", s->wire.node,
              s->wire.action, s->wire.name);
    return OP_INDETERMINATE;
}

/* "EVALSHA sha n" and the three keys of a lock. */
static void start(struct backend_conn *s, struct resp_args *a, struct request *q, const char *verb,
                  const struct lock_request *c) {
    s->wire.action = verb;
    s->wire.name = c->name;
    resp_lock_keys(&s->backend->place, c->name, c->name_len, &q->keys);
    a->n = 3;
    resp_arg(a, q->keys.lock, q->keys.lock_length);
    resp_arg(a, q->keys.queue, q->keys.queue_length);
    resp_arg(a, s->count, s->count_length);
}

static void arg_wall(struct resp_args *a, struct request *q) {
    wall_text(q->wall);
    resp_arg(a, q->wall, 13);
}

/* --- questions --- */

/* With sentinels: whoever takes, waits or holds hears of a new primary, although the old one still
 * answers. */
static enum op_result still_primary(struct backend_conn *s, struct deadline deadline,
                                    pawl_error *error) {
    return s->watch ? watch_ask(&s->backend->place, s->watch, deadline, error) : OP_OK;
}

/* Once a client. */
static void warning(struct backend_conn *s, const char *text, pawl_error *error) {
    if (atomic_exchange(&s->backend->remarked, true)) return;
    error_set(error, PAWL_OK, s->wire.node, "%s: %s; docs/backends/redis.md lists the rights",
              s->wire.node, text);
}

static void fill_busy(const redisReply *reply, struct lock_busy_info *ret) {
    int64_t left = reply->element[0]->integer, place = reply->element[1]->integer;
    const redisReply *value = reply->element[2];
    size_t length = value->str ? (size_t)value->len : 0;
    ret->wake_fd = -1;
    ret->queued = place >= 0;
    ret->foreign = !resp_value_is_lock(value->str, length);
    ret->holder[0] = 0;
    if (!ret->foreign)
        snprintf(ret->holder, sizeof ret->holder, "%s", value->str + RESP_VALUE_INFO_OFFSET);
    if (place > 0 || (place == 0 && !ret->foreign)) {
        ret->retry_after_ms = (left < 0 || left > LOOK_MS ? LOOK_MS : left) + 2 +
                              (place < 1000 ? place : 1000) * RANK_MS;
    } else {
        ret->retry_after_ms = left >= 0 && left < POLL_MS ? left + 2 : POLL_MS;
    }
}

/* Which server gives out the numbers is looked at inside the script, in one step with the grant,
 * but for a connection over which that was done within the last KNOWN_MS, sending to answer: a
 * server that is made a replica and a primary again within so short a time is not told from one
 * that was not. An answer that comes later than that is not believed: a repeat looks, and has the
 * number replaced if need be. */
static enum op_result ask_to_take(struct backend_conn *s, struct resp_args *a, bool queue,
                                  struct deadline deadline, redisReply **ret, pawl_error *error) {
    int n = a->n;
    for (bool repeat = false;; repeat = true) {
        int64_t now = clock_now_ns();
        bool known = now < s->known_until_ns;
        a->n = n;
        if (queue || known) resp_arg_string(a, queue && known ? "jk" : queue ? "j" : "k");
        enum op_result result = call_script(s, &script_acquire, a, 3, deadline, ret, error);
        if (result == OP_FAILED && repeat) return OP_INDETERMINATE; /* the first one took it */
        if (result != OP_OK || (*ret)->type != REDIS_REPLY_STRING) return result;
        if (!known) s->known_until_ns = clock_after_ms(now, KNOWN_MS);
        if (!known || clock_now_ns() < s->known_until_ns) return OP_OK;
        s->known_until_ns = 0;
        freeReplyObject(*ret);
        *ret = NULL;
    }
}

static enum op_result redis_acquire(struct backend_conn *s, struct lock_request *c, bool queue,
                                    struct deadline deadline, struct lock_grant *ret,
                                    struct lock_busy_info *ret_busy, pawl_error *error) {
    AUTO_REPLY reply = NULL;
    struct request q;
    struct resp_args a;
    start(s, &a, &q, "taking", c);
    owner_text(s->backend, c->owner, q.owner);
    wall_text(q.owner + RESP_OWNER_LEN);
    size_t holder_info = strnlen(holder_info_of(c), HOLDER_INFO_SIZE - 1);
    memcpy(q.owner + RESP_OWNER_LEN + 13, holder_info_of(c), holder_info);
    resp_arg(&a, q.owner, RESP_OWNER_LEN + 13 + holder_info);
    resp_arg(&a, q.ttl, digits((uint64_t)c->ttl_ms, 1, q.ttl));
    enum op_result result = still_primary(s, deadline, error);
    if (result == OP_OK) result = ask_to_take(s, &a, queue, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type == REDIS_REPLY_STRING) {
        uint64_t token = strtoull(reply->str, NULL, 10);
        if (!token) return protocol_error(s, error);
        ret->token = token;
        ret->remaining_ms = c->ttl_ms;
        ret->pinned_conn = NULL;
        ret->priv = NULL;
        return OP_OK;
    }
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 3) return protocol_error(s, error);
    fill_busy(reply, ret_busy);
    if (reply->element[1]->integer == -2)
        warning(s,
                "the user may not keep a queue (sorted sets): who waits asks some ten times a "
                "second, in no order",
                error);
    return OP_REJECTED;
}

static enum op_result redis_break(struct backend_conn *s, const struct lock_request *c,
                                  bool immediate, struct deadline deadline,
                                  struct break_result *ret, pawl_error *error) {
    AUTO_REPLY reply = NULL;
    struct request q;
    struct resp_args a;
    start(s, &a, &q, "breaking", c);
    owner_text(s->backend, c->owner, q.owner);
    wall_text(q.owner + RESP_OWNER_LEN);
    snprintf(q.owner + RESP_OWNER_LEN + 13, HOLDER_INFO_SIZE, "%s", holder_info_of(c));
    resp_arg_string(&a, q.owner);
    if (immediate) resp_arg(&a, "1", 1);
    enum op_result result = call_script(s, &script_break, &a, 3, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type == REDIS_REPLY_INTEGER) return OP_REJECTED;
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 2 || !reply->element[1]->str)
        return protocol_error(s, error);
    const redisReply *value = reply->element[1];
    ret->free_in_ms = reply->element[0]->integer;
    if (!resp_value_is_lock(value->str, (size_t)value->len)) return OP_OK;
    ret->token = strtoull(value->str, NULL, 10);
    snprintf(ret->holder, sizeof ret->holder, "%s", value->str + RESP_VALUE_INFO_OFFSET);
    return OP_OK;
}

static enum op_result redis_cancel(struct backend_conn *s, struct lock_request *c,
                                   struct deadline deadline, pawl_error *error) {
    AUTO_REPLY reply = NULL;
    struct request q;
    struct resp_args a;
    start(s, &a, &q, "giving up", c);
    owner_text(s->backend, c->owner, q.owner);
    resp_arg(&a, q.owner, RESP_OWNER_LEN);
    arg_wall(&a, &q);
    resp_arg_string(&a, holder_info_of(c));
    enum op_result result = call_script(s, &script_release, &a, 3, deadline, &reply, error);
    if (result != OP_OK) return result;
    return reply->type == REDIS_REPLY_INTEGER && reply->integer ? OP_OK : OP_REJECTED;
}

static void add_release(struct backend_conn *s, const struct lock_grant *g, bool text) {
    struct request q;
    struct resp_args a;
    char count[8];
    start(s, &a, &q, "releasing", g->request);
    grant_text(s->backend, g, q.grant);
    script_by(&a, &script_release, text, 3, count);
    resp_arg(&a, q.grant, GRANT_CHARS);
    arg_wall(&a, &q);
    resp_append(&s->wire, &a);
}

/* One pass over those that are still unanswered; text: by EVAL. *ret_missing counts the NOSCRIPT.
 */
static enum op_result release_pass(struct backend_conn *s, struct lock_grant *const g[], int n,
                                   bool text, struct deadline deadline, enum op_result ret[],
                                   bool todo[], int *ret_missing, pawl_error *error) {
    *ret_missing = 0;
    for (int i = 0; i < n; i++)
        if (todo[i]) add_release(s, g[i], text);
    enum op_result result = resp_flush(&s->wire, deadline, error);
    for (int i = 0; i < n && result == OP_OK; i++) {
        AUTO_REPLY reply = NULL;
        if (!todo[i]) continue;
        s->wire.name = g[i]->request->name;
        result = resp_read_reply(&s->wire, deadline, &reply, error);
        if (result != OP_OK) break;
        if (reply->type == REDIS_REPLY_ERROR && !text &&
            resp_error_has_code(reply->str, "NOSCRIPT")) {
            ++*ret_missing;
            continue;
        }
        todo[i] = false;
        if (reply->type == REDIS_REPLY_INTEGER && reply->integer == 2)
            warning(s,
                    "the user may not tell the next waiter (PUBLISH): it finds out by itself "
                    "within some five seconds",
                    error);
        if (reply->type == REDIS_REPLY_INTEGER)
            ret[i] = reply->integer ? OP_OK : OP_REJECTED;
        else if (reply->type != REDIS_REPLY_ERROR)
            ret[i] = protocol_error(s, error);
        else
            ret[i] = resp_error_has_code(reply->str, "WRONGTYPE")
                         ? OP_REJECTED
                         : resp_map_error(&s->wire, reply->str, error);
    }
    return result;
}

static enum op_result redis_release(struct backend_conn *s, struct lock_grant *const g[], int n,
                                    struct deadline deadline, enum op_result ret[],
                                    pawl_error *error) {
    enum op_result result = OP_OK;
    for (int from = 0; from < n; from += BATCH) {
        int many = n - from < BATCH ? n - from : BATCH, missing;
        bool todo[BATCH];
        for (int i = 0; i < many; i++) {
            todo[i] = true;
            ret[from + i] = OP_INDETERMINATE;
        }
        if (result != OP_OK) continue; /* the connection is gone: the rest is unknown */
        result =
            release_pass(s, g + from, many, false, deadline, ret + from, todo, &missing, error);
        if (result == OP_OK && missing)
            result =
                release_pass(s, g + from, many, true, deadline, ret + from, todo, &missing, error);
    }
    for (int i = 0; i < n && result == OP_OK; i++)
        if (ret[i] == OP_FAILED || ret[i] == OP_INDETERMINATE) result = ret[i];
    return result;
}

struct renewal { /* texts of one lock in a batch */
    struct resp_keys keys;
    char grant[GRANT_CHARS + 1], ttl[24];
};

static enum op_result renew_batch(struct backend_conn *s, struct backend_lease *const leases[],
                                  int n, struct renewal texts[], struct deadline deadline,
                                  enum op_result ret[], int64_t ret_remaining_ms[],
                                  pawl_error *error) {
    AUTO_REPLY reply = NULL;
    struct resp_args a;
    a.n = 3;
    for (int i = 0; i < n; i++) {
        const struct lock_request *c = leases[i]->grant->request;
        resp_lock_keys(&s->backend->place, c->name, c->name_len, &texts[i].keys);
        resp_arg(&a, texts[i].keys.lock, texts[i].keys.lock_length);
    }
    for (int i = 0; i < n; i++) {
        grant_text(s->backend, leases[i]->grant, texts[i].grant);
        resp_arg(&a, texts[i].grant, GRANT_CHARS);
        int length =
            snprintf(texts[i].ttl, sizeof texts[i].ttl, "%lld", (long long)leases[i]->ttl_ms);
        resp_arg(&a, texts[i].ttl, (size_t)length);
    }
    enum op_result result = call_script(s, &script_renew, &a, n, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type != REDIS_REPLY_STRING || reply->len != (size_t)n)
        return protocol_error(s, error);
    for (int i = 0; i < n; i++) {
        ret[i] = reply->str[i] == '1' ? OP_OK : OP_REJECTED;
        ret_remaining_ms[i] = reply->str[i] == '1' ? leases[i]->ttl_ms : 0;
    }
    return OP_OK;
}

static enum op_result redis_renew(struct backend_conn *s, struct backend_lease *const leases[],
                                  int n, struct deadline deadline, enum op_result ret[],
                                  int64_t ret_remaining_ms[], pawl_error *error) {
    struct renewal *texts = malloc((size_t)(n < BATCH ? n : BATCH) * sizeof *texts);
    enum op_result result = OP_OK;
    if (!texts) {
        error_set(error, PAWL_EINTERNAL, s->wire.node, "out of memory");
        return OP_FAILED;
    }
    result = still_primary(s, deadline, error);
    s->wire.action = n == 1 ? "renewing" : "renewing locks, among them";
    for (int from = 0; from < n && result == OP_OK; from += BATCH) {
        s->wire.name = leases[from]->grant->request->name;
        result = renew_batch(s, leases + from, n - from < BATCH ? n - from : BATCH, texts, deadline,
                             ret + from, ret_remaining_ms + from, error);
    }
    free(texts);
    return result;
}

static enum op_result redis_verify(struct backend_conn *s, const struct lock_grant *g,
                                   struct deadline deadline, pawl_error *error) {
    AUTO_REPLY value = NULL;
    AUTO_REPLY role = NULL;
    struct request q;
    struct resp_args a, ask_role = {.n = 0};
    start(s, &a, &q, "proving", g->request);
    grant_text(s->backend, g, q.grant);
    a.n = 0;
    resp_arg_string(&a, "GETRANGE");
    resp_arg(&a, q.keys.lock, q.keys.lock_length);
    resp_arg_string(&a, "0");
    resp_arg_string(&a, "64");
    resp_arg_string(&ask_role, "INFO");
    resp_arg_string(&ask_role, "replication");
    resp_append(&s->wire, &a);
    resp_append(&s->wire, &ask_role); /* behind the value: a replica's would not count */
    enum op_result result = resp_flush(&s->wire, deadline, error);
    if (result == OP_OK) result = resp_read_reply(&s->wire, deadline, &value, error);
    if (result == OP_OK) result = resp_read_reply(&s->wire, deadline, &role, error);
    if (result != OP_OK) return result;
    if (role->type == REDIS_REPLY_ERROR) return resp_map_error(&s->wire, role->str, error);
    if (role->type != REDIS_REPLY_STRING) return protocol_error(s, error);
    if (!strstr(role->str, "role:master")) return resp_map_error(&s->wire, "PAWLREPLICA", error);
    if (value->type == REDIS_REPLY_ERROR && !resp_error_has_code(value->str, "WRONGTYPE"))
        return resp_map_error(&s->wire, value->str, error);
    return value->type == REDIS_REPLY_STRING && strcmp(value->str, q.grant) == 0 ? OP_OK
                                                                                 : OP_REJECTED;
}

/* --- sessions --- */

static enum op_result redis_open(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    unsigned char id[8];
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    atomic_init(&backend->kick_fd, -1);
    random_bytes(id, sizeof id);
    hex_encode(id, sizeof id, backend->client_id);
    enum op_result result = resp_config_parse(url, &backend->place, error);
    if (result != OP_OK) {
        resp_config_free(&backend->place);
        free(backend);
        return result;
    }
    *ret = backend;
    return OP_OK;
}

static void redis_close(struct backend *backend, bool forked) {
    notify_close(backend, forked);
    if (backend->kick_fd >= 0) close(backend->kick_fd);
    resp_config_free(&backend->place);
    free(backend);
}

static enum op_result redis_connect(struct backend *backend, struct deadline deadline,
                                    struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *s = calloc(1, sizeof *s);
    if (!s) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    s->backend = backend;
    struct watch watch = {.wire.fd = -1};
    char run_id[41];
    enum op_result result = OP_FAILED;
    if (backend->place.master && !(s->watch = malloc(sizeof *s->watch)))
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    else
        result = redis_connect_primary(backend, NULL, deadline, &s->wire, run_id, &watch, error);
    if (result != OP_OK) {
        free(s->watch);
        free(s);
        return result;
    }
    if (s->watch) *s->watch = watch;
    s->count_length =
        (size_t)snprintf(s->count, sizeof s->count, "%s%%n:%s", backend->place.prefix, run_id);
    notifier_agree(backend, run_id);
    *ret = s;
    return OP_OK;
}

static void redis_drop(struct backend_conn *s, bool forked) {
    resp_close(&s->wire, forked);
    if (s->watch) watch_end(s->watch, forked);
    free(s->watch);
    free(s);
}

static int redis_fds(struct backend_conn *s, const struct lock_grant *g, int *ret, int max) {
    if (g || max < 1) return 0;
    ret[0] = s->wire.fd;
    return 1;
}

static void redis_end(struct lock_grant *g, bool forked) {
    (void)g;
    (void)forked; /* a grant is a key on the server only */
}

static const struct backend_ops redis_backend = {
    .caps = {.scheme = "redis",
             .lease_scope = LEASE_SCOPE_LOCK,
             .fifo = true,
             .notifications = true,
             .renew_batch = BATCH,
             .ttl_min_ms = 100,
             .ttl_max_ms = 24 * 3600 * 1000},
    .open = redis_open,
    .close = redis_close,
    .connect = redis_connect,
    .disconnect = redis_drop,
    .fds = redis_fds,
    .acquire = redis_acquire,
    .cancel = redis_cancel,
    .release = redis_release,
    .renew = redis_renew,
    .verify = redis_verify,
    .free_grant = redis_end,
    .list = redis_records,
    .break_lock = redis_break,
    .doctor = redis_doctor,
    .tokens = redis_tokens,
    .notify_open = notify_open,
    .notify_fd = notify_fd,
    .notify_read = notify_read,
    .notify_close = notify_close,
};
MODULE_EXPORT_BACKEND(redis_backend);
