/* Checks the token rules of token.h against random histories of one service, and shows that several
 * simpler rules fail. Each history is generated first and then replayed.
 *
 * A zombie is a former primary that keeps granting locks. Times are in microseconds, and each grant
 * takes 10 us. */
#include "base/token.h"
#include "tests/c/lib/xorshift.h"
#include <math.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SECOND INT64_C(1000000)
#define HOUR (3600 * SECOND)
#define DAY (24 * HOUR)
#define EPOCH (INT64_C(1790000000) * SECOND)

enum invariant {
    INCREASING = 1,       /* The tokens of the current primary strictly increase. */
    ZOMBIE_FENCED = 2,    /* A zombie stays below the highest token accepted from its successors. */
    UNIQUE = 4,           /* No token is issued twice. */
    BOUNDED = 8,          /* No token is so far ahead of the clock that a fence would reject it. */
    HOLDER_ACCEPTED = 16, /* The fence never rejects the current holder as stale. */
};

enum kind {
    GRANT,
    ZOMBIE_GRANT,
    WAIT,
    FAILOVER, /* A replica that missed the latest writes is promoted. */
    SIBLING,  /* Another replica of the previous primary is promoted. */
    RESTART,
    RESTORE, /* The service is restored from a backup. */
    WIPE,    /* The service loses all its data. */
    REVERT,  /* The service returns to a snapshot and cannot detect it. */
    STORM,   /* The service restarts several times in a row. */
    CLOCK_STEP,
    WRONG_CLOCK, /* One lock is granted while the client's or the service's clock is wrong. */
    ADVANCE,
    ZOMBIE_RESTART,
    KINDS
};

/* --- rules --- */

struct rule {
    const char *name;
    void (*reseed)(struct token_state *, int64_t now_us);
    uint64_t (*grant)(struct token_state *, int64_t now_us);
    int64_t bound_us;
    /* Chooses between two clocks, or refuses the grant. If NULL, the client's clock is used. */
    bool (*choose_time)(uint64_t last, int64_t service_us, int64_t client_us, int64_t *ret_us);
    bool uses_start_time; /* After first use, grants see only the time when the service started. */
};

static uint64_t count_grant(struct token_state *state, int64_t now_us) {
    (void)now_us;
    return ++state->last;
}

static uint64_t clock_grant(struct token_state *state, int64_t now_us) {
    return state->last = state->last + 1 > (uint64_t)now_us ? state->last + 1 : (uint64_t)now_us;
}

static void clock_reseed(struct token_state *state, int64_t now_us) {
    if (state->last < (uint64_t)now_us) state->last = (uint64_t)now_us;
}

static void ahead_reseed(struct token_state *state, int64_t now_us) {
    clock_reseed(state, now_us);
    state->last += UINT64_C(1) << 41;
}

/* Rules that add the gap at every reseed. */
static void leap_reseed(struct token_state *state, int64_t now_us) {
    state->last += TOKEN_RESEED_GAP;
    clock_reseed(state, now_us);
    state->since = state->last;
}

static uint64_t eighth_grant(struct token_state *state, int64_t now_us) {
    int64_t elapsed_us = now_us - (int64_t)state->since;
    return clock_grant(state, (int64_t)state->since + elapsed_us / 8);
}

/* The file backend uses the boot clock as the service's clock. */
static bool limit_time(uint64_t last, int64_t steady_us, int64_t wall_us, int64_t *ret_us) {
    (void)last;
    *ret_us = token_limit_time(wall_us, steady_us);
    return true;
}

/* Redis with the clock rule cannot see a change of identity, so it seeds only an empty counter. */
static void seed_if_empty(struct token_state *state, int64_t now_us) {
    if (state->last == 0) token_reseed(state, now_us);
}

static bool checked_server_time(uint64_t last, int64_t service_us, int64_t client_us,
                                int64_t *ret_us) {
    (void)last;
    *ret_us = service_us;
    return llabs(service_us - client_us) <= DAY;
}

