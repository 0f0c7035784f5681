#include "backends/redlock/redlock.h"
#include "module.h"
#include "os/clock.h"
#include "os/random.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define BATCH 48      /* lives in one renewal script */
#define CONNECT_MS 50 /* once a quorum is there, the others have so long to come */
_Static_assert(3 + 1 + 2 * BATCH + 1 + 3 * BATCH <= RESP_MAX_ARGS,
               "script; meta, keys, id and arguments of each life");

/* --- texts --- */

void names_of(const struct backend *backend, const struct lock_request *c, struct names *ret) {
    size_t kind = backend->place.prefix_length + 1;
    resp_lock_keys(&backend->place, c->name, c->name_len, &ret->keys);
    ret->keys.queue[kind] = 'l';
    memcpy(ret->counter, ret->keys.queue, ret->keys.queue_length);
    memcpy(ret->turn, ret->keys.queue, ret->keys.queue_length);
    ret->counter[kind] = 'c';
    ret->turn[kind] = 't';
}

void attempt_text(const struct backend *backend, const unsigned char owner[16], unsigned k,
                  char ret[RESP_OWNER_LEN + 1]) {
    unsigned char value[16];
    memcpy(value, owner, 16);
    unsigned last = ((unsigned)value[14] << 8 | value[15]) + k;
    value[14] = (unsigned char)(last >> 8);
    value[15] = (unsigned char)last;
    memcpy(ret, backend->client_id, 16);
    hex_encode(value, 16, ret + 16);
}

/* --- release and undo --- */

struct tally { /* of one lock */
    int yes, no;
};

/* How many of these answers were votes: one without its memory has no lock, but does not vote
 * either. */
static int votes(const struct backend_conn *s, const struct tally *t) {
    return t->yes + t->no - __builtin_popcount(s->voteless);
}

/* RELEASE of one lock at all instances; not waited for longer than it takes to be sure. Where a
 * connection broke before the answer came, it is asked once more, and "not ours" says nothing then:
 * it may be so since the first time. */
static enum op_result release_one(struct backend_conn *s, const struct lock_request *c,
                                  const char *value, size_t length, const char *most, bool undo,
                                  struct deadline deadline, pawl_error *error) {
    struct backend *backend = s->backend;
    struct request q = {.script = &script_release, .keys = 3, .args.n = 3};
    struct names names;
    struct tally t = {0, 0};
    char channel[RESP_PREFIX_MAX + 8], member[RESP_OWNER_LEN + HOLDER_INFO_SIZE];
    int i;
    s->name = c->name;
    names_of(backend, c, &names);
    attempt_text(backend, c->owner, 0, member);
    snprintf(member + RESP_OWNER_LEN, sizeof member - RESP_OWNER_LEN, "%s",
             c->holder_info ? c->holder_info : "");
    snprintf(channel, sizeof channel, "%s%%w:", backend->place.prefix);
    resp_arg(&q.args, names.keys.lock, names.keys.lock_length);
    resp_arg(&q.args, names.keys.queue, names.keys.queue_length);
    resp_arg(&q.args, names.turn, names.keys.queue_length);
    resp_arg(&q.args, value, length);
    resp_arg_string(&q.args, most);
    resp_arg_string(&q.args, channel);
    /* it may wait somewhere still */
    if (undo || claim_came_ms(c)) resp_arg_string(&q.args, member);
    round_start(s, &q, everybody(s), c->ttl_ms, deadline);
    /* An undo goes to all that can be reached; a release is over when a quorum said so. */
    for (redisReply *reply;
         (undo || (t.yes < backend->quorum && t.no <= backend->n - backend->quorum)) &&
         round_next(s, &i, &reply) == OP_OK;
         freeReplyObject(reply)) {
        if (reply->type != REDIS_REPLY_INTEGER)
            round_verdict(s, i, reply);
        else if (reply->integer)
            t.yes++;
        else if (undo || !(s->again >> i & 1))
            t.no++;
        else
            error_set(&s->nodes[i].why, PAWL_EUNREACHABLE, s->nodes[i].node,
                      "%s: its answer was lost", s->nodes[i].node);
    }
    if (t.yes >= backend->quorum || (undo && t.yes && t.yes + t.no >= backend->quorum))
        return OP_OK;
    if (t.no > backend->n - backend->quorum) return OP_REJECTED;
    if (!round_cut(s, error)) round_no_quorum(s, t.yes + t.no, error);
    return OP_INDETERMINATE;
}

