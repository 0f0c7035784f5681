/* recovery.c: how instances come to vote, and come to it again after they lost their memory.
 * recover.lua has the steps and why they are in that order; here is who takes them.
 *
 * First start: all instances can be reached and none ever had anything: they begin at the wall
 * clock. Re-seeding: a quorum votes, others have lost their memory: those begin above all that the
 * quorum ever gave. Attempts of the epoch before are over then; who holds a lock goes on as long as
 * a quorum has it. The new ones vote only when the longest ttl that the quorum knows has passed:
 * whatever they counted for has ended then, or was renewed without them. Less than a quorum: nobody
 * but an operator can say where the numbers go on. Who does so (redlock_init_above) says too that
 * no lock of before is held, so nobody waits. */
#include "backends/redlock/redlock.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MARK_SIZE 192
#define LOOKS 40
#define LOOK_EACH_MS 25

struct step { /* one question of recover.lua, and its answers */
    struct backend_conn *s;
    const char *what, *mark;
    bool will_wait; /* all are waited for, as long as there is time */
    uint64_t floor, ttl_ms;
    struct answer {
        bool came, done, knows; /* knows: it has its numbers, whether it votes already or not */
        uint64_t floor, base, ttl_ms; /* the longest that it knows */
        int64_t clock_us, heard_us;
        char mark[MARK_SIZE], epoch[EPOCH_CHARS + 1];
    } answers[NODES_MAX];
};

static void hear(struct step *step, int i, const redisReply *r) {
    struct redlock_node *p = &step->s->nodes[i];
    struct answer *a = &step->answers[i];
    bool fine = r->type == REDIS_REPLY_ARRAY && r->elements == 5;
    for (size_t k = 1; fine && k < 5; k++)
        fine = r->element[k]->str;
    if (!fine) {
        round_verdict(step->s, i, r);
        return;
    }
    const redisReply *meta = r->element[1];
    bool whole = meta->len == META_CHARS;
    char state = r->element[2]->str[0];
    *a = (struct answer){
        .came = true, .done = r->element[0]->integer == 1, .knows = state == 'V' || state == 'W'};
    a->floor = whole ? resp_parse_digits(meta->str, 16) : 0;
    a->base = whole ? resp_parse_digits(meta->str + 17, 16) : 0;
    uint64_t ttl_ms = whole ? resp_parse_digits(meta->str + 167, 8) : 0,
             before_ms = whole ? resp_parse_digits(meta->str + 176, 8) : 0;
    a->ttl_ms = ttl_ms > before_ms ? ttl_ms : before_ms;
    a->heard_us = clock_wall_us();
    a->clock_us = strtoll(r->element[3]->str, NULL, 10);
    snprintf(a->mark, sizeof a->mark, "%s", r->element[4]->str);
    snprintf(a->epoch, sizeof a->epoch, "%.*s", EPOCH_CHARS, whole ? meta->str + 34 : "");
    memcpy(p->epoch, a->epoch, sizeof p->epoch);
    p->floor = a->floor;
    p->lost = !a->knows;
    p->ready_ns = state == 'W'
                      ? clock_after_ms(clock_now_ns(), strtoll(r->element[2]->str + 1, NULL, 10))
                      : 0;
    p->empty = !whole;
    p->clock_differs = llabs(a->clock_us - a->heard_us) > TOKEN_DAY_US;
}

/* Asks those; returns how many did it. */
static int ask(struct step *step, nodes whom, struct deadline deadline) {
    struct backend_conn *s = step->s;
    struct request q = {.script = &script_recover, .keys = 2, .epoch_arg = 6, .args.n = 3};
    char meta[RESP_PREFIX_MAX + 8], mark[RESP_PREFIX_MAX + 16], wall[24], floor[24], ttl[24];
    int done = 0, i;
    for (i = 0; i < s->backend->n; i++)
        step->answers[i].came = step->answers[i].done = false;
    snprintf(meta, sizeof meta, "%s%%r", s->backend->place.prefix);
    snprintf(mark, sizeof mark, "%s%%r:mark", s->backend->place.prefix);
    snprintf(wall, sizeof wall, "%lld", (long long)(clock_wall_us() / 1000));
    snprintf(floor, sizeof floor, "%llu", (unsigned long long)step->floor);
    snprintf(ttl, sizeof ttl, "%llu", (unsigned long long)step->ttl_ms);
    resp_arg_string(&q.args, meta);
    resp_arg_string(&q.args, mark);
    resp_arg_string(&q.args, step->what);
    resp_arg(&q.args, "", 0);
    resp_arg_string(&q.args, wall);
    resp_arg_string(&q.args, step->mark ? step->mark : "");
    resp_arg_string(&q.args, floor);
    resp_arg_string(&q.args, ttl);
    round_start(s, &q, whom, 0, deadline);
    if (step->will_wait) s->enough = s->backend->n;
    for (redisReply *reply; round_next(s, &i, &reply) == OP_OK; freeReplyObject(reply)) {
        hear(step, i, reply);
        done += step->answers[i].done;
    }
    return done;
}