enum {
    FILE_RULE,
    ETCD_RULE,
    COUNT_RULE,
    REDIS_CLOCK_RULE,
    CLOCK_RULE,
    AHEAD_RULE,
    EIGHTH_RULE,
    LEAP_RULE
};
static const struct rule rules[] = {
    {"file: the clock, limited by uptime", token_reseed, token_grant, DAY, limit_time},
    {"etcd: the start time", token_reseed, token_grant, DAY, token_choose_start_time, true},
    {"redis, postgresql: count", token_reseed, count_grant, DAY, NULL},
    {"redis: the clock rule", seed_if_empty, token_grant, DAY, checked_server_time},
    {"wrong: the clock alone", clock_reseed, clock_grant, DAY, NULL},
    {"wrong: 2^41 ahead of the clock", ahead_reseed, clock_grant, INT64_C(1) << 43, NULL},
    {"wrong: an eighth of the clock", leap_reseed, eighth_grant, DAY, NULL},
    {"wrong: count, always adding 2^20", leap_reseed, count_grant, DAY, NULL},
};

/* --- histories --- */

/* A family of histories, defined by the relative frequency of each kind of event. */
struct family {
    const char *name;
    int weight[KINDS];
    int64_t gap_low;
    int64_t gap_high;
    int64_t skew;
    int64_t step;
    bool any_clock_error; /* If false, the only clock error is a client that runs ahead. */
};
#define BASE [GRANT] = 6, [ZOMBIE_GRANT] = 3, [WAIT] = 3
#define REVERTING [GRANT] = 6, [WAIT] = 4, [REVERT] = 2, [ADVANCE] = 2
static const struct family families[] = {
    {"failover loses recent writes",
     {BASE, [FAILOVER] = 2, [RESTART] = 1},
     5 * SECOND,
     30 * DAY,
     50000,
     0},
    {"failover to a sibling replica",
     {BASE, [FAILOVER] = 2, [SIBLING] = 2, [RESTART] = 1},
     5 * SECOND,
     30 * DAY,
     50000,
     0},
    {"restore", {BASE, [FAILOVER] = 1, [RESTORE] = 2, [WIPE] = 1}, 5 * SECOND, 30 * DAY, 50000, 0},
    {"undetected revert", {[GRANT] = 6, [WAIT] = 4, [REVERT] = 2}, 5 * SECOND, 30 * DAY, 50000, 0},
    {"undetected revert across a restart",
     {[GRANT] = 6, [WAIT] = 4, [REVERT] = 2, [RESTART] = 1},
     5 * SECOND,
     30 * DAY,
     50000,
     0},
    {"clocks half an hour apart",
     {BASE, [FAILOVER] = 2, [SIBLING] = 1, [RESTORE] = 1},
     3 * HOUR,
     60 * DAY,
     HOUR / 2,
     0},
    {"restart storm",
     {BASE, [STORM] = 2, [FAILOVER] = 1, [WIPE] = 1},
     5 * SECOND,
     30 * DAY,
     50000,
     0},
    {"clock steps back",
     {BASE, [FAILOVER] = 1, [CLOCK_STEP] = 2},
     3 * HOUR,
     30 * DAY,
     50000,
     -HOUR},
    {"restarted zombie",
     {BASE, [FAILOVER] = 2, [ZOMBIE_RESTART] = 1},
     5 * SECOND,
     30 * DAY,
     50000,
     0},
    {"undetected revert across an advance", {REVERTING}, 5 * SECOND, 30 * DAY, 50000, 0},
    {"data losses within a second",
     {[GRANT] = 6, [ADVANCE] = 2, [RESTART] = 1, [WIPE] = 2},
     1000,
     SECOND},
    {"reverts, a client ahead", {REVERTING, [WRONG_CLOCK] = 3}, 5 * SECOND, 30 * DAY, 50000, 0},
    {"reverts and restores, either clock wrong",
     {REVERTING, [WRONG_CLOCK] = 3, [RESTORE] = 1, [WIPE] = 1},
     5 * SECOND,
     30 * DAY,
     50000,
     0,
     true},
    {"failover under load, clocks 50 ms apart", {BASE, [FAILOVER] = 2}, SECOND, 2 * SECOND, 50000},
    {"failover under load, clocks minutes apart",
     {BASE, [FAILOVER] = 2},
     SECOND,
     2 * SECOND,
     60 * SECOND},
};