static enum op_result redlock_cancel(struct backend_conn *s, struct lock_request *c,
                                     struct deadline deadline, pawl_error *error) {
    char base[RESP_OWNER_LEN + 1];
    s->verb = "giving up";
    attempt_text(s->backend, c->owner, 0, base);
    return release_one(s, c, base, BASE_CHARS, "", true, deadline, error);
}

static enum op_result redlock_release(struct backend_conn *s, struct lock_grant *const g[], int n,
                                      struct deadline deadline, enum op_result ret[],
                                      pawl_error *error) {
    enum op_result result = OP_OK;
    s->verb = "releasing";
    for (int i = 0; i < n; i++) {
        char most[24], value[RESP_OWNER_LEN + 1];
        const struct grant *of = g[i]->priv;
        snprintf(most, sizeof most, "%llu", (unsigned long long)g[i]->token);
        attempt_text(s->backend, g[i]->request->owner, claim_attempt(g[i]->request), value);
        ret[i] = result == OP_OK ? release_one(s, g[i]->request, of ? of->value : value,
                                               RESP_OWNER_LEN, most, false, deadline, error)
                                 : OP_INDETERMINATE;
        if (ret[i] > OP_REJECTED) result = ret[i];
    }
    return result;
}

/* --- renew and prove --- */

struct renewal { /* texts of one lock in a batch */
    struct names names;
    char value[RESP_OWNER_LEN + 1], most[24], ttl[24];
};

static void renewal_of(const struct backend *backend, const struct lock_grant *g, int64_t ttl_ms,
                       struct renewal *ret) {
    const struct grant *of = g->priv;
    names_of(backend, g->request, &ret->names);
    if (of)
        memcpy(ret->value, of->value, sizeof ret->value);
    else
        attempt_text(backend, g->request->owner, claim_attempt(g->request), ret->value);
    snprintf(ret->most, sizeof ret->most, "%llu", (unsigned long long)g->token);
    snprintf(ret->ttl, sizeof ret->ttl, "%lld", (long long)ttl_ms);
}

static bool decided(const struct backend *backend, const struct tally t[], int n) {
    for (int i = 0; i < n; i++)
        if (t[i].yes < backend->quorum && t[i].no <= backend->n - backend->quorum) return false;
    return true;
}

static void lacks_it(struct redlock_node *p) {
    error_set(&p->why, PAWL_ELOST, p->node, "%s: does not have it", p->node);
}

/* One round, in whatever epoch each instance is: no number is given in it. One that lost its memory
 * says no. */
static void renew_round(struct backend_conn *s, struct backend_lease *const leases[], int n,
                        struct renewal texts[], struct deadline deadline, struct tally t[]) {
    struct request q = {.script = &script_commit, .keys = 1 + 2 * n, .args.n = 3};
    char meta[RESP_PREFIX_MAX + 8];
    int i;
    snprintf(meta, sizeof meta, "%s%%r", s->backend->place.prefix);
    resp_arg_string(&q.args, meta);
    for (i = 0; i < n; i++) {
        renewal_of(s->backend, leases[i]->grant, leases[i]->ttl_ms, &texts[i]);
        resp_arg(&q.args, texts[i].names.keys.lock, texts[i].names.keys.lock_length);
        resp_arg(&q.args, texts[i].names.counter, texts[i].names.keys.queue_length);
    }
    resp_arg(&q.args, "", 0);
    for (i = 0; i < n; i++) {
        resp_arg_string(&q.args, texts[i].value);
        resp_arg_string(&q.args, texts[i].ttl);
        resp_arg_string(&q.args, texts[i].most);
    }
    round_start(s, &q, everybody(s), leases[0]->ttl_ms, deadline);
    for (redisReply *reply; !decided(s->backend, t, n) && round_next(s, &i, &reply) == OP_OK;
         freeReplyObject(reply)) {
        bool newer = false, abstains = round_abstains(s, i, reply, &newer);
        bool fine = reply->type == REDIS_REPLY_STRING && reply->len == (size_t)n + 1 &&
                    reply->str[0] == 'S';
        if (!abstains && !fine) round_verdict(s, i, reply);
        for (int j = 0; j < n && (abstains || fine); j++)
            fine && reply->str[j + 1] == '1' ? t[j].yes++ : t[j].no++;
        if (fine && n == 1 && reply->str[1] != '1') lacks_it(&s->nodes[i]);
    }
}

