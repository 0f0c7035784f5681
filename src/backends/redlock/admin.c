/* admin.c: what who and ls read: a lock is held by whoever has its value at a quorum of those that
 * vote, and free if nobody can have it there, whatever those say that do not vote or do not answer.
 * Nothing here changes a lock, nor what the instances keep of themselves, unless durable=yes says
 * that a restart loses nothing. */
#include "backends/redlock/redlock.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define AT_ONCE ((RESP_MAX_ARGS - 3) / 2) /* names in one question */
#define PATIENT_MS 1000                   /* for all of them, where a quorum does not tell */

static void let_go(redisReply *replies[NODES_MAX]) {
    for (int i = 0; i < NODES_MAX; i++)
        if (replies[i]) freeReplyObject(replies[i]);
}

static bool same(const redisReply *a, const redisReply *b) {
    if (!a || !b || a->type != REDIS_REPLY_STRING || b->type != REDIS_REPLY_STRING) return false;
    if (!resp_value_is_lock(a->str, a->len) || !resp_value_is_lock(b->str, b->len))
        return strcmp(a->str, b->str) == 0;
    return memcmp(a->str + 17, b->str + 17, RESP_OWNER_LEN) == 0;
}

/* The value that most have, at how many, where, and the highest number with it, which is the token
 * if they are a quorum. */
struct most {
    int times, at;
    uint64_t token;
};

static struct most most_alike(const struct backend *backend, redisReply *values[]) {
    struct most most = {0};
    for (int i = 0; i < backend->n; i++) {
        struct most of = {.at = i};
        for (int j = 0; j < backend->n; j++) {
            if (!same(values[i], values[j])) continue;
            of.times++;
            uint64_t number = resp_value_is_lock(values[j]->str, values[j]->len)
                                  ? resp_parse_digits(values[j]->str, 16)
                                  : 0;
            if (number > of.token) of.token = number;
        }
        if (of.times > most.times) most = of;
    }
    return most;
}

static bool tell_waiters(const char *name, redisReply *queues[], lock_record_fn *each, void *data) {
    const redisReply *longest = NULL;
    for (int i = 0; i < NODES_MAX; i++)
        if (queues[i] && queues[i]->type == REDIS_REPLY_ARRAY &&
            (!longest || queues[i]->elements > longest->elements))
            longest = queues[i];
    for (size_t i = 0; longest && i < longest->elements; i++) {
        const redisReply *member = longest->element[i];
        struct lock_record r = {
            .name = name, .holder_info = "", .remaining_ms = -1, .position = (int)i + 1};
        if (member->str && member->len >= RESP_OWNER_LEN)
            r.holder_info = member->str + RESP_OWNER_LEN;
        if (!each(&r, data)) return false;
    }
    return true;
}

/* What the instances have of one name. */
struct seen {
    redisReply *values[NODES_MAX], *lefts[NODES_MAX], *queues[NODES_MAX];
    struct most most;
    int voters;  /* that told */
    int foreign; /* what they have there is no text, so nobody's lock */
};

static void forget(struct seen *seen) {
    let_go(seen->values);
    let_go(seen->lefts);
    let_go(seen->queues);
}

/* Takes element j out of a list. */
static redisReply *take_out(redisReply *list, size_t j) {
    if (list->type != REDIS_REPLY_ARRAY || j >= list->elements) return NULL;
    redisReply *one = list->element[j];
    list->element[j] = NULL;
    return one;
}

/* One instance's answer of n names. */
static void share_out(redisReply *reply, int i, int n, struct seen ret[]) {
    for (int k = 0; k < n; k++) {
        redisReply *of = take_out(reply, (size_t)k);
        if (!of) continue;
        ret[k].values[i] = take_out(of, 0);
        ret[k].lefts[i] = take_out(of, 1);
        ret[k].queues[i] = take_out(of, 2);
        freeReplyObject(of);
    }
}

static void ask(struct backend_conn *s, struct request *q, int n, bool will_wait, struct seen ret[],
                struct deadline deadline) {
    redisReply *reply;
    int i;
    round_start(s, q, everybody(s), 0, deadline);
    if (will_wait) s->enough = s->backend->n;
    while (round_next(s, &i, &reply) == OP_OK) {
        if (reply->type == REDIS_REPLY_ERROR)
            round_verdict(s, i, reply);
        else
            share_out(reply, i, n, ret);
        freeReplyObject(reply);
    }
}

/* Only those that vote count. */
static void count(struct backend_conn *s, nodes voters, struct seen *seen) {
    for (int i = 0; i < s->backend->n; i++) {
        if (!seen->values[i]) continue;
        bool foreign = seen->values[i]->type == REDIS_REPLY_ERROR, votes = voters >> i & 1;
        if (foreign && votes) round_verdict(s, i, seen->values[i]);
        seen->foreign += foreign && votes;
        seen->voters += !foreign && votes;
        if (!foreign && votes) continue;
        freeReplyObject(seen->values[i]);
        seen->values[i] = NULL;
    }
    seen->most = most_alike(s->backend, seen->values);
}