enum {
    TAIL,
    SIBLINGS,
    RESTORES,
    REVERTS,
    REVERTS_ACROSS,
    SKEWED,
    STORMS,
    STEPS_BACK,
    ZOMBIE_RESTARTS,
    ADVANCES,
    QUICK_LOSSES,
    CLIENT_AHEAD,
    ANY_CLOCK_WRONG,
    QUICK_FAILOVERS,
    SKEWED_FAILOVERS
};

static uint64_t random_state;

static int64_t uniform(int64_t low, int64_t high) {
    return low + (int64_t)((xorshift_next(&random_state) >> 11) % (uint64_t)(high - low + 1));
}

/* Returns a value that is equally likely to fall in each order of magnitude. */
static int64_t log_uniform(int64_t low, int64_t high) {
    double log_low = log((double)(low > 1 ? low : 1));
    double log_high = log((double)(high > 2 ? high : 2));
    return (int64_t)exp(
        log_low + (log_high - log_low) *
                      ((double)(xorshift_next(&random_state) >> 11) / (double)(UINT64_C(1) << 53)));
}

struct event {
    enum kind kind;
    int64_t amount;  /* The number of grants, or the length of a wait or clock step. */
    int64_t lost_us; /* How far the stored state is rolled back. */
    int64_t zombie_index;
    int64_t zombie_lifetime;
    int64_t skew;
    int64_t client_error_us;
    int64_t service_error_us;
};
#define EVENTS_MAX 1200
struct history {
    struct event event[EVENTS_MAX];
    int n;
};

static void add_event(struct history *history, struct event event) {
    if (history->n < EVENTS_MAX) history->event[history->n++] = event;
}

static enum kind random_kind(const struct family *family) {
    int sum = 0;
    for (int k = 0; k < KINDS; k++)
        sum += family->weight[k];
    int64_t point = uniform(0, sum - 1);
    for (int k = 0;; k++)
        if ((point -= family->weight[k]) < 0) return (enum kind)k;
}

static void add_wrong_clock(struct history *history, const struct family *family) {
    struct event event = {.kind = WRONG_CLOCK};
    int64_t error_us = log_uniform(13 * HOUR, 3650 * DAY);

    if (family->any_clock_error && uniform(0, 1)) error_us = -error_us;
    if (family->any_clock_error && uniform(0, 1))
        event.service_error_us = error_us;
    else
        event.client_error_us = error_us;
    add_event(history, event);
}

static void generate_event(struct history *history, const struct family *family, enum kind kind) {
    static const int64_t small_counts[] = {1, 1, 1, 2};
    struct event event = {.kind = kind, .skew = uniform(-family->skew, family->skew)};

    if (kind >= FAILOVER && kind <= REVERT)
        add_event(
            history,
            (struct event){.kind = WAIT, .amount = log_uniform(family->gap_low, family->gap_high)});
    switch (kind) {
    case GRANT:
        event.amount = uniform(0, 4) < 4 ? small_counts[uniform(0, 3)] : log_uniform(1, 200000);
        break;
    case ZOMBIE_GRANT:
        /* The rules assume that a zombie issues less than one token per elapsed microsecond. */
        event.amount = uniform(0, 2) < 2 ? 1 : log_uniform(1, 200000);
        event.zombie_index = uniform(0, 3);
        break;
    case WAIT:
        event.amount = log_uniform(1000, 400 * DAY);
        break;
    case FAILOVER:
    case SIBLING:
        event.lost_us = log_uniform(1, 10 * SECOND);
        event.zombie_lifetime = uniform(0, 9) < 7 ? log_uniform(SECOND, 400 * DAY) : 0;
        break;
    case RESTART:
        event.lost_us = log_uniform(1, 2 * SECOND);
        break;
    case RESTORE:
        event.lost_us = log_uniform(HOUR, 120 * DAY);
        break;
    case REVERT:
        event.lost_us = log_uniform(SECOND, 30 * DAY);
        break;
    case CLOCK_STEP:
        event.amount = uniform(family->step, 0);
        break;
    case ZOMBIE_RESTART:
        event.zombie_index = uniform(0, 3);
        break;
    case WRONG_CLOCK:
        add_wrong_clock(history, family);
        return;
    case STORM:
        for (int64_t i = uniform(2, 12); i > 0; i--) {
            add_event(history,
                      (struct event){.kind = WAIT, .amount = log_uniform(2 * SECOND, 15 * SECOND)});
            add_event(history, (struct event){.kind = RESTART});
            add_event(history, (struct event){.kind = GRANT, .amount = 1});
        }
        return;
    default:
        break;
    }

    add_event(history, event);
    if (family->weight[WRONG_CLOCK] && uniform(0, 2) == 0) add_wrong_clock(history, family);
    if (kind != WAIT && kind != CLOCK_STEP)
        add_event(history, (struct event){.kind = GRANT, .amount = 1});
}

