/* lock.c: one attempt to take a lock: LOCK, perhaps SEAL, or undone.
 *
 *   LOCK at all:  a number that a quorum returned is the token: each of those grants is a sealing
 * too (one round trip), unless somebody is known to have returned more. SEAL(m), m the highest
 * number granted, at those that said less or nothing: a quorum that granted m or sealed it: m. Else
 * RELEASE at all, and the next attempt has another value: a late RELEASE must not meet it.
 *
 * Which replies m was computed from does not matter, nor what the hint was. A reply counts only in
 * the epoch in which the attempt was asked; one that meets a later epoch begins anew. */
#include "backends/redlock/redlock.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define UNCLEAR_MS 500 /* no quorum has it now, but somebody may before long */
#define EPOCHS 3       /* so often an attempt is made anew in a later epoch */

enum said { SILENT, GRANTED, BUSY, SEALED, ABSTAINED, FAULTY };

struct attempt {
    struct backend_conn *s;
    const struct lock_request *request;
    struct names names;
    bool queue;
    unsigned k;
    char value[RESP_OWNER_LEN + 13 + HOLDER_INFO_SIZE];
    char base[RESP_OWNER_LEN + 1]; /* the member of the queue begins with it */
    char ttl[24], hint[24], score[24], token_text[24], member[RESP_OWNER_LEN + HOLDER_INFO_SIZE];
    enum said said[NODES_MAX];
    uint64_t number[NODES_MAX];
    int64_t remaining_ms[NODES_MAX];
    redisReply *busy[NODES_MAX];
    int granted, n_busy, places;
    nodes reached; /* LOCK was sent there */
    bool newer;
    uint64_t token; /* 0: none yet */
};

static void see(struct backend *backend, uint64_t number) {
    /* as a hint it would waste the numbers */
    if (number > (uint64_t)(clock_wall_us() + TOKEN_DAY_US)) return;
    uint64_t seen = atomic_load_explicit(&backend->seen, memory_order_relaxed);
    while (number > seen && !atomic_compare_exchange_weak(&backend->seen, &seen, number)) {
    }
}

/* --- LOCK --- */

static void hear_lock(struct attempt *a, int i, redisReply *reply) {
    struct backend_conn *s = a->s;
    char *left = NULL;
    if (round_abstains(s, i, reply, &a->newer)) {
        a->said[i] = ABSTAINED;
    } else if (reply->type == REDIS_REPLY_STRING && reply->str[0] == 'G') {
        a->number[i] = strtoull(reply->str + 1, &left, 10);
        a->remaining_ms[i] = *left == ' ' ? strtoll(left, NULL, 10) : a->request->ttl_ms;
        a->said[i] = GRANTED;
        a->granted++;
        see(s->backend, a->number[i]);
    } else if (reply->type == REDIS_REPLY_ARRAY && reply->elements == 4 && reply->element[0]->str &&
               reply->element[3]->str) {
        a->said[i] = BUSY;
        a->n_busy++;
        a->places += reply->element[2]->integer >= 0;
        see(s->backend, strtoull(reply->element[0]->str, NULL, 10));
        a->busy[i] = reply;
        return;
    } else {
        a->said[i] = FAULTY;
        round_verdict(s, i, reply);
    }
    freeReplyObject(reply);
}

/* Above all that was ever given, as far as we know: then all instances return the same number. One
 * that returns a higher one is no help: it does not renew the lower token, so the lock would end
 * with the next instance that fails. */
static uint64_t hint_of(const struct backend_conn *s) {
    uint64_t most = atomic_load_explicit(&s->backend->seen, memory_order_relaxed);
    for (int i = 0; i < s->backend->n; i++)
        if (!s->nodes[i].lost && s->nodes[i].floor > most) most = s->nodes[i].floor;
    return most ? most + 1 : 0;
}

/* Somebody returned more than the token. */
static bool outdone(const struct attempt *a) {
    for (int i = 0; i < a->s->backend->n; i++)
        if (a->said[i] == GRANTED && a->number[i] > a->token) return true;
    return false;
}

/* The number that a quorum returned, if there is one. */
static uint64_t agreed(const struct attempt *a) {
    const struct backend *backend = a->s->backend;
    for (int i = 0; i < backend->n; i++) {
        int same = 0;
        for (int j = 0; j < backend->n && a->said[i] == GRANTED; j++)
            same += a->said[j] == GRANTED && a->number[j] == a->number[i];
        if (same >= backend->quorum) return a->number[i];
    }
    return 0;
}