/* At most AT_ONCE names. Who votes is asked last: whoever does then has lost nothing before it told
 * its values. */
static void look(struct backend_conn *s, char *const names[], int n, bool will_wait,
                 struct seen ret[], struct deadline deadline) {
    struct request q = {.script = &script_list, .keys = 2 * n, .args.n = 3};
    struct names *keys = calloc((size_t)n, sizeof *keys);
    memset(ret, 0, (size_t)n * sizeof *ret);
    for (int k = 0; keys && k < n; k++) {
        struct lock_request request = {.name = names[k], .name_len = strlen(names[k])};
        names_of(s->backend, &request, &keys[k]);
        resp_arg(&q.args, keys[k].keys.lock, keys[k].keys.lock_length);
        resp_arg(&q.args, keys[k].keys.queue, keys[k].keys.queue_length);
    }
    if (keys) ask(s, &q, n, will_wait, ret, round_share(deadline, 2));
    free(keys);
    nodes voters = seed_voters(s, will_wait, deadline);
    for (int k = 0; k < n; k++)
        count(s, voters, &ret[k]);
}

/* Held, or free even if all the others have what most have. */
static bool is_known(const struct backend *backend, const struct seen *seen) {
    return seen->voters >= backend->quorum &&
           (seen->most.times >= backend->quorum ||
            seen->most.times + backend->n - seen->voters < backend->quorum);
}

static bool tell_holder(const struct backend *backend, const char *name, const struct seen *seen,
                        lock_record_fn *each, void *data) {
    int at = seen->most.at;
    const redisReply *value = seen->values[at], *left = seen->lefts[at];
    struct lock_record r = {.name = name, .holder_info = "", .token = 0, .remaining_ms = -1};
    if (seen->most.times < backend->quorum) return true;
    if (left && left->type == REDIS_REPLY_INTEGER && left->integer >= 0)
        r.remaining_ms = left->integer;
    if (resp_value_is_lock(value->str, value->len)) {
        r.token = seen->most.token;
        r.since_ms = (int64_t)resp_parse_digits(value->str + RESP_VALUE_TIME_OFFSET, 13);
        r.holder_info = value->str + RESP_VALUE_INFO_OFFSET;
    }
    return each(&r, data);
}

static enum op_result tell_one(struct backend_conn *s, char *name, struct seen *seen,
                               lock_record_fn *each, void *data, struct deadline deadline,
                               bool *ret_more, pawl_error *error) {
    if (!is_known(s->backend, seen)) { /* an attempt on its way, it may be, or one that is slow */
        struct deadline will_wait = deadline;
        int64_t most_ns = clock_after_ms(clock_now_ns(), PATIENT_MS);
        if (will_wait.at_ns > most_ns) will_wait.at_ns = most_ns;
        forget(seen);
        look(s, &name, 1, true, seen, will_wait);
        s->deadline = deadline;
    }
    bool known = is_known(s->backend, seen),
         foreign = seen->foreign > s->backend->n - s->backend->quorum;
    /* somebody's keys of another type are in no list of locks */
    if (foreign && !*s->name) return OP_OK;
    if (known) {
        *ret_more = tell_holder(s->backend, name, seen, each, data) &&
                    tell_waiters(name, seen->queues, each, data);
    } else if (seen->voters < s->backend->quorum) {
        if (!round_cut(s, error)) round_no_quorum(s, seen->voters, error);
    } else {
        error_set(error, PAWL_EUNREACHABLE, NULL,
                  "%s '%s': nobody can tell: %d of %d instances have one holder, %d are needed, "
                  "and %d do not say",
                  s->verb, name, seen->most.times, s->backend->n, s->backend->quorum,
                  s->backend->n - seen->voters);
    }
    return known ? OP_OK : foreign ? OP_FAILED : OP_INDETERMINATE;
}

/* At most AT_ONCE of them. */
static enum op_result tell_names(struct backend_conn *s, char *const names[], int n,
                                 lock_record_fn *each, void *data, struct deadline deadline,
                                 bool *ret_more, pawl_error *error) {
    struct seen *seen = calloc((size_t)n, sizeof *seen);
    enum op_result result = OP_OK;
    if (!seen) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    look(s, names, n, false, seen, deadline);
    for (int k = 0; k < n && *ret_more && result == OP_OK; k++)
        result = tell_one(s, names[k], &seen[k], each, data, deadline, ret_more, error);
    for (int k = 0; k < n; k++)
        forget(&seen[k]);
    free(seen);
    return result;
}

