/* token.c: token = base + create revision.
 *
 * Restoring a snapshot lowers the revision, and may leave the cluster ID and the term unchanged.
 * It always breaks connections, though. So each new connection raises the base until base +
 * revision equals the current time, which is above all earlier tokens (token.h). The time is the
 * member's, checked against the client's. */
#include "base/token.h"
#include "backends/etcd/etcd.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LAG_MAX_US 100000    /* a smaller lag is not worth a write */
#define DATE_TIMEOUT_MS 2000 /* then another member is tried */
#define TRIES 20             /* concurrent updates only raise the base, so conflicts end soon */

void base_key(const struct etcd_config *place, char ret[PREFIX_MAX + 16]) {
    sprintf(ret, "%s%%token", place->prefix);
}

bool base_parse(const Pb__RangeResponse *range, struct base *ret) {
    char text[128];
    struct base base = {0};
    int end = 0;
    size_t length = range && range->n_kvs == 1 ? range->kvs[0]->value.len : 0;
    if (length == 0 || length >= sizeof text) return false;
    memcpy(text, range->kvs[0]->value.data, length);
    text[length] = 0;
    if (sscanf(text, "%" SCNd64 " %" SCNd64 " %" SCNu64 " %" SCNu64 "%n", &base.since, &base.base,
               &base.term, &base.cluster, &end) != 4 ||
        text[end] || base.since < 0 || base.base < 0 || base.base > (int64_t)TOKEN_MAX)
        return false;
    base.mod_revision = range->kvs[0]->mod_revision;
    *ret = base;
    return true;
}

static enum op_result read_base(struct backend_conn *s, struct deadline deadline, struct base *ret,
                                Pb__Header *ret_header, bool *ret_damaged, pawl_error *error) {
    char key[PREFIX_MAX + 16];
    Pb__RangeRequest request = PB__RANGE_REQUEST__INIT;
    struct grpc_reply reply;
    base_key(&s->backend->place, key);
    request.key = (ProtobufCBinaryData){.data = (uint8_t *)key, .len = strlen(key)};
    enum op_result result =
        call(s, "/etcdserverpb.KV/Range", &request.base, deadline, &reply, NULL, error);
    /* also UNKNOWN: whoever comes as a member dies is to ask another one */
    if (result != OP_OK) return result;
    Pb__RangeResponse *range = pb__range_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!range || !range->header) {
        pb__range_response__free_unpacked(range, NULL);
        error_set(error, PAWL_EUNREACHABLE, http2_node(s->h), "%s: the answer is not etcd's",
                  http2_error_prefix(s->h));
        return OP_FAILED;
    }
    *ret = (struct base){0};
    *ret_damaged = range->n_kvs > 0 && !base_parse(range, ret);
    *ret_header = *range->header;
    pb__range_response__free_unpacked(range, NULL);
    return OP_OK;
}

/* YES: written. NO: somebody was faster. */
static enum op_result write_base(struct backend_conn *s, const struct base *base,
                                 int64_t seen_mod_revision, struct deadline deadline,
                                 pawl_error *error) {
    char key[PREFIX_MAX + 16], value[128];
    Pb__Compare compare = PB__COMPARE__INIT, *compares[] = {&compare};
    Pb__PutRequest put = PB__PUT_REQUEST__INIT;
    Pb__RequestOp op = PB__REQUEST_OP__INIT, *ops[] = {&op};
    Pb__TxnRequest request = PB__TXN_REQUEST__INIT;
    AUTO_TXN answer = NULL;
    base_key(&s->backend->place, key);
    int n = snprintf(value, sizeof value, "%" PRId64 " %" PRId64 " %" PRIu64 " %" PRIu64,
                     base->since, base->base, base->term, base->cluster);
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
    enum op_result result = txn(s, &request, deadline, &answer, error);
    if (result != OP_OK) return result; /* written or not: it is read again */
    return answer->succeeded ? OP_OK : OP_REJECTED;
}

/* The member reports whole seconds. If the client's clock is consistent with that, it supplies the
 * fraction. NO: the member reports no time, and *ret_us is the client's. */