static void generate_history(struct history *history, const struct family *family) {
    history->n = 0;
    add_event(history, (struct event){.kind = GRANT, .amount = 1});
    for (int64_t i = uniform(4, 22); i > 0; i--)
        generate_event(history, family, random_kind(family));
}

/* --- replay --- */

struct stored {
    int id; /* The incarnation that last reseeded the counter, or 0 if nothing is stored. */
    struct token_state tokens;
};

struct node {
    struct stored stored;
    int id;
    int64_t offset;
    int64_t started_us; /* by its own clock */
    int64_t ended_us;   /* When the node was replaced, or 0 while it is the primary. */
    struct node *successor;
    struct {
        int64_t at_us;
        struct stored state;
    } snapshots[EVENTS_MAX];
    int n_snapshots;
    int64_t zombie_until_us;
    uint64_t accepted; /* The highest token that the fence accepted from this node's successors. */
};
#define NODES_MAX 64
#define RANGES 4096
static struct world {
    const struct rule *rule;
    struct node *nodes[NODES_MAX];
    struct node *primary;
    struct node *zombies[NODES_MAX];
    int n_nodes;
    int n_zombies;
    int last_id;
    int n_ranges;
    struct {
        uint64_t low;
        uint64_t high;
    } ranges[RANGES];
    int64_t now_us;
    uint64_t highest;
    uint64_t fence;
    unsigned violated;
} world;

static void save_snapshot(struct node *node) {
    if (node->n_snapshots == EVENTS_MAX) return;
    node->snapshots[node->n_snapshots].at_us = world.now_us;
    node->snapshots[node->n_snapshots++].state = node->stored;
}

static struct stored state_at(const struct node *node, int64_t at_us) {
    struct stored found = {0};
    for (int i = 0; i < node->n_snapshots; i++)
        if (node->snapshots[i].at_us <= at_us) found = node->snapshots[i].state;
    return found;
}

static struct node *new_node(int64_t offset) {
    if (world.n_nodes == NODES_MAX) return world.primary;
    if (!world.nodes[world.n_nodes] && !(world.nodes[world.n_nodes] = malloc(sizeof(struct node))))
        abort();
    struct node *node = world.nodes[world.n_nodes++];
    memset(node, 0, offsetof(struct node, snapshots));
    node->n_snapshots = 0;
    node->zombie_until_us = 0;
    node->accepted = 0;
    node->id = ++world.last_id;
    node->offset = offset;
    node->started_us = world.now_us + offset;
    return node;
}

static void grant(struct node *node, int64_t count, uint64_t *first, uint64_t *last) {
    int64_t clock_us = world.now_us + node->offset;
    if (world.rule->uses_start_time && node->stored.id) clock_us = node->started_us;
    if (node->stored.id != node->id) {
        world.rule->reseed(&node->stored.tokens, clock_us);
        node->stored.id = node->id;
    }

    *first = world.rule->grant(&node->stored.tokens, clock_us);
    *last = node->stored.tokens.last = *first + (uint64_t)count - 1;
    for (int i = 0; i < world.n_ranges; i++)
        if (*first <= world.ranges[i].high && world.ranges[i].low <= *last)
            world.violated |= UNIQUE;
    if (world.n_ranges < RANGES) {
        world.ranges[world.n_ranges].low = *first;
        world.ranges[world.n_ranges++].high = *last;
    }

    save_snapshot(node);
}

