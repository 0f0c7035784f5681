/* node.h: one connection to one instance, that never blocks: dialled, greeted and asked while
 * others are. A reply that nobody waits for any more is still owed to us; it is counted, and
 * dropped when it comes, unless it says that the scripts are gone there, or the instance's memory.
 */
#ifndef PAWL_BACKENDS_REDLOCK_NODE_H
#define PAWL_BACKENDS_REDLOCK_NODE_H
#include "net/resolve.h"
#include "net/resp/handshake.h"
#include "net/resp/script.h"

#define EPOCH_CHARS 33 /* number(16) '.' run(16) */
#define META_CHARS 212 /* of what an instance keeps (check_voter.lua) */
#define NODE_DRAIN 16  /* so many stale replies are read before the next question */
#define NODE_OWED 512  /* so many replies may be owed; a peer that owes more is asked nothing */

enum node_state { NODE_CLOSED, NODE_CONNECTING, NODE_SHAKING, NODE_GREETING, NODE_READY };

struct redlock_node {
    const struct resp_config *place;
    const struct url_host *host;
    char node[128];
    enum node_state state;
    struct resp_conn wire; /* fd -1 unless GREETING or READY */
    int fd;                /* while DIALLING or SHAKING; else -1 */
    struct tls *tls;       /* while SHAKING; else NULL */
    int events;            /* SHAKING: what it waits for, and how long */
    int64_t shaken_ns;
    struct address_list resolved;
    int address; /* of which it is dialled */
    struct resp_handshake greeting;
    char epoch[EPOCH_CHARS + 1]; /* of the instance, as it said last; "": none */
    uint64_t floor;     /* no number was given there above it, when it last told; 0: not known */
    bool lost;          /* it does not vote: it has no memory, or not its own */
    bool empty;         /* and nothing is left of it */
    bool clock_differs; /* by more than a day from ours, so we cannot seed it */
    /* its memory is new: it does not vote before; 0: it does, as far as is known */
    int64_t ready_ns;
    bool refused;     /* not to be asked: a replica, a wrong password, ... */
    unsigned known;   /* the bits of the scripts that it has got */
    int owed, stale;  /* replies that will come; those of them that nobody waits for */
    int64_t retry_ns; /* CLOSED: not dialled again before */
    int64_t backoff_ms;
    pawl_error why; /* the last trouble */
};

void node_init(struct redlock_node *p, const struct resp_config *place,
               const struct url_host *host);
/* CLOSED and due: begins to dial. Looking a name up may take until `until`; the rest is
 * node_step's. */
void node_connect(struct redlock_node *p, struct deadline deadline);
static inline bool node_comes(const struct redlock_node *p) {
    return p->state > NODE_CLOSED && p->state < NODE_READY;
}
/* What poll is to wait for; -1: nothing. */
int node_fd(const struct redlock_node *p, short *ret_events);
/* Goes on dialling, shaking hands or greeting as far as it can. */
void node_step(struct redlock_node *p, struct deadline deadline);
/* Puts a question into the socket; script NULL: args are a command as it is. false: not sent, for
 * the peer owes too much, or it is closed now. */
bool node_ask(struct redlock_node *p, const struct resp_script *script, struct resp_args *a,
              int keys);
/* YES: *ret is the next reply that is not stale; NO: none yet; FAULT: the peer is closed now. */
enum op_result node_hear(struct redlock_node *p, redisReply **ret);
void node_close(struct redlock_node *p, bool quiet);

/* The scripts of this folder. */
/* and script_release */
extern const struct resp_script script_acquire, script_commit, script_verify, script_recover,
    script_list;
#endif
