/* token.c: token = base + create revision.
 *
 * Restoring a snapshot lowers the revision, and may leave the cluster ID and the term unchanged.
 * It always breaks connections, though. So each new connection raises the base until base +
 * revision equals the current time, which is above all earlier tokens (token.h). The time is the
 * member's, checked against the client's. */
#include "os/clock.h"
#include "backends/etcd/etcd.h"
#include "base/token.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LAG_MAX_US 100000    /* a smaller lag is not worth a write */
#define DATE_TIMEOUT_MS 2000 /* then another member is tried */
#define TRIES 20             /* concurrent updates only raise the base, so conflicts end soon */

void base_key(const struct place *place, char ret[PREFIX_MAX + 16]) { sprintf(ret, "%s%%token", place->prefix); }

bool base_parse(const Pb__RangeResponse *range, struct base *ret) {
    char text[128];
    struct base base = {0};
    int end = 0;
    size_t length = range && range->n_kvs == 1 ? range->kvs[0]->value.len : 0;
    if (length == 0 || length >= sizeof text) return false;
    memcpy(text, range->kvs[0]->value.data, length);
    text[length] = 0;
    if (sscanf(text, "%" SCNd64 " %" SCNd64 " %" SCNu64 " %" SCNu64 "%n", &base.since, &base.base, &base.term,
               &base.cluster, &end) != 4 ||
        text[end] || base.since < 0 || base.base < 0 || base.base > (int64_t)TOKEN_MAX)
        return false;
    base.mod_revision = range->kvs[0]->mod_revision;
    *ret = base;
    return true;
}

static enum bk_says read_base(struct bk_session *s, struct bk_until until, struct base *ret, Pb__Header *ret_header,
                              bool *ret_damaged, pawl_error *error) {
    char key[PREFIX_MAX + 16];
    Pb__RangeRequest request = PB__RANGE_REQUEST__INIT;
    struct grpc_reply reply;
    base_key(&s->bk->place, key);
    request.key = (ProtobufCBinaryData){.data = (uint8_t *)key, .len = strlen(key)};
    enum bk_says says = call(s, "/etcdserverpb.KV/Range", &request.base, until, &reply, NULL, error);
    if (says != BK_YES) return says; /* also UNKNOWN: whoever comes as a member dies is to ask another one */
    Pb__RangeResponse *range = pb__range_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!range || !range->header) {
        pb__range_response__free_unpacked(range, NULL);
        error_set(error, PAWL_EUNREACHABLE, http2_node(s->h), "%s: the answer is not etcd's", http2_at(s->h));
        return BK_FAULT;
    }
    *ret = (struct base){0};
    *ret_damaged = range->n_kvs > 0 && !base_parse(range, ret);
    *ret_header = *range->header;
    pb__range_response__free_unpacked(range, NULL);
    return BK_YES;
}

/* YES: written. NO: somebody was faster. */
static enum bk_says write_base(struct bk_session *s, const struct base *base, int64_t seen_mod_revision,
                               struct bk_until until, pawl_error *error) {
    char key[PREFIX_MAX + 16], value[128];
    Pb__Compare compare = PB__COMPARE__INIT, *compares[] = {&compare};
    Pb__PutRequest put = PB__PUT_REQUEST__INIT;
    Pb__RequestOp op = PB__REQUEST_OP__INIT, *ops[] = {&op};
    Pb__TxnRequest request = PB__TXN_REQUEST__INIT;
    AUTO_TXN answer = NULL;
    base_key(&s->bk->place, key);
    int n = snprintf(value, sizeof value, "%" PRId64 " %" PRId64 " %" PRIu64 " %" PRIu64, base->since, base->base,
                     base->term, base->cluster);
    compare.target = PB__COMPARE__TARGET__MOD;
    compare.key = put.key = (ProtobufCBinaryData){.data = (uint8_t *)key, .len = strlen(key)};
    compare.target_union_case = PB__COMPARE__TARGET_UNION_MOD_REVISION;
    compare.mod_revision = seen_mod_revision;
    put.value = (ProtobufCBinaryData){.data = (uint8_t *)value, .len = (size_t)n};
    op.request_case = PB__REQUEST_OP__REQUEST_REQUEST_PUT;
    op.request_put = &put;
    request.n_compare = request.n_success = 1;
    request.compare = compares;
    request.success = ops;
    enum bk_says says = txn(s, &request, until, &answer, error);
    if (says != BK_YES) return says; /* written or not: it is read again */
    return answer->succeeded ? BK_YES : BK_NO;
}