static void lock_all(struct attempt *a, struct deadline deadline) {
    struct backend_conn *s = a->s;
    struct request q = {.script = &script_acquire, .keys = 5, .epoch_arg = 11, .args.n = 3};
    redisReply *reply;
    int i;
    char meta[RESP_PREFIX_MAX + 8];
    snprintf(a->hint, sizeof a->hint, "%llu", (unsigned long long)hint_of(s));
    snprintf(meta, sizeof meta, "%s%%r", s->backend->place.prefix);
    resp_arg(&q.args, a->names.keys.lock, a->names.keys.lock_length);
    resp_arg(&q.args, a->names.counter, a->names.keys.queue_length);
    resp_arg_string(&q.args, meta);
    resp_arg(&q.args, a->names.keys.queue, a->names.keys.queue_length);
    resp_arg(&q.args, a->names.turn, a->names.keys.queue_length);
    resp_arg_string(&q.args, a->value);
    resp_arg_string(&q.args, a->ttl);
    resp_arg_string(&q.args, a->hint);
    resp_arg(&q.args, "", 0); /* the epoch */
    if (a->queue) {
        resp_arg_string(&q.args, a->member);
        resp_arg_string(&q.args, a->score);
    }
    round_start(s, &q, everybody(s), a->request->ttl_ms, deadline);
    while (round_next(s, &i, &reply) == OP_OK) {
        hear_lock(a, i, reply);
        a->token = agreed(a);
        if (a->token || a->n_busy > s->backend->n - s->backend->quorum) return;
    }
}

/* --- SEAL --- */

static void seal_all(struct attempt *a, struct deadline deadline) {
    struct backend_conn *s = a->s;
    struct request q = {.script = &script_commit, .keys = 3, .epoch_arg = 6, .args.n = 3};
    uint64_t m = 0;
    int counted = 0, i;
    nodes whom = 0;
    char meta[RESP_PREFIX_MAX + 8];
    for (i = 0; i < s->backend->n; i++)
        if (a->said[i] == GRANTED && a->number[i] > m) m = a->number[i];
    for (i = 0; i < s->backend->n; i++) {
        if (a->said[i] == GRANTED && a->number[i] == m)
            counted++;
        else if (a->said[i] == GRANTED || (a->said[i] == SILENT && a->reached >> i & 1))
            whom |= 1u << i;
    }
    snprintf(meta, sizeof meta, "%s%%r", s->backend->place.prefix);
    snprintf(a->token_text, sizeof a->token_text, "%llu", (unsigned long long)m);
    resp_arg_string(&q.args, meta);
    resp_arg(&q.args, a->names.keys.lock, a->names.keys.lock_length);
    resp_arg(&q.args, a->names.counter, a->names.keys.queue_length);
    resp_arg(&q.args, "", 0);
    resp_arg(&q.args, a->value, RESP_OWNER_LEN);
    resp_arg_string(&q.args, a->ttl);
    resp_arg_string(&q.args, a->token_text);
    round_start(s, &q, whom, a->request->ttl_ms, deadline);
    s->enough = s->backend->quorum - counted;
    for (redisReply *reply; counted < s->backend->quorum && round_next(s, &i, &reply) == OP_OK;
         freeReplyObject(reply)) {
        if (round_abstains(s, i, reply, &a->newer) || reply->type != REDIS_REPLY_STRING) continue;
        if (strcmp(reply->str, "S1") != 0) continue;
        a->said[i] = SEALED;
        a->number[i] = m;
        /* it began anew, later than what `sent` of the core is */
        a->remaining_ms[i] = a->request->ttl_ms;
        counted++;
    }
    if (counted >= s->backend->quorum) a->token = m;
}

/* --- the end --- */

/* Nothing counts any more; whoever may have granted it is told, and the next attempt has another
 * value: a late RELEASE must not meet it, nor may what a late LOCK of this one takes be counted in
 * another epoch. */
