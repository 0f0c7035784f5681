/* doctor.c: are these instances good for locks, and each by itself? What INFO says, a right that
 * locks need anyhow, and what each keeps (recover.lua). One instance after the other, then what
 * only all together show. */
#include "backends/redlock/redlock.h"
#include "net/resolve.h"
#include "net/resp/acl.h"
#include "os/clock.h"
#include "pawl.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define PATIENCE_MS 2000 /* for the last instance */
#define SKEW_MS 1000
#define LONG_TTL_MS (10 * 60 * 1000)

struct looking {
    struct backend_conn *s;
    doctor_report_fn *find;
    void *data;
    redisReply *info[NODES_MAX]; /* NULL: it did not answer */
    struct looked looked[NODES_MAX];
    char where[NODES_MAX][64]; /* the address behind the name */
};

static void tell(const struct looking *l, const char *id, int level, const char *subject,
                 const char *seen, const char *why, const char *fix) {
    bool fine = level == PAWL_CHECK_OK || level == PAWL_CHECK_SKIPPED;
    struct doctor_finding f = {id, level, subject, seen, fine ? "" : why, fine ? "" : fix};
    l->find(&f, l->data);
}

/* "key:value" of INFO; "" if it is not there. */
static const char *info(const struct looking *l, int i, const char *key, char ret[96]) {
    size_t n = strlen(key);
    *ret = 0;
    for (const char *at = strstr(l->info[i]->str, key); at; at = strstr(at + 1, key))
        if ((at == l->info[i]->str || at[-1] == '\n') && at[n] == ':') {
            snprintf(ret, 96, "%.*s", (int)strcspn(at + n + 1, "\r\n"), at + n + 1);
            break;
        }
    return ret;
}

static long long number(const struct looking *l, int i, const char *key) {
    char text[96];
    return atoll(info(l, i, key, text));
}

/* A plain command at those; each that answers has a reply then. Returns who did: nobody else is
 * waited for again. */
static nodes ask_all(struct backend_conn *s, nodes whom, const char *const words[],
                     struct deadline deadline, redisReply *ret[NODES_MAX]) {
    struct request q = {.args.n = 0};
    redisReply *reply;
    int i;
    int64_t latest_ns = clock_after_ms(clock_now_ns(), PATIENCE_MS);
    if (deadline.at_ns > latest_ns) deadline.at_ns = latest_ns;
    memset(ret, 0, NODES_MAX * sizeof *ret);
    for (; *words; words++)
        resp_arg_string(&q.args, *words);
    round_start(s, &q, whom, 0, deadline);
    s->enough = s->backend->n;
    while (round_next(s, &i, &reply) == OP_OK)
        ret[i] = reply;
    return s->heard;
}

static void let_go(redisReply *replies[NODES_MAX]) {
    for (int i = 0; i < NODES_MAX; i++)
        if (replies[i]) freeReplyObject(replies[i]);
}

/* --- one instance --- */