static void primary_grant(int64_t count) {
    uint64_t first;
    uint64_t last;

    grant(world.primary, count, &first, &last);
    if (first <= world.highest) world.violated |= INCREASING;
    if (last > world.highest) world.highest = last;
    if (first > (uint64_t)(world.now_us + world.rule->bound_us)) world.violated |= BOUNDED;
    if (first < world.fence) {
        world.violated |= HOLDER_ACCEPTED;
    } else {
        world.fence = last;
        for (int i = 0; i < world.n_zombies; i++)
            if (last > world.zombies[i]->accepted) world.zombies[i]->accepted = last;
    }

    world.now_us += 10 * count;
}

static void wrong_clock_grant(const struct event *event) {
    struct node *node = world.primary;
    uint64_t last = node->stored.tokens.last;
    int64_t true_us = world.now_us + node->offset;
    int64_t service_us = true_us + event->service_error_us;
    int64_t client_us = true_us + event->client_error_us;
    int64_t chosen_us = client_us;

    if (world.rule->choose_time) {
        if (node->stored.id != node->id && !token_clocks_agree(service_us, client_us)) return;
        if (!world.rule->choose_time(last, service_us, client_us, &chosen_us)) return;
    }

    node->offset += chosen_us - true_us;
    primary_grant(1);
    node->offset -= chosen_us - true_us;
}

static void wrong_start_time_grant(const struct event *event) {
    struct node *node = world.primary;
    uint64_t last = node->stored.id == node->id ? node->stored.tokens.last : 0;
    int64_t true_us = world.now_us + node->offset;
    int64_t true_start_us = node->started_us;
    int64_t chosen_us;
    if (!world.rule->choose_time(last, true_start_us + event->service_error_us,
                                 true_us + event->client_error_us, &chosen_us))
        return;

    /* Skip the documented limits. First use trusts the client. A start time can be up to 12 hours
     * in the future. After a restore, a start time that is too early is not noticed, and neither is
     * a client that shows the time of the snapshot. */
    if (!node->stored.id) return;
    if (chosen_us > true_us && token_clocks_agree(chosen_us, true_us)) return;
    if (node->stored.tokens.last < world.highest &&
        (event->service_error_us < 0 ||
         token_clocks_agree(true_us + event->client_error_us, (int64_t)last)))
        return;

    node->started_us = chosen_us;
    primary_grant(1);
    node->started_us = true_start_us;
}

static void zombie_grant(const struct event *event) {
    uint64_t first;
    uint64_t last;
    if (world.n_zombies == 0) return;
    struct node *zombie = world.zombies[event->zombie_index % world.n_zombies];
    if (world.now_us > zombie->zombie_until_us) return;
    grant(zombie, event->amount, &first, &last);
    if (zombie->accepted && last >= zombie->accepted) world.violated |= ZOMBIE_FENCED;
    world.now_us += 10 * event->amount;
}

/* Promotes a replica of the primary, or a sibling that has none of the current primary's writes. */
static void fail_over(const struct event *event) {
    struct node *from = world.primary;
    if (event->kind == SIBLING && world.n_zombies > 0 &&
        world.zombies[world.n_zombies - 1]->successor == world.primary)
        from = world.zombies[world.n_zombies - 1];
    int64_t replicated_us = (from->ended_us ? from->ended_us : world.now_us) - event->lost_us;
    struct node *node = new_node(event->skew);
    if (node == world.primary) return;
    node->stored = state_at(from, replicated_us);
    for (int i = 0; i < from->n_snapshots && from->snapshots[i].at_us <= replicated_us; i++)
        node->snapshots[node->n_snapshots++] = from->snapshots[i];
    save_snapshot(node);
    world.primary->ended_us = world.now_us;
    world.primary->successor = node;
    world.primary->zombie_until_us = world.now_us + event->zombie_lifetime;
    world.zombies[world.n_zombies++] = world.primary;
    world.primary = node;
}