static enum op_result read_member_time(struct backend_conn *s, struct deadline deadline,
                                       int64_t *ret_us, pawl_error *error) {
    int64_t started_ns = clock_now_ns();
    int64_t date_us;

    deadline.at_ns = min_i64(deadline.at_ns, clock_after_ms(started_ns, DATE_TIMEOUT_MS));
    enum op_result result = date_read(s, deadline, &date_us, error);
    if (result == OP_INDETERMINATE) pass_over(s->backend, s->at);
    *ret_us = clock_wall_us();
    if (result != OP_OK) return result;

    int64_t latest_us = date_us + 1000000 + (clock_now_ns() - started_ns) / 1000;
    if (*ret_us < date_us || *ret_us > latest_us) *ret_us = date_us;
    return OP_OK;
}

static enum op_result refuse_clocks(struct backend_conn *s, int64_t skew_us, pawl_error *error) {
    error_set(error, PAWL_EUNSAFE, http2_node(s->h),
              "%s: the clock of this client is %lld hours %s the server's, and tokens depend on "
              "the time; correct the wrong clock (nothing was changed)",
              http2_error_prefix(s->h), (llabs(skew_us) + TOKEN_HOUR_US / 2) / TOKEN_HOUR_US,
              skew_us > 0 ? "ahead of" : "behind");
    pass_over(s->backend, s->at);
    return OP_FAILED;
}

/* The time to raise the counter to. With `restart`, `last` is no evidence of the time, so the
 * client and the member must agree. */
static enum op_result choose_time(struct backend_conn *s, int64_t last, bool restart,
                                  struct deadline deadline, int64_t *ret_us, pawl_error *error) {
    int64_t member_us;

    *ret_us = clock_wall_us();
    if (!restart && llabs(*ret_us - last) <= LAG_MAX_US) return OP_OK;

    enum op_result result = read_member_time(s, deadline, &member_us, error);
    int64_t client_us = clock_wall_us();
    if (result == OP_REJECTED) {
        /* The member's start time is enough to cover a restore, which restarts all members. It
         * also exposes a client that is behind, but not one that is ahead. */
        result = lease_member_start(s, restart ? client_us : last, deadline, &member_us, error);
        if (result == OP_OK && member_us <= client_us) {
            *ret_us = restart ? client_us : member_us;
            return OP_OK;
        }
    }
    if (result != OP_OK) return result;

    *ret_us = member_us;
    bool trusted = restart ? token_clocks_agree(member_us, client_us)
                           : token_choose_time((uint64_t)last, member_us, client_us, ret_us);
    return trusted ? OP_OK : refuse_clocks(s, client_us - member_us, error);
}

static enum op_result damaged(const struct backend_conn *s, pawl_error *error) {
    char key[PREFIX_MAX + 16];
    base_key(&s->backend->place, key);
    error_set(error, PAWL_EUNSAFE, http2_node(s->h),
              "%s: the key %s is not what pawl wrote: tokens might fall; nothing was changed",
              http2_error_prefix(s->h), key);
    return OP_FAILED;
}

/* The cluster that answers at the i-th endpoint now. */
static enum op_result ask_cluster(struct backend *backend, size_t i, struct deadline deadline,
                                  uint64_t *ret, pawl_error *error) {
    struct backend_conn s = {0};
    struct base base;
    Pb__Header header;
    bool bad;
    enum op_result result = connect_member(backend, i, false, deadline, &s, error);
    if (result != OP_OK) return result;
    http2_set_context(s.h, "asking for its cluster", NULL);
    result = read_base(&s, deadline, &base, &header, &bad, error);
    if (result == OP_OK) *ret = header.cluster_id;
    http2_close(s.h, true);
    return result;
}

/* Locks of two clusters exclude nobody from each other. A cluster that was restored or rebuilt may
 * have another id, but then it has it at every endpoint: so one where another cluster was seen is
 * asked anew, and if it is still of that one, or does not answer, nothing is granted here. */
static enum op_result one_cluster(struct backend_conn *s, uint64_t cluster,
                                  struct deadline deadline, pawl_error *error) {
    struct backend *backend = s->backend;
    atomic_store(&backend->clusters[s->at], cluster);
    for (size_t i = 0; i < backend->place.n_hosts; i++) {
        const struct url_host *host = &backend->place.hosts[i];
        uint64_t there = atomic_load(&backend->clusters[i]);
        pawl_error own = PAWL_ERROR_INIT;
        if (there == 0 || there == cluster) continue;
        if (ask_cluster(backend, i, deadline, &there, &own) != OP_OK) {
            error_set(error, PAWL_EUNREACHABLE, http2_node(s->h),
                      "%s is of another cluster (%" PRIx64 ") than %s:%d was (%" PRIx64
                      "), which is asked before a lock is taken here: %.150s",
                      http2_node(s->h), cluster, host->host, host->port, there, own.message);
            return OP_FAILED;
        }
        atomic_store(&backend->clusters[i], there);
        if (there == cluster) continue;
        error_set(error, PAWL_EUNSAFE, http2_node(s->h),
                  "the URL names two clusters, whose locks do not exclude each other: %" PRIx64
                  " at %s, %" PRIx64 " at %s:%d; name the members of one",
                  cluster, http2_node(s->h), there, host->host, host->port);
        return OP_FAILED;
    }
    return OP_OK;
}