/* Whether it answers, and votes. */
static void instance(const struct looking *l, int i) {
    const struct redlock_node *p = &l->s->nodes[i];
    char subject[160], seen[480], version[96], when[48];
    snprintf(subject, sizeof subject, "instance %s", p->node);
    if (!l->info[i] || !l->looked[i].came) {
        const char *why = p->why.code ? p->why.message : "does not answer";
        size_t n = strlen(p->node);
        if (strncmp(why, p->node, n) == 0 && strncmp(why + n, ": ", 2) == 0) why += n + 2;
        tell(l, "L01", PAWL_CHECK_WARNING, subject, why, "the others have to agree without it",
             "see what became of it; the next finding says how many more can be lost");
        return;
    }
    snprintf(seen, sizeof seen, "Redis %.40s, run id %.8s, %s",
             info(l, i, "redis_version", version), p->greeting.run_id,
             p->lost       ? node_lost_text(p)
             : p->ready_ns ? node_ready_text(p, when)
                           : "votes");
    int lost = 0, came = 0, empty = 0;
    for (int j = 0; j < l->s->backend->n; j++) {
        came += l->looked[j].came;
        lost += l->looked[j].came && l->s->nodes[j].lost;
        empty += l->looked[j].came && l->s->nodes[j].empty;
    }
    if (p->lost)
        tell(l, "L01", PAWL_CHECK_WARNING, subject, seen,
             p->empty ? "nothing was ever kept there, or it lost its memory"
                      : "it is another process than the admitted",
             lost <= l->s->backend->n - l->s->backend->quorum
                 ? "whoever takes a lock next gives it its numbers; at once: pawl init URL"
             : empty == came ? "a first start needs all instances; after a loss: pawl init URL "
                               "--floor N, the highest "
                               "that any resource saw"
                             : "no quorum knows the numbers any more: pawl init URL --floor N, the "
                               "highest that any "
                               "resource saw");
    else
        tell(l, "L01", p->ready_ns ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, subject, seen,
             "it came back without its memory; somebody may hold a lock that it has forgotten, "
             "until the longest ttl "
             "has passed",
             "wait; appendonly yes, appendfsync always and durable=yes spare that");
}

static void replicas(const struct looking *l, int i) {
    char subject[160], seen[96];
    long long n = number(l, i, "connected_slaves");
    snprintf(subject, sizeof subject, "replicas of %s", l->s->nodes[i].node);
    snprintf(seen, sizeof seen, "%lld replicas", n);
    tell(l, "L02", n ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, subject, seen,
         "a replica that is promoted may lack what was granted; it would not vote, as one that "
         "lost its memory",
         "instances of redlock are independent: no replicas, no failover");
}

static void eviction(const struct looking *l, int i) {
    char subject[160], policy[96], seen[160];
    long long most = number(l, i, "maxmemory"), used = number(l, i, "used_memory");
    bool known = *info(l, i, "maxmemory_policy", policy),
         evicts = known && strcmp(policy, "noeviction") != 0;
    snprintf(subject, sizeof subject, "eviction at %s", l->s->nodes[i].node);
    snprintf(seen, sizeof seen, "maxmemory %lld, policy %.60s", most, known ? policy : "unknown");
    tell(l, "L03",
         !known    ? PAWL_CHECK_SKIPPED
         : !evicts ? PAWL_CHECK_OK
         : most    ? PAWL_CHECK_UNSAFE
                   : PAWL_CHECK_WARNING,
         subject, seen,
         most ? "when memory is full it may remove locks that are held, or its vote"
              : "once maxmemory is set, it may remove locks that are held, or its vote",
         "CONFIG SET maxmemory-policy noeviction, or an instance of its own");
    snprintf(subject, sizeof subject, "memory of %s", l->s->nodes[i].node);
    if (most)
        snprintf(seen, sizeof seen, "%lld bytes are used, maxmemory is %lld", used, most);
    else
        snprintf(seen, sizeof seen, "no limit is set");
    tell(l, "L04", most && used * 100 / most >= 90 ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, subject,
         seen, "a full Redis grants no new lock",
         "raise maxmemory, or give locks an instance of their own");
}

