/* redlock.h: what the files of this backend share. Reading order: acquire.lua, commit.lua, lock.c,
 * fanout.c, node.c; then check_voter.lua, recover.lua, recovery.c.
 *
 * A session is one connection to each of N independent Redis instances. A lock is held by whoever
 * has its value at a quorum of them; its token is a number that a quorum has sealed: no instance of
 * that quorum ever gives the same or a lower one. Any two quorums meet, so tokens are unique, and
 * rise, whatever clocks do (models/README.md; the argument is in docs/backends/redlock.md). */
#ifndef PAWL_BACKENDS_REDLOCK_REDLOCK_H
#define PAWL_BACKENDS_REDLOCK_REDLOCK_H
#include "backends/redlock/node.h"
#include "base/holder_info.h"
#include <stdatomic.h>

#define NODES_MAX 15
#define BASE_CHARS 44 /* of an owner: what all its attempts have in common */
#define LOOK_MS 5000  /* no waiter looks away for longer, whatever the instances said */
#define POLL_MS 75    /* how often is asked where nobody tells */
#define RANK_MS 100   /* and each place in the queue looks that much later than the one before */
#define BEGIN_MS 3000 /* a first start wants the answers of all, and waits so long for them */

struct notifier;
struct backend {
    struct resp_config place;
    int n, quorum;
    int64_t timeout_ms;    /* for one instance; 0: a twentieth of the ttl */
    bool durable;          /* an instance that was restarted with its data has lost nothing */
    char client_id[17];    /* the first of every owner value, and the hub's channel */
    _Atomic uint64_t seen; /* the highest number that any instance told */
    /* did not answer in time lately: nobody waits for it while others will do */
    atomic_bool slow[NODES_MAX];
    struct notifier *notifier;
};

/* One question to many instances; its args live until the round is over. */
struct request {
    const struct resp_script *script;
    struct resp_args args;
    int keys;
    int epoch_arg; /* the argument that is the session's epoch; 0: none */
};
typedef uint32_t nodes; /* a set of instances */

struct backend_conn {
    struct backend *backend;
    char epoch[EPOCH_CHARS + 1]; /* of its questions: the highest that an instance told */
    const char *verb, *name;     /* for errors */
    struct request *request;
    nodes asked, sent, heard, failed, redialled;
    nodes voteless; /* heard, but they do not vote */
    nodes ready;    /* something may have come from there */
    nodes reached;  /* it was sent there, if only on a connection that broke */
    /* it was sent there on one that broke: what is answered now may be what that did */
    nodes again;
    /* so many answers will do, if the others are slow: a quorum, unless set after round_start */
    int enough;
    char warning[320];        /* for the user, with the next grant */
    int64_t seed_ns;          /* seed does not try again before */
    int64_t began_ns, ttl_ms; /* of the round */
    int64_t patience_ns;      /* until then for the slower ones, if a quorum has answered */
    struct deadline deadline;
    struct redlock_node nodes[];
};

/* --- fanout.c --- */

/* Of what is left, for one of so many questions: an instance that is silent may use it up. */
struct deadline round_share(struct deadline deadline, int requests);
/* Puts the question to those instances; ttl_ms: of the lock that it is about, or 0. What is still
 * owed for earlier ones is stale from now on. */
void round_start(struct backend_conn *s, struct request *q, nodes whom, int64_t ttl_ms,
                 struct deadline deadline);
/* YES: instance *ret_i replied. NO: nobody is left for whom it is worth waiting; s->until.at_ns
 * passed or the cancel descriptor is readable if round_cut says so. */
enum op_result round_next(struct backend_conn *s, int *ret_i, redisReply **ret);
bool round_cut(const struct backend_conn *s, pawl_error *error);
static inline nodes everybody(const struct backend_conn *s) {
    return (1u << s->backend->n) - 1;
}
int64_t round_took_ms(const struct backend_conn *s); /* so far */
/* A reply that is none of those that were asked for: noted at the peer, as what it means. */
void round_verdict(struct backend_conn *s, int i, const redisReply *reply);
/* A reply of check_voter.lua, noted at the peer: it does not vote, or not in our epoch. *ret_newer:
 * it is in a later one. */