/* Gives the primary an older state, or an empty one. */
static void roll_back(const struct event *event) {
    struct node *node = world.primary;
    struct stored old =
        event->kind == WIPE ? (struct stored){0} : state_at(node, world.now_us - event->lost_us);

    if (event->kind == REVERT) { /* The incarnation reverts too, so no reseed follows. */
        if (!old.id) return;
        node->stored = old;
        node->id = old.id;
    } else {
        node->stored = old;
        node->id = ++world.last_id;
        if (event->kind != RESTART) node->offset = event->skew;
    }

    node->started_us = world.now_us + node->offset;
    save_snapshot(node);
}

static unsigned replay(const struct history *history, const struct rule *rule) {
    world.rule = rule;
    world.n_nodes = world.n_zombies = world.last_id = world.n_ranges = 0;
    world.now_us = EPOCH;
    world.highest = world.fence = 0;
    world.violated = 0;
    world.primary = NULL;
    world.primary = new_node(0);
    save_snapshot(world.primary);

    for (int i = 0; i < history->n; i++) {
        const struct event *event = &history->event[i];
        switch (event->kind) {
        case WAIT:
            world.now_us += event->amount;
            break;
        case GRANT:
            primary_grant(event->amount);
            break;
        case WRONG_CLOCK:
            if (rule->uses_start_time)
                wrong_start_time_grant(event);
            else
                wrong_clock_grant(event);
            break;
        case ADVANCE:
            world.rule->reseed(&world.primary->stored.tokens, world.now_us + world.primary->offset);
            break;
        case ZOMBIE_GRANT:
            zombie_grant(event);
            break;
        case FAILOVER:
        case SIBLING:
            fail_over(event);
            break;
        case CLOCK_STEP:
            world.primary->offset += event->amount;
            break;
        case ZOMBIE_RESTART:
            if (world.n_zombies > 0)
                world.zombies[event->zombie_index % world.n_zombies]->id = ++world.last_id;
            break;
        default:
            roll_back(event);
        }
    }
    return world.violated;
}

/* --- expected results --- */