/* sync: what CONFIG says of appendfsync; NULL or an error: it may not be seen. */
static void persistence(const struct looking *l, int i, const redisReply *sync) {
    char subject[160], seen[200], status[96];
    bool durable = l->s->backend->durable, aof = number(l, i, "aof_enabled") != 0;
    const char *how = sync && sync->type == REDIS_REPLY_ARRAY && sync->elements > 1
                          ? sync->element[1]->str
                          : NULL;
    bool kept = aof && how && strcmp(how, "always") == 0;
    snprintf(subject, sizeof subject, "persistence of %s", l->s->nodes[i].node);
    snprintf(seen, sizeof seen, "appendonly %s, appendfsync %.20s, durable=%s", aof ? "yes" : "no",
             how ? how : "not to be seen", durable ? "yes" : "no");
    if (durable)
        tell(l, "L05",
             kept          ? PAWL_CHECK_OK
             : aof && !how ? PAWL_CHECK_SKIPPED
                           : PAWL_CHECK_UNSAFE,
             subject, seen,
             "the url says that a restart loses nothing, so that this instance is believed after "
             "one: tokens may repeat",
             "CONFIG SET appendonly yes, appendfsync always; or leave durable=yes out");
    else
        tell(l, "L05", PAWL_CHECK_OK, subject, seen, "", "");
    bool bad = strcmp(info(l, i, "rdb_last_bgsave_status", status), "err") == 0 ||
               strcmp(info(l, i, "aof_last_write_status", status), "err") == 0;
    snprintf(subject, sizeof subject, "last write to disk of %s", l->s->nodes[i].node);
    tell(l, "L06", bad ? PAWL_CHECK_UNSAFE : PAWL_CHECK_OK, subject, bad ? "it failed" : "well",
         "Redis refuses every write while it cannot save (MISCONF)",
         "see its log: disk full, or no rights");
}

/* Over a session of its own, which listens in the end. */
static void permissions(const struct looking *l, struct deadline deadline) {
    struct backend_conn *own;
    char subject[160], fix[440];
    /* that is told elsewhere */
    if (redlock_connect(l->s->backend, round_share(deadline, 2), &own, NULL) != OP_OK) return;
    for (int i = 0; i < l->s->backend->n; i++) {
        struct redlock_node *p = &own->nodes[i];
        struct resp_acl_report m = {.affects_locking = false};
        if (p->state != NODE_READY || !l->info[i]) continue;
        struct deadline each = round_share(deadline, l->s->backend->n - i + 1);
        if (resp_acl_check(p->place, RESP_ACL_REDLOCK, &p->wire, each, &m, NULL) != OP_OK) continue;
        resp_acl_check_channel(p->place, &p->wire, each, &m);
        snprintf(subject, sizeof subject, "rights at %s", p->node);
        snprintf(fix, sizeof fix, "ACL SETUSER ... %s", m.text);
        tell(l, "L11", resp_acl_level(&m), subject, *m.text ? m.text : "all that locks need",
             resp_acl_reason(&m), fix);
    }
    redlock_drop(own, false);
}

/* --- all together --- */

static void quorum(const struct looking *l) {
    const struct backend *backend = l->s->backend;
    char seen[160];
    int votes = 0;
    for (int i = 0; i < backend->n; i++)
        votes += l->looked[i].came && !l->s->nodes[i].lost && !l->s->nodes[i].ready_ns;
    snprintf(seen, sizeof seen, "%d of %d instances vote, %d are needed", votes, backend->n,
             backend->quorum);
    tell(l, "L07",
         votes < backend->quorum    ? PAWL_CHECK_UNSAFE
         : votes == backend->quorum ? PAWL_CHECK_WARNING
                                    : PAWL_CHECK_OK,
         "quorum", seen,
         votes < backend->quorum ? "no lock can be taken or kept" : "no more can be lost",
         "bring the others back; where a quorum lost its memory: pawl init URL --floor N");
}

static void addresses(struct looking *l) {
    for (int i = 0; i < l->s->backend->n; i++) {
        const struct redlock_node *p = &l->s->nodes[i];
        *l->where[i] = 0;
        if (p->wire.fd >= 0) resolve_peer(p->wire.fd, l->where[i]);
        if (!*l->where[i]) snprintf(l->where[i], sizeof l->where[i], "%.60s", p->host->host);
    }
}