/* --- all names --- */

struct list {
    char **names;
    size_t n, room;
};

static bool add_name(struct list *l, const char *name) {
    if (l->n == l->room) {
        size_t room = l->room ? 2 * l->room : 64;
        char **names = realloc(l->names, room * sizeof *names);
        if (!names) return false;
        l->names = names;
        l->room = room;
    }
    l->names[l->n] = strdup(name);
    return l->names[l->n] && ++l->n;
}

/* The prefix with glob characters quoted, and '*' behind it. */
static void pattern(const char *prefix, char ret[2 * RESP_PREFIX_MAX + 2]) {
    size_t n = 0;
    for (; *prefix; prefix++) {
        if (strchr("*?[]\\^", *prefix)) ret[n++] = '\\';
        ret[n++] = *prefix;
    }
    ret[n++] = '*';
    ret[n] = 0;
}

/* All locks of one instance. false: it does not answer, or memory is out. */
static bool scan(struct backend_conn *s, int i, struct list *l, struct deadline deadline) {
    char cursor[24] = "0", match[2 * RESP_PREFIX_MAX + 2], name[NAME_MAX_BYTES + 1];
    pattern(s->backend->place.prefix, match);
    do {
        AUTO_REPLY reply = NULL;
        struct request q = {0};
        int from;
        for (const char *const *word =
                 (const char *const[]){"SCAN", cursor, "MATCH", match, "COUNT", "500", NULL};
             *word; word++)
            resp_arg_string(&q.args, *word);
        round_start(s, &q, 1u << i, 0, deadline);
        s->enough = 1;
        if (round_next(s, &from, &reply) != OP_OK) return false;
        if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 2 || !reply->element[0]->str) {
            round_verdict(s, i, reply);
            return false;
        }
        snprintf(cursor, sizeof cursor, "%s", reply->element[0]->str);
        const redisReply *keys = reply->element[1];
        for (size_t k = 0; k < keys->elements; k++)
            if (resp_lock_name(&s->backend->place, keys->element[k]->str,
                               (size_t)keys->element[k]->len, name) &&
                !add_name(l, name))
                return false;
    } while (strcmp(cursor, "0") != 0);
    return true;
}

/* Of a quorum of the voters. Returns those that told all that they have, and were not emptied
 * meanwhile; if they are too few, those that vote. */
static nodes scan_quorum(struct backend_conn *s, struct list *l, struct deadline deadline) {
    nodes voters = seed_voters(s, false, deadline), of = 0;
    if (__builtin_popcount(voters) < s->backend->quorum) return voters;
    for (int i = 0; i < s->backend->n && __builtin_popcount(of) < s->backend->quorum; i++)
        if (voters >> i & 1 && scan(s, i, l, deadline)) of |= 1u << i;
    return __builtin_popcount(of) < s->backend->quorum ? of : of & seed_voters(s, false, deadline);
}

static int by_text(const void *a, const void *b) {
    return strcmp(*(char *const *)a, *(char *const *)b);
}

/* Each name once. */
static void sort(struct list *l) {
    size_t n = 0;
    if (l->n) qsort(l->names, l->n, sizeof *l->names, by_text);
    for (size_t i = 0; i < l->n; i++)
        if (n > 0 && strcmp(l->names[i], l->names[n - 1]) == 0)
            free(l->names[i]);
        else
            l->names[n++] = l->names[i];
    l->n = n;
}

enum op_result redlock_records(struct backend_conn *s, const char *name, lock_record_fn *each,
                               void *data, struct deadline deadline, pawl_error *error) {
    struct list l = {0};
    enum op_result result = OP_OK;
    bool more = true;
    int scanned;
    int64_t ignored;
    s->verb = name ? "looking at" : "listing the locks";
    s->name = name ? name : "";
    seed_trust(s, deadline);
    if (seed_virgin(s, deadline, &ignored)) return OP_OK;
    if (name)
        return tell_names(s, (char *[]){(char *)(uintptr_t)name}, 1, each, data, deadline, &more,
                          error);
    scanned = __builtin_popcount(scan_quorum(s, &l, deadline));
    if (scanned < s->backend->quorum) {
        if (!round_cut(s, error)) round_no_quorum(s, scanned, error);
        result = OP_INDETERMINATE;
    }
    sort(&l);
    for (size_t i = 0; i < l.n && more && result == OP_OK; i += AT_ONCE) {
        size_t n = l.n - i < AT_ONCE ? l.n - i : AT_ONCE;
        result = tell_names(s, l.names + i, (int)n, each, data, deadline, &more, error);
    }
    for (size_t i = 0; i < l.n; i++)
        free(l.names[i]);
    free(l.names);
    return result;
}