/* The lower median of the clocks of this client and of the instances that replied. One wrong clock
 * cannot push the tokens ahead. */
static int64_t median_time_us(const struct step *step) {
    int64_t sorted[NODES_MAX + 1] = {clock_wall_us()};
    int n = 1;

    for (int i = 0; i < step->s->backend->n; i++) {
        const struct answer *answer = &step->answers[i];
        if (!answer->came) continue;
        int at = n++;
        for (; at > 0 && sorted[at - 1] > answer->clock_us; at--)
            sorted[at] = sorted[at - 1];
        sorted[at] = answer->clock_us;
    }
    return sorted[(n - 1) / 2];
}

static void name_epoch(struct backend_conn *s, uint64_t count) {
    unsigned char run[8];
    random_bytes(run, sizeof run);
    snprintf(s->epoch, sizeof s->epoch, "%016llu.", (unsigned long long)count);
    hex_encode(run, sizeof run, s->epoch + 17);
}

/* Each with its own mark; it votes after ttl_ms. Returns how many were seeded. */
static int seed_marked(struct backend_conn *s, const struct step *prepared, uint64_t floor,
                       uint64_t ttl_ms, struct deadline deadline) {
    struct step step = {.s = s, .what = "S", .floor = floor, .ttl_ms = ttl_ms};
    int done = 0;
    for (int i = 0; i < s->backend->n; i++) {
        if (!prepared->answers[i].done) continue;
        step.mark = prepared->answers[i].mark;
        done += ask(&step, 1u << i, deadline);
    }
    return done;
}

/* All are there and none has anything. Everybody who begins takes the same epoch: it does not
 * matter who seeds whom. */
static void begin(struct backend_conn *s, struct deadline deadline) {
    struct step prepare = {.s = s, .what = "P", .will_wait = true};
    int64_t most_ns = clock_after_ms(clock_now_ns(), BEGIN_MS);
    if (deadline.at_ns > most_ns) deadline.at_ns = most_ns;
    memset(s->epoch, '0', EPOCH_CHARS);
    s->epoch[15] = '1';
    s->epoch[16] = '.';
    if (ask(&prepare, everybody(s), deadline) == s->backend->n &&
        seed_marked(s, &prepare, token_advanced_value(0, median_time_us(&prepare), 0), 0, deadline))
        snprintf(s->warning, sizeof s->warning,
                 "nothing was ever kept on these instances: tokens begin at the clock");
}

/* One after the other, so that of two who try the second stops at the first instance. Returns how
 * many took it. */
static int bump(struct backend_conn *s, nodes voters, struct deadline deadline, uint64_t *ret_floor,
                uint64_t *ret_ttl_ms) {
    struct step step = {.s = s, .what = "B"};
    int done = 0;
    *ret_floor = *ret_ttl_ms = 0;
    for (int i = 0; i < s->backend->n; i++) {
        if (!(voters >> i & 1)) continue;
        if (ask(&step, 1u << i, deadline) == 1) {
            done++;
            if (step.answers[i].floor > *ret_floor) *ret_floor = step.answers[i].floor;
            if (step.answers[i].ttl_ms > *ret_ttl_ms) *ret_ttl_ms = step.answers[i].ttl_ms;
        } else if (step.answers[i].came) {
            return 0;
        }
    }
    return done;
}