/* Only you know about power and racks; an address that two have in common is known here. */
static void independence(const struct looking *l) {
    const struct backend *backend = l->s->backend;
    char seen[160];
    int most = 0, at = 0;
    for (int i = 0; i < backend->n; i++) {
        int same = 0;
        for (int j = 0; j < backend->n; j++)
            same += strcmp(l->where[i], l->where[j]) == 0;
        if (same > most) most = same, at = i;
    }
    snprintf(seen, sizeof seen,
             most == 1                                 ? "%d of %d instances at each address"
             : strcmp(l->where[at], THIS_MACHINE) == 0 ? "%d of %d instances are on %s"
                                                       : "%d of %d instances are at %s",
             most, backend->n, l->where[at]);
    /* No less than one Redis alone, so no worse a verdict: it stands still, and refuses once its
     * memory is lost. */
    tell(l, "L08", most == 1 ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "independence", seen,
         most > backend->n - backend->quorum
             ? "one host down, or restarted, and there is no quorum: one redis: is as good"
             : "they fail together",
         "a host of its own for each instance");
}

/* Each against ours, which is somewhere between asked and heard: they are at least so far apart. */
static void clocks(const struct looking *l) {
    char seen[200];
    int64_t most = INT64_MIN, least = INT64_MAX;
    int slow = 0, fast = 0;
    for (int i = 0; i < l->s->backend->n; i++) {
        const struct looked *a = &l->looked[i];
        if (!a->came) continue;
        if (a->clock_us - a->heard_us > most) most = a->clock_us - a->heard_us, fast = i;
        if (a->clock_us - a->asked_us < least) least = a->clock_us - a->asked_us, slow = i;
    }
    if (least == INT64_MAX) return;
    int64_t ms = most > least ? (most - least) / 1000 : 0;
    snprintf(seen, sizeof seen, "%lld ms apart%s%.60s%s%.60s", (long long)ms,
             ms > SKEW_MS ? ": " : "", ms > SKEW_MS ? l->s->nodes[fast].node : "",
             ms > SKEW_MS ? " is ahead of " : "", ms > SKEW_MS ? l->s->nodes[slow].node : "");
    tell(l, "L09", ms > SKEW_MS ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "clocks of the instances",
         seen, "when one is set right by a step, its locks end early or late",
         "let all follow a time server that slews (chrony, systemd-timesyncd)");
}

static void longest_ttl(const struct looking *l) {
    char seen[200];
    uint64_t ms = 0;
    for (int i = 0; i < l->s->backend->n; i++)
        if (l->looked[i].came && l->looked[i].ttl_ms > ms) ms = l->looked[i].ttl_ms;
    snprintf(seen, sizeof seen, "the longest of today and yesterday is %llu s",
             (unsigned long long)(ms + 999) / 1000);
    tell(l, "L10", ms > LONG_TTL_MS ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "ttl", seen,
         "for so long an instance that comes back empty does not vote",
         "shorter ttls: locks are renewed while they are held");
}

enum op_result redlock_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                              struct deadline deadline, pawl_error *error) {
    struct looking l = {.s = s, .find = find, .data = data};
    redisReply *sync[NODES_MAX];
    int n = 0;
    s->verb = "looking at the instances";
    s->name = "";
    nodes there = ask_all(s, everybody(s), (const char *const[]){"INFO", NULL},
                          round_share(deadline, 3), l.info);
    ask_all(s, there, (const char *const[]){"CONFIG", "GET", "appendfsync", NULL},
            round_share(deadline, 2), sync);
    seed_look(s, there, deadline, l.looked);
    addresses(&l);
    for (int i = 0; i < s->backend->n; i++) {
        if (l.info[i] && (l.info[i]->type == REDIS_REPLY_ERROR || !l.info[i]->str)) {
            round_verdict(s, i, l.info[i]);
            freeReplyObject(l.info[i]);
            l.info[i] = NULL;
        }
        n += l.info[i] != NULL;
        instance(&l, i);
        if (!l.info[i]) continue;
        replicas(&l, i);
        eviction(&l, i);
        persistence(&l, i, sync[i]);
    }
    quorum(&l);
    independence(&l);
    clocks(&l);
    longest_ttl(&l);
    permissions(&l, deadline);
    let_go(sync);
    let_go(l.info);
    if (n == 0 && !round_cut(s, error)) round_no_quorum(s, 0, error);
    return n ? OP_OK : OP_INDETERMINATE;
}