static void undo(struct attempt *a, struct lock_request *c, struct deadline deadline) {
    struct backend_conn *s = a->s;
    struct request q = {.script = &script_release, .keys = 3, .args.n = 3};
    nodes whom = 0;
    char channel[RESP_PREFIX_MAX + 8];
    for (int i = 0; i < s->backend->n; i++)
        if (a->said[i] == GRANTED || a->said[i] == SEALED ||
            (a->said[i] == SILENT && a->reached >> i & 1))
            whom |= 1u << i;
    if (whom || a->newer) claim_tag(c, a->k + 1, claim_came_ms(c));
    if (!whom) return;
    snprintf(channel, sizeof channel, "%s%%w:", s->backend->place.prefix);
    resp_arg(&q.args, a->names.keys.lock, a->names.keys.lock_length);
    resp_arg(&q.args, a->names.keys.queue, a->names.keys.queue_length);
    resp_arg(&q.args, a->names.turn, a->names.keys.queue_length);
    resp_arg(&q.args, a->value, RESP_OWNER_LEN);
    resp_arg(&q.args, "", 0);
    resp_arg_string(&q.args, channel);
    if (a->queue) {
        resp_arg_string(&q.args, a->member);
        resp_arg_string(&q.args, a->score);
    }
    round_start(s, &q, whom, c->ttl_ms, deadline);
    s->enough = 0;
    int i;
    for (redisReply *reply; round_next(s, &i, &reply) == OP_OK;)
        freeReplyObject(reply);
}

/* What a quorum of those that count has left. */
static int64_t left_of(const struct attempt *a) {
    const struct backend *backend = a->s->backend;
    int64_t best = 0;
    for (int i = 0; i < backend->n; i++) {
        int as_long = 0;
        for (int j = 0; j < backend->n; j++)
            as_long += a->number[j] == a->token &&
                       (a->said[j] == GRANTED || a->said[j] == SEALED) &&
                       a->remaining_ms[j] >= a->remaining_ms[i];
        if (a->number[i] == a->token && as_long >= backend->quorum && a->remaining_ms[i] > best)
            best = a->remaining_ms[i];
    }
    return best;
}

static bool fill_grant(const struct attempt *a, struct lock_grant *ret, pawl_error *error) {
    struct grant *g = malloc(sizeof *g);
    if (!g) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return false;
    }
    snprintf(g->value, sizeof g->value, "%.*s", RESP_OWNER_LEN, a->value);
    ret->token = a->token;
    ret->remaining_ms = left_of(a);
    ret->pinned_conn = NULL;
    ret->priv = g;
    return true;
}

static bool same_holder(const redisReply *a, const redisReply *b) {
    const redisReply *va = a->element[3], *vb = b->element[3];
    return va->len >= RESP_VALUE_TIME_OFFSET && vb->len >= RESP_VALUE_TIME_OFFSET
               ? memcmp(va->str + 17, vb->str + 17, BASE_CHARS) == 0
               : strcmp(va->str, vb->str) == 0;
}

/* Somebody holds it, or several of us tried at once and nobody got enough. */
static void fill_busy(const struct attempt *a, struct lock_busy_info *ret) {
    const struct backend *backend = a->s->backend;
    const redisReply *most = NULL;
    int most_times = 0;
    int64_t left = 0, place = -1;
    for (int i = 0; i < backend->n; i++) {
        int times = 0;
        for (int j = 0; j < backend->n && a->busy[i]; j++)
            times += a->busy[j] && same_holder(a->busy[i], a->busy[j]);
        if (times > most_times) most_times = times, most = a->busy[i];
        if (a->busy[i] && a->busy[i]->element[1]->integer > left)
            left = a->busy[i]->element[1]->integer;
        if (a->busy[i] && a->busy[i]->element[2]->integer > place)
            place = a->busy[i]->element[2]->integer;
    }
    *ret = (struct lock_busy_info){.wake_fd = -1, .queued = a->places >= backend->quorum};
    if (most) {
        const redisReply *value = most->element[3];
        ret->foreign = !resp_value_is_lock(value->str, value->len);
        if (!ret->foreign)
            snprintf(ret->holder, sizeof ret->holder, "%s", value->str + RESP_VALUE_INFO_OFFSET);
    }
    int64_t rank_ms = (place < 1000 ? place : 1000) * RANK_MS;
    if (a->granted) /* we and others had some each, and it was given back */
        ret->retry_after_ms = random_between(3, INT64_C(12) << (a->k < 4 ? a->k : 4));
    else if (ret->queued && most_times <= backend->n - backend->quorum)
        ret->retry_after_ms = UNCLEAR_MS + rank_ms;
    else if (ret->queued && !ret->foreign)
        ret->retry_after_ms = (left > LOOK_MS ? LOOK_MS : left) + 2 + rank_ms;
    else
        ret->retry_after_ms = left < POLL_MS ? left + 2 : POLL_MS;
}