bool round_abstains(struct backend_conn *s, int i, const redisReply *reply, bool *ret_newer);
void adopt_epoch(struct backend_conn *s, const char *epoch);
/* "votes again in 9 s". */
const char *node_ready_text(const struct redlock_node *p, char ret[48]);
static inline const char *node_lost_text(const struct redlock_node *p) {
    return p->empty ? "is empty and does not vote" : "was restarted or promoted and does not vote";
}
/* Why it does not vote, as its trouble. */
void node_is_lost(struct redlock_node *p);
void node_waits(struct redlock_node *p);
/* An instance that is behind takes our epoch; nobody waits for it. */
void round_level(struct backend_conn *s, nodes behind);

/* --- errors.c --- */

/* Fills the error: so few answer, or vote; each other instance and its fault is named. */
void round_no_quorum(const struct backend_conn *s, int answered, pawl_error *error);

/* --- texts of a question --- */

struct names {
    struct resp_keys keys;
    char counter[RESP_KEY_SIZE], turn[RESP_KEY_SIZE];
};
void names_of(const struct backend *backend, const struct lock_request *request, struct names *ret);
/* The value of attempt k of an owner, 48 characters: random, another one for each attempt. */
void attempt_text(const struct backend *backend, const unsigned char owner[16], unsigned k,
                  char ret[RESP_OWNER_LEN + 1]);
/* A claim's tag while it waits, and for good: which attempt it is at (16 bits), and when it came
 * (ms since 1970; 0: it never queued). It is no pointer, since a claim that was granted has nothing
 * to free. */
_Static_assert(sizeof(uintptr_t) >= 8,
               "a claim's tag has 16 bits of an attempt and 41 of a time: it needs 64");
static inline unsigned claim_attempt(const struct lock_request *c) {
    return (unsigned)((uintptr_t)c->priv & 0xffff);
}
static inline uint64_t claim_came_ms(const struct lock_request *c) {
    return (uintptr_t)c->priv >> 16;
}
static inline void claim_tag(struct lock_request *c, unsigned attempt, uint64_t came_ms) {
    c->priv = (void *)((uintptr_t)came_ms << 16 | (attempt & 0xffff));
}

struct grant { /* of a lock_grant */
    char value[RESP_OWNER_LEN + 1];
};

/* --- lock.c --- */

enum op_result redlock_acquire(struct backend_conn *s, struct lock_request *c, bool queue,
                               struct deadline deadline, struct lock_grant *ret,
                               struct lock_busy_info *ret_busy, pawl_error *error);

/* --- recovery.c --- */

/* Begins where nothing ever was, or gives those that lost their memory a vote again; does nothing
 * if all is well, or if it cannot. */
void seed(struct backend_conn *s, struct deadline deadline);
/* Of that, the one thing that looking does, too: durable=yes: one that was restarted with its data
 * is believed. */
void seed_trust(struct backend_conn *s, struct deadline deadline);
/* All are there, and none ever had anything: whoever looks finds nothing, and leaves it so. */
bool seed_virgin(struct backend_conn *s, struct deadline deadline, int64_t *ret_clock_us);
enum op_result redlock_init(struct backend *backend, struct deadline deadline, pawl_error *error);
enum op_result redlock_init_above(struct backend *backend, uint64_t floor, struct deadline deadline,
                                  pawl_error *error);
enum op_result redlock_tokens(struct backend_conn *s, bool advance, uint64_t to,
                              struct deadline deadline, struct token_info *ret, pawl_error *error);

/* What an instance keeps, and its clock; asked_us, heard_us: ours before and after. Its peer is
 * noted, too. */
struct looked {
    bool came;
    uint64_t ttl_ms; /* the longest that it knows */
    int64_t clock_us, asked_us, heard_us;
};
void seed_look(struct backend_conn *s, nodes whom, struct deadline deadline,
               struct looked ret[NODES_MAX]);

/* Those that vote, as they say themselves; at each of the others it is noted why not. patient: all
 * are waited for. */
nodes seed_voters(struct backend_conn *s, bool will_wait, struct deadline deadline);

/* --- doctor.c --- */

enum op_result redlock_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                              struct deadline deadline, pawl_error *error);

/* --- admin.c --- */

enum op_result redlock_records(struct backend_conn *s, const char *name, lock_record_fn *each,
                               void *data, struct deadline deadline, pawl_error *error);

/* --- backend.c --- */

enum op_result redlock_connect(struct backend *backend, struct deadline deadline,
                               struct backend_conn **ret, pawl_error *error);
void redlock_drop(struct backend_conn *s, bool forked);

/* --- notify.c --- */

enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error);
int notify_fd(struct backend *backend);
enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error);
void notify_close(struct backend *backend, bool forked);
#endif