#define ALL (INCREASING | ZOMBIE_FENCED | UNIQUE | BOUNDED | HOLDER_ACCEPTED)
static const struct expectation {
    int rule;
    int family;
    unsigned never;     /* No history may violate these invariants. */
    unsigned sometimes; /* Each of these must be violated by at least one history. */
} expectations[] = {
    {COUNT_RULE, TAIL, ALL, 0},
    {COUNT_RULE, SIBLINGS, ALL, 0},
    {COUNT_RULE, RESTORES, ALL, 0},
    {COUNT_RULE, STORMS, ALL, 0},
    {COUNT_RULE, SKEWED, ALL, 0},
    {COUNT_RULE, STEPS_BACK, ALL, 0},
    /* An undetected revert requires `pawl token advance`. */
    {COUNT_RULE, REVERTS, BOUNDED, INCREASING | UNIQUE},
    {COUNT_RULE, ZOMBIE_RESTARTS, BOUNDED, ZOMBIE_FENCED},
    /* Zombies are not checked here, because neither files nor an etcd quorum can have them. */
    {FILE_RULE, TAIL, INCREASING | BOUNDED | HOLDER_ACCEPTED, 0},
    {FILE_RULE, SIBLINGS, INCREASING | BOUNDED | HOLDER_ACCEPTED, 0},
    {FILE_RULE, RESTORES, INCREASING | BOUNDED | HOLDER_ACCEPTED, 0},
    {FILE_RULE, STORMS, INCREASING | BOUNDED | HOLDER_ACCEPTED, 0},
    {FILE_RULE, REVERTS, ALL, 0},
    {FILE_RULE, STEPS_BACK, INCREASING | BOUNDED | HOLDER_ACCEPTED, 0},
    {FILE_RULE, REVERTS_ACROSS, ALL, 0},
    {FILE_RULE, ADVANCES, ALL, 0},
    {FILE_RULE, QUICK_LOSSES, ALL, 0},
    {FILE_RULE, CLIENT_AHEAD, ALL, 0},
    /* On etcd, a revert is a restore that keeps the cluster ID. It restarts the members. */
    {ETCD_RULE, ADVANCES, ALL, 0},
    {ETCD_RULE, QUICK_LOSSES, ALL, 0},
    {ETCD_RULE, CLIENT_AHEAD, ALL, 0},
    {ETCD_RULE, ANY_CLOCK_WRONG, ALL, 0},
    {COUNT_RULE, QUICK_LOSSES, ALL, 0},
    /* The clock rule does not fence zombies, and the skew must be shorter than the outage. */
    {REDIS_CLOCK_RULE, QUICK_FAILOVERS, INCREASING | BOUNDED | HOLDER_ACCEPTED, ZOMBIE_FENCED},
    {REDIS_CLOCK_RULE, SKEWED_FAILOVERS, BOUNDED, INCREASING},
    {REDIS_CLOCK_RULE, SIBLINGS, INCREASING | BOUNDED | HOLDER_ACCEPTED, UNIQUE},
    {REDIS_CLOCK_RULE, RESTORES, INCREASING | BOUNDED | HOLDER_ACCEPTED, 0},
    {REDIS_CLOCK_RULE, STORMS, INCREASING | BOUNDED | HOLDER_ACCEPTED, 0},
    {REDIS_CLOCK_RULE, REVERTS_ACROSS, ALL, 0},
    {REDIS_CLOCK_RULE, CLIENT_AHEAD, ALL, 0},
    {LEAP_RULE, QUICK_LOSSES, 0, INCREASING},
    {EIGHTH_RULE, ADVANCES, 0, INCREASING},
    {EIGHTH_RULE, CLIENT_AHEAD, 0, INCREASING | BOUNDED},
    {CLOCK_RULE, CLIENT_AHEAD, 0, INCREASING | BOUNDED},
    {CLOCK_RULE, TAIL, 0, ZOMBIE_FENCED | UNIQUE},
    {AHEAD_RULE, TAIL, 0, BOUNDED},
    {AHEAD_RULE, SIBLINGS, 0, INCREASING | UNIQUE | HOLDER_ACCEPTED},
    {AHEAD_RULE, RESTORES, 0, INCREASING | HOLDER_ACCEPTED},
};

int main(void) {
    static struct history history;
    const char *names[] = {"not-increasing", "zombie-accepted", "duplicate", "too-high",
                           "holder-rejected"};
    int histories = getenv("PAWL_TEST_FULL") ? 100000 : 2000;
    int n = sizeof expectations / sizeof *expectations;
    int failed = 0;
    const char *seed = getenv("PAWL_TEST_SEED");
    uint64_t first = seed ? strtoull(seed, NULL, 10) : 1;

    printf("1..%d\n", n);

    for (int i = 0; i < n; i++) {
        const struct expectation *expected = &expectations[i];
        int violated[5] = {0};
        unsigned ever_violated = 0;
        random_state = first * UINT64_C(0x9E3779B97F4A7C15) + (uint64_t)expected->family + 1;
        for (int j = 0; j < histories; j++) {
            generate_history(&history, &families[expected->family]);
            unsigned invariants = replay(&history, &rules[expected->rule]);
            ever_violated |= invariants;
            for (int k = 0; k < 5; k++)
                violated[k] += (invariants & 1u << k) != 0;
        }
        bool ok = !(ever_violated & expected->never) &&
                  (ever_violated & expected->sometimes) == expected->sometimes;
        failed += !ok;
        printf("%sok %d - %s; %s:", ok ? "" : "not ", i + 1, rules[expected->rule].name,
               families[expected->family].name);
        for (int k = 0; k < 5; k++)
            if (violated[k]) printf(" %s %d", names[k], violated[k]);
        printf("%s of %d\n", ever_violated ? "" : " no violation in any", histories);
    }

    for (int i = 0; i < NODES_MAX; i++)
        free(world.nodes[i]);
    return failed != 0;
}