/* YES, NO, or why there is no quorum. a->newer: to be made anew. */
static enum op_result attempt(struct attempt *a, struct lock_request *c, struct deadline deadline,
                              struct lock_grant *ret, struct lock_busy_info *ret_busy,
                              pawl_error *error) {
    struct backend_conn *s = a->s;
    lock_all(a, deadline);
    a->reached = s->reached;
    bool cut = round_cut(s, error);
    nodes behind = 0;
    int answered = a->granted + a->n_busy;
    if (outdone(a)) a->token = 0;
    if (!a->token && !cut && a->granted >= s->backend->quorum) seal_all(a, deadline);
    if (a->token && fill_grant(a, ret, error)) {
        see(s->backend, a->token);
        return OP_OK;
    }
    bool unknown = false;
    if (!a->token && !cut &&
        (answered < s->backend->quorum ||
         a->newer)) /* before the undo, which others may not answer */
        round_no_quorum(s, answered, error);
    for (int i = 0; i < s->backend->n; i++) {
        unknown = unknown || a->said[i] == GRANTED || (a->said[i] == SILENT && a->reached >> i & 1);
        if (a->said[i] == ABSTAINED && !s->nodes[i].lost &&
            strncmp(s->nodes[i].epoch, s->epoch, 16) < 0)
            behind |= 1u << i;
    }
    if (a->token || cut) deadline.at_ns = 0; /* told, not waited for */
    undo(a, c, deadline);
    if (a->token) return OP_INDETERMINATE;
    if (behind) round_level(s, behind);
    if (a->newer || cut) return OP_INDETERMINATE;
    if (answered >= s->backend->quorum) {
        fill_busy(a, ret_busy);
        return OP_REJECTED;
    }
    a->newer = behind; /* they are level now: worth another try at once */
    return unknown ? OP_INDETERMINATE : OP_FAILED;
}

enum op_result redlock_acquire(struct backend_conn *s, struct lock_request *c, bool queue,
                               struct deadline deadline, struct lock_grant *ret,
                               struct lock_busy_info *ret_busy, pawl_error *error) {
    enum op_result result = OP_INDETERMINATE;
    pawl_error why = PAWL_ERROR_INIT;
    s->verb = "taking";
    s->name = c->name;
    seed(s, deadline);
    for (int n = 0; n < EPOCHS; n++) {
        struct attempt a = {.s = s, .request = c, .queue = queue, .k = claim_attempt(c)};
        if (queue && !claim_came_ms(c)) claim_tag(c, a.k, (uint64_t)clock_wall_us() / 1000);
        names_of(s->backend, c, &a.names);
        attempt_text(s->backend, c->owner, 0, a.base);
        attempt_text(s->backend, c->owner, a.k, a.value);
        snprintf(a.value + RESP_OWNER_LEN, sizeof a.value - RESP_OWNER_LEN, "%013lld%s",
                 (long long)(clock_wall_us() / 1000), c->holder_info ? c->holder_info : "");
        snprintf(a.member, sizeof a.member, "%s%s", a.base, c->holder_info ? c->holder_info : "");
        snprintf(a.ttl, sizeof a.ttl, "%lld", (long long)c->ttl_ms);
        snprintf(a.score, sizeof a.score, "%llu", (unsigned long long)claim_came_ms(c));
        result = attempt(&a, c, deadline, ret, ret_busy, &why);
        for (int i = 0; i < s->backend->n; i++)
            if (a.busy[i]) freeReplyObject(a.busy[i]);
        if (result < OP_INDETERMINATE || !a.newer || clock_now_ns() >= deadline.at_ns) break;
        for (int i = 0; i < s->backend->n; i++)
            adopt_epoch(s, s->nodes[i].epoch);
    }
    if (result >= OP_INDETERMINATE) error_copy(error, &why);
    if (result == OP_OK && *s->warning) {
        error_set(error, PAWL_OK, NULL, "%s", s->warning);
        *s->warning = 0;
    }
    return result;
}