/* How the instances stand, as far as they told. */
struct standing {
    int empty;
    nodes knowing, lost, kept; /* kept: lost, but with data */
    bool split;                /* two epochs of one number: whoever made them stopped half-way */
    uint64_t count;            /* of the highest epoch */
};

static void seed_again(struct backend_conn *s, const struct standing *st,
                       struct deadline deadline) {
    struct step prepare = {.s = s, .what = "P"};
    uint64_t floor, ttl_ms;
    nodes lost = st->lost;
    name_epoch(s, st->count + 1);
    if (lost && ask(&prepare, lost, round_share(deadline, 4)) == 0) lost = 0;
    if (!lost && !st->split) return;
    if (bump(s, st->knowing, deadline, &floor, &ttl_ms) < s->backend->quorum || !lost) return;
    if (!seed_marked(s, &prepare, token_advanced_value(floor, median_time_us(&prepare), 0), ttl_ms,
                     deadline))
        return;
    char which[160] = "";
    int n = 0;
    for (int i = 0; i < s->backend->n; i++)
        if (prepare.answers[i].done && !s->nodes[i].lost)
            snprintf(which + strlen(which), sizeof which - strlen(which), "%s%s", n++ ? ", " : "",
                     s->nodes[i].node);
    snprintf(s->warning, sizeof s->warning,
             "%s had lost %s memory, and vote%s again in %llu s, when every lock that %s may have "
             "forgotten has ended",
             which, n > 1 ? "their" : "its", n > 1 ? "" : "s",
             (unsigned long long)(ttl_ms + 999) / 1000, n > 1 ? "they" : "it");
}

static struct standing stand(const struct backend_conn *s, nodes among) {
    struct standing st = {0};
    for (int i = 0; i < s->backend->n; i++) {
        const struct redlock_node *p = &s->nodes[i];
        if (p->state != NODE_READY || !(among >> i & 1)) continue;
        st.empty += p->empty;
        if (p->lost)
            st.lost |= 1u << i;
        else
            st.knowing |= 1u << i;
        if (p->lost && !p->empty) st.kept |= 1u << i;
        if (!p->lost && strncmp(p->epoch, s->epoch, 16) == 0 && strcmp(p->epoch, s->epoch) != 0)
            st.split = true;
        uint64_t count = resp_parse_digits(p->epoch, 16);
        if (count > st.count) st.count = count;
    }
    return st;
}

static nodes came(const struct step *step) {
    nodes all = 0;
    for (int i = 0; i < step->s->backend->n; i++)
        all |= (nodes)step->answers[i].came << i;
    return all;
}

/* Of those that answer now, for who hangs would be waited for; but one that lost its memory may
 * only be far away. */
static struct standing look(struct backend_conn *s, struct deadline deadline) {
    struct step step = {.s = s, .what = "L"};
    nodes lost = stand(s, everybody(s)).lost;
    ask(&step, everybody(s), deadline);
    return stand(s, came(&step) | lost);
}

static void adopt_all(struct backend_conn *s) {
    memset(s->epoch, '0', EPOCH_CHARS);
    s->epoch[16] = '.';
    for (int i = 0; i < s->backend->n; i++)
        if (s->nodes[i].state == NODE_READY && !s->nodes[i].lost) adopt_epoch(s, s->nodes[i].epoch);
}

/* Somebody is in the middle of a first start, as it seems: looks on for a moment, since "a quorum
 * has lost its memory" looks just so. */
static void look_on(struct backend_conn *s, struct deadline deadline) {
    struct pollfd cancel = {.fd = deadline.cancel_fd, .events = POLLIN};
    for (int i = 0; i < LOOKS; i++) {
        struct standing st = stand(s, everybody(s));
        int knowing = __builtin_popcount(st.knowing);
        if (!st.lost || st.count != 1 || knowing == 0 || knowing >= s->backend->quorum) return;
        if (clock_now_ns() >= deadline.at_ns || poll(&cancel, 1, LOOK_EACH_MS) > 0) return;
        look(s, deadline);
        adopt_all(s);
    }
}

void seed_trust(struct backend_conn *s, struct deadline deadline) {
    struct step trust = {.s = s, .what = "T"};
    if (!s->backend->durable || !stand(s, everybody(s)).kept) return;
    ask(&trust, look(s, deadline).kept, deadline);
    adopt_all(s);
}