enum op_result base_one_cluster(struct backend_conn *s, struct deadline deadline,
                                pawl_error *error) {
    struct base base;
    Pb__Header header;
    bool bad;
    if (s->backend->place.n_hosts < 2) return OP_OK;
    enum op_result result = read_base(s, deadline, &base, &header, &bad, error);
    return result == OP_OK ? one_cluster(s, header.cluster_id, deadline, error) : result;
}

/* Raises the counter to the current time, and with `advance` at least to `to`. */
static enum op_result raise_base(struct backend_conn *s, bool advance, uint64_t to,
                                 struct deadline deadline, pawl_error *error) {
    int64_t now_us = 0;

    for (int attempt = 0; attempt < TRIES; attempt++) {
        struct base base;
        Pb__Header header;
        bool is_damaged;
        enum op_result result = read_base(s, deadline, &base, &header, &is_damaged, error);
        if (result == OP_OK && attempt == 0)
            result = one_cluster(s, header.cluster_id, deadline, error);
        if (result != OP_OK) return result;
        if (is_damaged) return damaged(s, error);

        int64_t last = base.base + header.revision;
        bool restart = advance || base.mod_revision == 0 || base.cluster != header.cluster_id ||
                       header.raft_term < base.term;
        /* After a conflict, the winner has usually reached the time of the first attempt. */
        if (attempt == 0 || restart)
            result = choose_time(s, last, restart, deadline, &now_us, error);
        if (result != OP_OK) return result;
        if (!restart && last + LAG_MAX_US >= now_us) return OP_OK;

        int64_t raised = (int64_t)token_advanced_value((uint64_t)last, now_us, to);
        if (restart) base.since = raised;
        /* A waiter has an older revision, and its token must be above `to` as well. */
        base.base = max_i64(raised - header.revision, (int64_t)to);
        base.term = header.raft_term;
        base.cluster = header.cluster_id;
        result = write_base(s, &base, base.mod_revision, deadline, error);
        if (result != OP_REJECTED) return result;
    }

    error_set(error, PAWL_EUNREACHABLE, http2_node(s->h),
              "%s: too many concurrent updates of the token base; try again",
              http2_error_prefix(s->h));
    return OP_FAILED;
}

enum op_result base_admit(struct backend_conn *s, struct deadline deadline, pawl_error *error) {
    if (s->backend->place.bare) return base_one_cluster(s, deadline, error);
    return raise_base(s, false, 0, deadline, error);
}

enum op_result base_tokens(struct backend_conn *s, bool advance, uint64_t to,
                           struct deadline deadline, struct token_info *ret, pawl_error *error) {
    struct base base;
    Pb__Header header;
    bool bad;
    if (s->backend->place.bare) {
        error_set(error, PAWL_EUNSUPPORTED, http2_node(s->h),
                  "with token=revision the numbers are etcd's own");
        return OP_FAILED;
    }
    http2_set_context(s->h, advance ? "advancing the tokens" : "reading the tokens", NULL);
    enum op_result result = advance ? raise_base(s, true, to, deadline, error) : OP_OK;
    if (result == OP_OK) result = read_base(s, deadline, &base, &header, &bad, error);
    if (result != OP_OK) return result;
    if (bad) return damaged(s, error);

    int64_t clock_us;
    result = read_member_time(s, deadline, &clock_us, error);
    if (result != OP_OK && result != OP_REJECTED) return result;
    *ret = (struct token_info){.since = (uint64_t)base.since,
                               .last = (uint64_t)(base.base + header.revision),
                               .clock_us = clock_us};
    snprintf(ret->stored_id, sizeof ret->stored_id, "cluster %" PRIx64 " term %" PRIu64,
             base.cluster, base.term);
    snprintf(ret->server_id, sizeof ret->server_id, "cluster %" PRIx64 " term %" PRIu64,
             header.cluster_id, header.raft_term);
    return OP_OK;
}