static enum op_result redlock_renew(struct backend_conn *s, struct backend_lease *const leases[],
                                    int n, struct deadline deadline, enum op_result ret[],
                                    int64_t ret_remaining_ms[], pawl_error *error) {
    struct renewal *texts = malloc((size_t)(n < BATCH ? n : BATCH) * sizeof *texts);
    if (!texts) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    s->verb = n == 1 ? "renewing" : "renewing locks, among them";
    for (int from = 0, many; from < n; from += many) {
        struct tally t[BATCH] = {{0, 0}};
        many = n - from < BATCH ? n - from : BATCH;
        s->name = leases[from]->grant->request->name;
        renew_round(s, leases + from, many, texts, deadline, t);
        for (int i = 0; i < many; i++) {
            ret[from + i] = t[i].yes >= s->backend->quorum                 ? OP_OK
                            : t[i].no > s->backend->n - s->backend->quorum ? OP_REJECTED
                                                                           : OP_INDETERMINATE;
            ret_remaining_ms[from + i] = ret[from + i] == OP_OK ? leases[from + i]->ttl_ms : 0;
            if (ret[from + i] == OP_INDETERMINATE) round_no_quorum(s, votes(s, &t[i]), error);
        }
    }
    free(texts);
    return OP_OK;
}

/* A glance: SEAL would say it, but changes the ttl. */
static enum op_result redlock_verify(struct backend_conn *s, const struct lock_grant *g,
                                     struct deadline deadline, pawl_error *error) {
    struct request q = {.script = &script_verify, .keys = 2, .args.n = 3};
    struct renewal r;
    struct tally t = {0, 0};
    char meta[RESP_PREFIX_MAX + 8];
    int i;
    s->verb = "proving";
    s->name = g->request->name;
    snprintf(meta, sizeof meta, "%s%%r", s->backend->place.prefix);
    renewal_of(s->backend, g, g->request->ttl_ms, &r);
    resp_arg_string(&q.args, meta);
    resp_arg(&q.args, r.names.keys.lock, r.names.keys.lock_length);
    resp_arg_string(&q.args, r.value);
    resp_arg_string(&q.args, r.most);
    round_start(s, &q, everybody(s), g->request->ttl_ms, deadline);
    for (redisReply *reply; !decided(s->backend, &t, 1) && round_next(s, &i, &reply) == OP_OK;
         freeReplyObject(reply)) {
        bool newer = false, abstains = round_abstains(s, i, reply, &newer);
        if (reply->type == REDIS_REPLY_STRING)
            abstains || strcmp(reply->str, "S1") ? t.no++ : t.yes++;
        else
            round_verdict(s, i, reply);
        if (reply->type == REDIS_REPLY_STRING && strcmp(reply->str, "S0") == 0)
            lacks_it(&s->nodes[i]);
    }
    if (t.yes >= s->backend->quorum) return OP_OK;
    if (t.no > s->backend->n - s->backend->quorum) return OP_REJECTED;
    if (!round_cut(s, error)) round_no_quorum(s, votes(s, &t), error);
    return OP_INDETERMINATE;
}

static void redlock_end(struct lock_grant *g, bool forked) {
    (void)forked;
    free(g->priv);
    g->priv = NULL;
}

/* --- sessions --- */

void redlock_drop(struct backend_conn *s, bool forked) {
    for (int i = 0; i < s->backend->n; i++)
        node_close(&s->nodes[i], forked);
    free(s);
}