/* The member reports whole seconds. If the client's clock is consistent with that, it supplies the
 * fraction. NO: the member reports no time, and *ret_us is the client's. */
static enum bk_says read_member_time(struct bk_session *s, struct bk_until until, int64_t *ret_us,
                                     pawl_error *error) {
    int64_t started_ns = clock_now_ns();
    int64_t date_us;

    until.at_ns = lesser(until.at_ns, clock_after_ms(started_ns, DATE_TIMEOUT_MS));
    enum bk_says says = date_read(s, until, &date_us, error);
    if (says == BK_UNKNOWN) pass_over(s->bk, s->at);
    *ret_us = clock_wall_us();
    if (says != BK_YES) return says;

    int64_t latest_us = date_us + 1000000 + (clock_now_ns() - started_ns) / 1000;
    if (*ret_us < date_us || *ret_us > latest_us) *ret_us = date_us;
    return BK_YES;
}

static enum bk_says refuse_clocks(struct bk_session *s, int64_t skew_us, pawl_error *error) {
    error_set(error, PAWL_EUNSAFE, http2_node(s->h),
              "%s: the clock of this client is %lld hours %s the server's, and tokens depend on "
              "the time; correct the wrong clock (nothing was changed)",
              http2_at(s->h), (llabs(skew_us) + TOKEN_HOUR_US / 2) / TOKEN_HOUR_US,
              skew_us > 0 ? "ahead of" : "behind");
    pass_over(s->bk, s->at);
    return BK_FAULT;
}

/* The time to raise the counter to. With `restart`, `last` is no evidence of the time, so the
 * client and the member must agree. */
static enum bk_says choose_time(struct bk_session *s, int64_t last, bool restart,
                                struct bk_until until, int64_t *ret_us, pawl_error *error) {
    int64_t member_us;

    *ret_us = clock_wall_us();
    if (!restart && llabs(*ret_us - last) <= LAG_MAX_US) return BK_YES;

    enum bk_says says = read_member_time(s, until, &member_us, error);
    int64_t client_us = clock_wall_us();
    if (says == BK_NO) {
        /* The member's start time is enough to cover a restore, which restarts all members. It
         * also exposes a client that is behind, but not one that is ahead. */
        says = lease_member_start(s, restart ? client_us : last, until, &member_us, error);
        if (says == BK_YES && member_us <= client_us) {
            *ret_us = restart ? client_us : member_us;
            return BK_YES;
        }
    }
    if (says != BK_YES) return says;

    *ret_us = member_us;
    bool trusted = restart ? token_clocks_agree(member_us, client_us)
                           : token_choose_time((uint64_t)last, member_us, client_us, ret_us);
    return trusted ? BK_YES : refuse_clocks(s, client_us - member_us, error);
}

static enum bk_says damaged(const struct bk_session *s, pawl_error *error) {
    char key[PREFIX_MAX + 16];
    base_key(&s->bk->place, key);
    error_set(error, PAWL_EUNSAFE, http2_node(s->h),
              "%s: the key %s is not what pawl wrote: tokens might fall; nothing was changed", http2_at(s->h), key);
    return BK_FAULT;
}

/* The cluster that answers at the i-th endpoint now. */
static enum bk_says ask_cluster(struct bk *bk, size_t i, struct bk_until until, uint64_t *ret, pawl_error *error) {
    struct bk_session s = {0};
    struct base base;
    Pb__Header header;
    bool bad;
    enum bk_says says = dial_one(bk, i, false, until, &s, error);
    if (says != BK_YES) return says;
    http2_doing(s.h, "asking for its cluster", NULL);
    says = read_base(&s, until, &base, &header, &bad, error);
    if (says == BK_YES) *ret = header.cluster_id;
    http2_close(s.h, true);
    return says;
}

/* Locks of two clusters exclude nobody from each other. A cluster that was restored or rebuilt may have another id, but
 * then it has it at every endpoint: so one where another cluster was seen is asked anew, and if it is still of that
 * one, or does not answer, nothing is granted here. */