bool seed_virgin(struct backend_conn *s, struct deadline deadline, int64_t *ret_clock_us) {
    struct step look = {.s = s, .what = "L", .will_wait = true};
    int none = 0;
    if (stand(s, everybody(s)).empty < s->backend->n) return false;
    ask(&look, everybody(s), deadline);
    for (int i = 0; i < s->backend->n; i++)
        none += look.answers[i].came && s->nodes[i].empty;
    *ret_clock_us = look.answers[0].clock_us;
    return none == s->backend->n;
}

void seed(struct backend_conn *s, struct deadline deadline) {
    struct standing st = stand(s, everybody(s));
    int64_t began_ns = clock_now_ns();
    if ((!st.lost && !st.split) || began_ns < s->seed_ns) return;
    deadline = round_share(deadline, 2); /* the rest is for what it is done for */
    seed_trust(s, round_share(deadline, 4));
    if (st.empty == s->backend->n) {
        begin(s, deadline);
    } else {
        st = look(s, deadline);
        if ((st.lost || st.split) && __builtin_popcount(st.knowing) >= s->backend->quorum)
            seed_again(s, &st, deadline);
    }
    adopt_all(s);
    look_on(s, deadline);
    /* of two who try, one is first then; and what takes long is tried seldom */
    int64_t now = clock_now_ns();
    s->seed_ns = clock_after_ms(now + 3 * (now - began_ns), random_between(20, 500));
}

void seed_look(struct backend_conn *s, nodes whom, struct deadline deadline,
               struct looked ret[NODES_MAX]) {
    struct step step = {.s = s, .what = "L", .will_wait = true};
    int64_t most_ns = clock_after_ms(clock_now_ns(), BEGIN_MS);
    if (deadline.at_ns > most_ns) deadline.at_ns = most_ns;
    int64_t asked_us = clock_wall_us();
    ask(&step, whom, deadline);
    for (int i = 0; i < s->backend->n; i++) {
        const struct answer *a = &step.answers[i];
        ret[i] = (struct looked){a->came, a->ttl_ms, a->clock_us, asked_us, a->heard_us};
    }
}

nodes seed_voters(struct backend_conn *s, bool will_wait, struct deadline deadline) {
    struct step step = {.s = s, .what = "L", .will_wait = will_wait};
    nodes voters = 0;
    ask(&step, everybody(s), deadline);
    for (int i = 0; i < s->backend->n; i++) {
        struct redlock_node *p = &s->nodes[i];
        if (!step.answers[i].came) continue;
        if (p->lost)
            node_is_lost(p);
        else if (p->ready_ns)
            node_waits(p);
        else
            voters |= 1u << i;
    }
    return voters;
}

void round_level(struct backend_conn *s, nodes behind) {
    struct step step = {.s = s, .what = "B"};
    ask(&step, behind, s->deadline);
}

static enum op_result too_few(const struct backend_conn *s, int known, pawl_error *error) {
    if (!round_cut(s, error)) round_no_quorum(s, known, error);
    return OP_INDETERMINATE;
}

/* Whom it prepared, but who does not vote yet. */
static void tell_waits(const struct backend_conn *s, pawl_error *error) {
    char who[320] = "", when[48];
    for (int i = 0; i < s->backend->n; i++) {
        const struct redlock_node *p = &s->nodes[i];
        size_t used = strlen(who);
        if (p->state == NODE_READY && !p->lost && p->ready_ns)
            snprintf(who + used, sizeof who - used, "%s%s %s", used ? ", " : "", p->node,
                     node_ready_text(p, when));
    }
    if (*who)
        error_set(error, PAWL_OK, NULL,
                  "%s: somebody may hold a lock that was granted there and forgotten. Who knows "
                  "that nobody does ends the "
                  "wait: pawl init --floor",
                  who);
    else if (*s->warning)
        error_set(error, PAWL_OK, NULL, "%s", s->warning);
}