/* Until all are connected or known not to be; once a quorum is, the others have not much longer. */
static void connect_all(struct backend_conn *s, struct deadline deadline) {
    struct backend *backend = s->backend;
    int64_t soft_ns = INT64_MAX;
    for (int i = 0; i < backend->n; i++)
        node_connect(&s->nodes[i], deadline);
    for (;;) {
        struct pollfd fds[NODES_MAX + 1];
        int ready = 0, slow = 0, empty = 0;
        nfds_t n = 0;
        for (int i = 0; i < backend->n; i++) {
            struct redlock_node *p = &s->nodes[i];
            node_step(p, deadline);
            ready += p->state == NODE_READY;
            empty += p->state == NODE_READY && p->empty;
            if (!node_comes(p)) continue;
            slow += atomic_load(&backend->slow[i]);
            fds[n].fd = node_fd(p, &fds[n].events);
            n++;
        }
        int64_t now = clock_now_ns();
        bool first_start = ready >= backend->quorum && empty == ready;
        if (ready >= backend->quorum && soft_ns == INT64_MAX)
            soft_ns = clock_after_ms(now, first_start           ? BEGIN_MS
                                          : backend->timeout_ms ? backend->timeout_ms
                                                                : CONNECT_MS);
        int64_t at_ns = soft_ns < deadline.at_ns ? soft_ns : deadline.at_ns;
        if (n == 0 || now >= at_ns || (ready >= backend->quorum && slow == (int)n && !first_start))
            break;
        fds[n] = (struct pollfd){.fd = deadline.cancel_fd, .events = POLLIN};
        if (poll(fds, n + 1, clock_poll_ms(now, at_ns)) > 0 && fds[n].revents) break;
    }
    for (int i = 0; i < backend->n; i++) {
        struct redlock_node *p = &s->nodes[i];
        if (!node_comes(p)) continue;
        atomic_store(&backend->slow[i], true);
        error_set(&p->why, PAWL_EUNREACHABLE, p->node, "%s: does not answer%s", p->node,
                  p->state == NODE_SHAKING ? " (does that port speak TLS?)" : "");
    }
}

/* A set-up that can never be right, whoever else answers. */
static bool check_setup(const struct backend_conn *s, pawl_error *error) {
    for (int i = 0; i < s->backend->n; i++) {
        const struct redlock_node *p = &s->nodes[i];
        if (p->refused && p->greeting.replica) {
            error_set(error, PAWL_EUNSAFE, p->node,
                      "%s is a replica: redlock wants independent instances, for a replica may "
                      "lack what its primary "
                      "has granted",
                      p->node);
            return false;
        }
        if (p->refused && p->why.code == PAWL_EUNSUPPORTED) {
            error_copy(error, &p->why);
            return false;
        }
        for (int j = 0; j < i && p->state == NODE_READY; j++) {
            if (s->nodes[j].state != NODE_READY ||
                strcmp(s->nodes[j].greeting.run_id, p->greeting.run_id) != 0)
                continue;
            error_set(error, PAWL_EUNSAFE, p->node,
                      "%s and %s are the same Redis instance: it would vote twice",
                      s->nodes[j].node, p->node);
            return false;
        }
    }
    return true;
}

enum op_result redlock_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error) {
    struct backend_conn *s = calloc(1, sizeof *s + (size_t)backend->n * sizeof *s->nodes);
    int ready = 0;
    if (!s) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    s->backend = backend;
    s->verb = "connecting";
    s->name = "";
    s->deadline.cancel_fd = deadline.cancel_fd;
    memset(s->epoch, '0', EPOCH_CHARS);
    s->epoch[16] = '.';
    for (int i = 0; i < backend->n; i++)
        node_init(&s->nodes[i], &backend->place, &backend->place.hosts[i]);
    connect_all(s, deadline);
    for (int i = 0; i < backend->n; i++)
        ready += s->nodes[i].state == NODE_READY;
    bool fine = check_setup(s, error);
    if (fine && ready < backend->quorum) {
        fine = false;
        if (!round_cut(s, error)) round_no_quorum(s, ready, error);
    }
    if (!fine) {
        redlock_drop(s, false);
        return OP_FAILED;
    }
    for (int i = 0; i < backend->n; i++)
        if (!s->nodes[i].lost) adopt_epoch(s, s->nodes[i].epoch);
    *ret = s;
    return OP_OK;
}

static int redlock_fds(struct backend_conn *s, const struct lock_grant *g, int *ret, int max) {
    (void)s, (void)g, (void)ret, (void)max; /* that one instance hung up says nothing of the lock */
    return 0;
}