static enum bk_says one_cluster(struct bk_session *s, uint64_t cluster, struct bk_until until, pawl_error *error) {
    struct bk *bk = s->bk;
    atomic_store(&bk->clusters[s->at], cluster);
    for (size_t i = 0; i < bk->place.n_hosts; i++) {
        const struct url_host *host = &bk->place.hosts[i];
        uint64_t there = atomic_load(&bk->clusters[i]);
        pawl_error own = PAWL_ERROR_INIT;
        if (there == 0 || there == cluster) continue;
        if (ask_cluster(bk, i, until, &there, &own) != BK_YES) {
            error_set(error, PAWL_EUNREACHABLE, http2_node(s->h),
                      "%s is of another cluster (%" PRIx64 ") than %s:%d was (%" PRIx64
                      "), which is asked before a lock is taken here: %.150s",
                      http2_node(s->h), cluster, host->host, host->port, there, own.text);
            return BK_FAULT;
        }
        atomic_store(&bk->clusters[i], there);
        if (there == cluster) continue;
        error_set(error, PAWL_EUNSAFE, http2_node(s->h),
                  "the URL names two clusters, whose locks do not exclude each other: %" PRIx64 " at %s, %" PRIx64
                  " at %s:%d; name the members of one",
                  cluster, http2_node(s->h), there, host->host, host->port);
        return BK_FAULT;
    }
    return BK_YES;
}

enum bk_says base_one_cluster(struct bk_session *s, struct bk_until until, pawl_error *error) {
    struct base base;
    Pb__Header header;
    bool bad;
    if (s->bk->place.n_hosts < 2) return BK_YES;
    enum bk_says says = read_base(s, until, &base, &header, &bad, error);
    return says == BK_YES ? one_cluster(s, header.cluster_id, until, error) : says;
}

/* Raises the counter to the current time, and with `advance` at least to `to`. */
static enum bk_says raise_base(struct bk_session *s, bool advance, uint64_t to,
                               struct bk_until until, pawl_error *error) {
    int64_t now_us = 0;

    for (int attempt = 0; attempt < TRIES; attempt++) {
        struct base base;
        Pb__Header header;
        bool is_damaged;
        enum bk_says says = read_base(s, until, &base, &header, &is_damaged, error);
        if (says == BK_YES && attempt == 0) says = one_cluster(s, header.cluster_id, until, error);
        if (says != BK_YES) return says;
        if (is_damaged) return damaged(s, error);

        int64_t last = base.base + header.revision;
        bool restart = advance || base.mod_revision == 0 || base.cluster != header.cluster_id ||
                       header.raft_term < base.term;
        /* After a conflict, the winner has usually reached the time of the first attempt. */
        if (attempt == 0 || restart) says = choose_time(s, last, restart, until, &now_us, error);
        if (says != BK_YES) return says;
        if (!restart && last + LAG_MAX_US >= now_us) return BK_YES;

        int64_t raised = (int64_t)token_lifted((uint64_t)last, now_us, to);
        if (restart) base.since = raised;
        /* A waiter has an older revision, and its token must be above `to` as well. */
        base.base = greater(raised - header.revision, (int64_t)to);
        base.term = header.raft_term;
        base.cluster = header.cluster_id;
        says = write_base(s, &base, base.mod_revision, until, error);
        if (says != BK_NO) return says;
    }

    error_set(error, PAWL_EUNREACHABLE, http2_node(s->h),
              "%s: too many concurrent updates of the token base; try again", http2_at(s->h));
    return BK_FAULT;
}

enum bk_says base_admit(struct bk_session *s, struct bk_until until, pawl_error *error) {
    if (s->bk->place.bare) return base_one_cluster(s, until, error);
    return raise_base(s, false, 0, until, error);
}

enum bk_says base_tokens(struct bk_session *s, bool advance, uint64_t to, struct bk_until until, struct bk_tokens *ret,
                         pawl_error *error) {
    struct base base;
    Pb__Header header;
    bool bad;
    if (s->bk->place.bare) {
        error_set(error, PAWL_EUNSUPPORTED, http2_node(s->h), "with token=revision the numbers are etcd's own");
        return BK_FAULT;
    }
    http2_doing(s->h, advance ? "advancing the tokens" : "reading the tokens", NULL);
    enum bk_says says = advance ? raise_base(s, true, to, until, error) : BK_YES;
    if (says == BK_YES) says = read_base(s, until, &base, &header, &bad, error);
    if (says != BK_YES) return says;
    if (bad) return damaged(s, error);

    int64_t clock_us;
    says = read_member_time(s, until, &clock_us, error);
    if (says != BK_YES && says != BK_NO) return says;
    *ret = (struct bk_tokens){
        .since = (uint64_t)base.since, .last = (uint64_t)(base.base + header.revision), .clock_us = clock_us};
    snprintf(ret->stored, sizeof ret->stored, "cluster %" PRIx64 " term %" PRIu64, base.cluster, base.term);
    snprintf(ret->answering, sizeof ret->answering, "cluster %" PRIx64 " term %" PRIu64, header.cluster_id,
             header.raft_term);
    return BK_YES;
}