enum op_result redlock_init(struct backend *backend, struct deadline deadline, pawl_error *error) {
    struct backend_conn *s;
    struct token_info ignored;
    enum op_result result = redlock_connect(backend, deadline, &s, error);
    if (result != OP_OK) return result;
    seed(s, deadline);
    result = redlock_tokens(s, false, 0, deadline, &ignored, error);
    int voters = result == OP_OK ? __builtin_popcount(seed_voters(s, false, deadline)) : 0;
    if (result == OP_OK && voters < backend->quorum)
        result = too_few(s, voters, error); /* prepared, but no lock can be taken */
    else if (result == OP_OK)
        tell_waits(s, error);
    redlock_drop(s, false);
    return result;
}

/* Who has its numbers, or did what was asked: how many, and the highest of them. */
static int count(const struct step *step, bool done, struct token_info *t) {
    int known = 0;
    for (int i = 0; i < step->s->backend->n; i++) {
        const struct answer *a = &step->answers[i];
        struct redlock_node *p = &step->s->nodes[i];
        if (a->came && !a->knows) node_is_lost(p);
        if (!a->came || !a->knows || (done && !a->done)) continue;
        known++;
        if (a->floor > t->last) t->last = a->floor;
        if (a->base > t->since) t->since = a->base;
        if (!t->clock_us) t->clock_us = a->clock_us;
    }
    return known;
}

/* An operator answers for those that do not know their numbers, if they are so many that no quorum
 * can: as long as some that are away may know them, nobody goes on without them. What he says is so
 * of what is lost now, so the lost ones are marked by the very question that finds them: one that
 * is lost again later has to wait (models/, f4). */
static enum op_result go_on_above(struct backend_conn *s, uint64_t floor, struct deadline deadline,
                                  pawl_error *error) {
    struct step prepare = {.s = s, .what = "P", .will_wait = true}, end = {.s = s, .what = "F"};
    struct token_info t = {0};
    uint64_t known_floor, ttl_ms;
    s->verb = "going on above a floor";
    s->name = "";
    seed(s, deadline);
    name_epoch(s, 0);
    int marked = ask(&prepare, everybody(s), deadline), known = count(&prepare, false, &t);
    struct standing st = stand(s, came(&prepare));
    int needed = s->backend->quorum;
    if (s->backend->n - __builtin_popcount(st.lost) < needed) needed = known;
    if (known < needed) return too_few(s, known, error);
    name_epoch(s, st.count + 1);
    if (bump(s, st.knowing, deadline, &known_floor, &ttl_ms) < needed)
        return too_few(s, known, error);
    end.floor = token_advanced_value(known_floor, median_time_us(&prepare), floor);
    if (marked) seed_marked(s, &prepare, end.floor, 0, deadline);
    ask(&end, everybody(s), deadline);
    known = count(&end, true, &t);
    return known >= s->backend->quorum ? OP_OK : too_few(s, known, error);
}

enum op_result redlock_init_above(struct backend *backend, uint64_t floor, struct deadline deadline,
                                  pawl_error *error) {
    struct backend_conn *s;
    enum op_result result = redlock_connect(backend, deadline, &s, error);
    if (result != OP_OK) return result;
    result = go_on_above(s, floor, deadline, error);
    if (result == OP_OK) tell_waits(s, error);
    redlock_drop(s, false);
    return result;
}

enum op_result redlock_tokens(struct backend_conn *s, bool advance, uint64_t to,
                              struct deadline deadline, struct token_info *ret, pawl_error *error) {
    struct step step = {.s = s, .what = "L"};
    struct token_info t = {0};
    s->verb = advance ? "advancing the tokens" : "reading the tokens";
    s->name = "";
    if (advance)
        seed(s, deadline);
    else
        seed_trust(s, deadline);
    if (!advance && seed_virgin(s, deadline, &t.clock_us)) {
        *ret = t;
        return OP_OK;
    }
    for (int i = 0; i < 1 + advance; i++) {
        ask(&step, everybody(s), deadline);
        int known = count(&step, i == 1, &t);
        if (known < s->backend->quorum) return too_few(s, known, error);
        step.what = "A";
        step.floor = token_advanced_value(t.last, median_time_us(&step), to);
    }
    snprintf(t.stored_id, sizeof t.stored_id, "epoch %.*s", EPOCH_CHARS, s->epoch);
    memcpy(t.server_id, t.stored_id, sizeof t.server_id);
    *ret = t;
    return OP_OK;
}