/* --- opening --- */

static bool number(const char *text, int least, int most, int *ret) {
    char *end;
    long n = strtol(text, &end, 10);
    if (!*text || *end || n < least || n > most) return false;
    *ret = (int)n;
    return true;
}

static enum op_result refuse(const struct url *url, int code, const char *what, pawl_error *error) {
    error_set(error, code, NULL, "url %s: %s", url->redacted, what);
    return OP_FAILED;
}

static enum op_result parse(const struct url *url, struct backend *backend, pawl_error *error) {
    const char *quorum = url_param(url, "quorum"), *timeout = url_param(url, "timeout");
    const char *durable = url_param(url, "durable");
    int ms = 0;
    if (timeout && !number(timeout, 1, 10000, &ms))
        return refuse(url, PAWL_EINVALID, "timeout is 1 to 10000 milliseconds", error);
    if (durable && strcmp(durable, "yes") != 0 && strcmp(durable, "no") != 0)
        return refuse(url, PAWL_EINVALID, "durable is yes or no", error);
    if (resp_config_parse(url, &backend->place, error) != OP_OK) return OP_FAILED;
    backend->timeout_ms = ms;
    backend->durable = durable && strcmp(durable, "yes") == 0;
    backend->n = (int)backend->place.n_hosts;
    backend->quorum = backend->n / 2 + 1;
    if (backend->place.n_hosts > NODES_MAX)
        return refuse(url, PAWL_EUNSUPPORTED, "15 instances at the most", error);
    if (backend->n < 3)
        return refuse(url, PAWL_EUNSAFE,
                      "redlock needs three independent instances or more: one is redis:, and two "
                      "cannot lose one",
                      error);
    if (backend->n % 2 == 0 && !quorum)
        return refuse(
            url, PAWL_EUNSAFE,
            "an even number of instances survives no more failures than one less: name an "
            "odd number, or say quorum=",
            error);
    if (quorum && !number(quorum, backend->quorum, backend->n, &backend->quorum))
        return refuse(url, PAWL_EUNSAFE, "a quorum is more than half of the instances", error);
    for (int i = 0; i < backend->n; i++)
        for (int j = 0; j < i; j++)
            if (backend->place.hosts[i].port == backend->place.hosts[j].port &&
                strcmp(backend->place.hosts[i].host, backend->place.hosts[j].host) == 0)
                return refuse(url, PAWL_EUNSAFE, "an instance is named twice", error);
    return OP_OK;
}

static enum op_result redlock_open(const struct url *url, struct backend **ret, pawl_error *error) {
    struct backend *backend = calloc(1, sizeof *backend);
    unsigned char id[8];
    if (!backend) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    random_bytes(id, sizeof id);
    hex_encode(id, sizeof id, backend->client_id);
    enum op_result result = parse(url, backend, error);
    if (result == OP_OK) {
        *ret = backend;
    } else {
        resp_config_free(&backend->place);
        free(backend);
    }
    return result;
}

static void redlock_close(struct backend *backend, bool forked) {
    notify_close(backend, forked);
    resp_config_free(&backend->place);
    free(backend);
}

static const struct backend_ops redlock_backend = {
    .caps = {.scheme = "redlock",
             .lease_scope = LEASE_SCOPE_LOCK,
             .notifications = true,
             .renew_batch = BATCH,
             .ttl_min_ms = 100,
             .ttl_max_ms = 24 * 3600 * 1000},
    .open = redlock_open,
    .close = redlock_close,
    .connect = redlock_connect,
    .disconnect = redlock_drop,
    .fds = redlock_fds,
    .acquire = redlock_acquire,
    .cancel = redlock_cancel,
    .release = redlock_release,
    .renew = redlock_renew,
    .verify = redlock_verify,
    .free_grant = redlock_end,
    .list = redlock_records,
    .doctor = redlock_doctor,
    .tokens = redlock_tokens,
    .init = redlock_init,
    .init_above = redlock_init_above,
    .notify_open = notify_open,
    .notify_fd = notify_fd,
    .notify_read = notify_read,
    .notify_close = notify_close,
};
MODULE_EXPORT_BACKEND(redlock_backend);
