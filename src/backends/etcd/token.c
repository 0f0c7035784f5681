/* A token is a stored base plus the create revision of the holder's key.
 *
 * Restoring a snapshot lowers the revision, and may leave the cluster ID and the term unchanged.
 * It always breaks connections, though. So each new connection raises the base until base +
 * revision equals the current time, which is above all earlier tokens (token.h). The time is the
 * member's, checked against the client's. */
#include "base/token.h"
#include "backends/etcd/txn.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LAG_MAX_US 100000    /* A smaller lag is not worth a write. */
#define DATE_TIMEOUT_MS 2000 /* After this timeout, the client tries another member. */
#define MAX_ATTEMPTS 20      /* Updates only raise the base, so conflicts end soon. */

void token_base_key(const struct etcd_config *config, char ret[INTERNAL_KEY_SIZE]) {
    sprintf(ret, "%s%%token", config->prefix);
}

bool token_base_parse(const Pb__RangeResponse *range, struct token_base *ret) {
    char text[128];
    struct token_base base = {0};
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

static enum op_result read_base(struct backend_conn *conn, struct deadline deadline,
                                struct token_base *ret, Pb__Header *ret_header, bool *ret_corrupt,
                                pawl_error *error) {
    char key[INTERNAL_KEY_SIZE];
    Pb__RangeRequest request = PB__RANGE_REQUEST__INIT;
    struct grpc_reply reply;

    token_base_key(&conn->backend->config, key);
    request.key = text_bytes(key);
    enum op_result result =
        etcd_call(conn, "/etcdserverpb.KV/Range", &request.base, deadline, &reply, NULL, error);

    /* Pass on OP_INDETERMINATE, so that the caller retries with another member. */
    if (result != OP_OK) return result;

    Pb__RangeResponse *range = pb__range_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    if (!range || !range->header) {
        pb__range_response__free_unpacked(range, NULL);
        etcd_protocol_error(conn, error);
        return OP_FAILED;
    }

    *ret = (struct token_base){0};
    *ret_corrupt = range->n_kvs > 0 && !token_base_parse(range, ret);
    *ret_header = *range->header;
    pb__range_response__free_unpacked(range, NULL);
    return OP_OK;
}

/* Returns OP_REJECTED if another client has changed the base since it was read. */
static enum op_result write_base(struct backend_conn *conn, const struct token_base *base,
                                 struct deadline deadline, pawl_error *error) {
    char key[INTERNAL_KEY_SIZE];
    char value[128];
    token_base_key(&conn->backend->config, key);
    snprintf(value, sizeof value, "%" PRId64 " %" PRId64 " %" PRIu64 " %" PRIu64, base->since,
             base->base, base->term, base->cluster);

    struct txn txn;
    txn_init(&txn);
    txn_if_modified_at(&txn, text_bytes(key), base->mod_revision);
    txn_put(&txn, key, text_bytes(value), NO_LEASE);

    AUTO_TXN response = NULL;
    enum op_result result = txn_execute(conn, &txn, deadline, &response, error);
    if (result != OP_OK) return result;
    return response->succeeded ? OP_OK : OP_REJECTED;
}

/* The member reports whole seconds. If the client's clock is consistent with that, it supplies the
 * fraction. If the member reports no time, this stores the client's time and returns OP_REJECTED.
 */
static enum op_result read_member_time(struct backend_conn *conn, struct deadline deadline,
                                       int64_t *ret_us, pawl_error *error) {
    int64_t started_ns = clock_now_ns();
    int64_t date_us;

    deadline.at_ns = min_i64(deadline.at_ns, clock_after_ms(started_ns, DATE_TIMEOUT_MS));
    enum op_result result = server_clock_read(conn, deadline, &date_us, error);
    if (result == OP_INDETERMINATE) etcd_skip_endpoint(conn->backend, conn->endpoint);
    *ret_us = clock_wall_us();
    if (result != OP_OK) return result;

    int64_t latest_us = date_us + 1000000 + (clock_now_ns() - started_ns) / 1000;
    if (*ret_us < date_us || *ret_us > latest_us) *ret_us = date_us;
    return OP_OK;
}

static enum op_result refuse_clocks(struct backend_conn *conn, int64_t skew_us, pawl_error *error) {
    error_set(error, PAWL_EUNSAFE, http2_node(conn->http),
              "%s: the clock of this client is %lld hours %s the server's, and tokens depend on "
              "the time; correct the wrong clock (nothing was changed)",
              http2_error_prefix(conn->http), (llabs(skew_us) + TOKEN_HOUR_US / 2) / TOKEN_HOUR_US,
              skew_us > 0 ? "ahead of" : "behind");
    etcd_skip_endpoint(conn->backend, conn->endpoint);
    return OP_FAILED;
}

/* Chooses the time to raise the counter to. If `restart` is set, the last token cannot confirm
 * either clock, so the clocks of the client and the member must agree. */
static enum op_result choose_time(struct backend_conn *conn, int64_t last, bool restart,
                                  struct deadline deadline, int64_t *ret_us, pawl_error *error) {
    int64_t member_us;

    *ret_us = clock_wall_us();
    if (!restart && llabs(*ret_us - last) <= LAG_MAX_US) return OP_OK;

    enum op_result result = read_member_time(conn, deadline, &member_us, error);
    int64_t client_us = clock_wall_us();
    if (result == OP_REJECTED) {
        /* The member's start time is enough to cover a restore, which restarts all members. It
         * also exposes a client that is behind, but not one that is ahead. */
        result =
            lease_read_member_start(conn, restart ? client_us : last, deadline, &member_us, error);
        if (result == OP_OK && member_us <= client_us) {
            *ret_us = restart ? client_us : member_us;
            return OP_OK;
        }
    }
    if (result != OP_OK) return result;

    *ret_us = member_us;
    bool trusted = restart ? token_clocks_agree(member_us, client_us)
                           : token_choose_time((uint64_t)last, member_us, client_us, ret_us);
    return trusted ? OP_OK : refuse_clocks(conn, client_us - member_us, error);
}

static enum op_result report_corrupt_base(const struct backend_conn *conn, pawl_error *error) {
    char key[INTERNAL_KEY_SIZE];
    token_base_key(&conn->backend->config, key);
    error_set(error, PAWL_EUNSAFE, http2_node(conn->http),
              "%s: the key %s does not contain a valid token base, so tokens could decrease; "
              "inspect it with etcdctl (nothing was changed)",
              http2_error_prefix(conn->http), key);
    return OP_FAILED;
}

static enum op_result read_cluster_id(struct backend *backend, size_t i, struct deadline deadline,
                                      uint64_t *ret, pawl_error *error) {
    struct backend_conn conn = {0};
    struct token_base base;
    Pb__Header header;
    bool is_corrupt;
    enum op_result result = etcd_connect_member(backend, i, false, deadline, &conn, error);

    if (result != OP_OK) return result;
    http2_set_context(conn.http, "read the cluster ID", NULL);
    result = read_base(&conn, deadline, &base, &header, &is_corrupt, error);
    if (result == OP_OK) *ret = header.cluster_id;
    http2_close(conn.http, true);
    return result;
}

/* Fails if the endpoints belong to different clusters, which could both grant a lock. A restore can
 * change the cluster ID, but it does so on every endpoint. So an endpoint that reported a different
 * ID earlier is queried again, and must now report the same one. */
static enum op_result check_same_cluster(struct backend_conn *conn, uint64_t cluster,
                                         struct deadline deadline, pawl_error *error) {
    struct backend *backend = conn->backend;
    atomic_store(&backend->cluster_ids[conn->endpoint], cluster);
    for (size_t i = 0; i < backend->config.n_hosts; i++) {
        const struct url_host *host = &backend->config.hosts[i];
        uint64_t other_cluster = atomic_load(&backend->cluster_ids[i]);
        pawl_error member_error = PAWL_ERROR_INIT;
        if (other_cluster == 0 || other_cluster == cluster) continue;
        if (read_cluster_id(backend, i, deadline, &other_cluster, &member_error) != OP_OK) {
            error_set(error, PAWL_EUNREACHABLE, http2_node(conn->http),
                      "cannot use %s (cluster %" PRIx64
                      "): %s:%d belonged to another cluster (%" PRIx64
                      ") and cannot be checked again: %.150s",
                      http2_node(conn->http), cluster, host->host, host->port, other_cluster,
                      member_error.message);
            return OP_FAILED;
        }
        atomic_store(&backend->cluster_ids[i], other_cluster);
        if (other_cluster == cluster) continue;
        error_set(error, PAWL_EUNSAFE, http2_node(conn->http),
                  "the URL names two clusters, whose locks do not exclude each other: %" PRIx64
                  " at %s, %" PRIx64 " at %s:%d; list the members of only one cluster",
                  cluster, http2_node(conn->http), other_cluster, host->host, host->port);
        return OP_FAILED;
    }

    return OP_OK;
}

enum op_result token_check_cluster(struct backend_conn *conn, struct deadline deadline,
                                   pawl_error *error) {
    struct token_base base;
    Pb__Header header;
    bool is_corrupt;
    if (conn->backend->config.n_hosts < 2) return OP_OK;
    enum op_result result = read_base(conn, deadline, &base, &header, &is_corrupt, error);
    return result == OP_OK ? check_same_cluster(conn, header.cluster_id, deadline, error) : result;
}

/* Raises the counter to the current time, and with `advance` at least to `to`. */
static enum op_result raise_base(struct backend_conn *conn, bool advance, uint64_t to,
                                 struct deadline deadline, pawl_error *error) {
    int64_t now_us = 0;

    for (int attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
        struct token_base base;
        Pb__Header header;
        bool is_corrupt;
        enum op_result result = read_base(conn, deadline, &base, &header, &is_corrupt, error);
        if (result == OP_OK && attempt == 0)
            result = check_same_cluster(conn, header.cluster_id, deadline, error);
        if (result != OP_OK) return result;
        if (is_corrupt) return report_corrupt_base(conn, error);

        int64_t last = base.base + header.revision;
        bool restart = advance || base.mod_revision == 0 || base.cluster != header.cluster_id ||
                       header.raft_term < base.term;
        /* After a conflict, the winner has usually reached the time of the first attempt. */
        if (attempt == 0 || restart)
            result = choose_time(conn, last, restart, deadline, &now_us, error);
        if (result != OP_OK) return result;
        if (!restart && last + LAG_MAX_US >= now_us) return OP_OK;

        int64_t raised = (int64_t)token_advanced_value((uint64_t)last, now_us, to);
        if (restart) base.since = raised;
        /* A waiter has an older revision, and its token must be above `to` as well. */
        base.base = max_i64(raised - header.revision, (int64_t)to);
        base.term = header.raft_term;
        base.cluster = header.cluster_id;
        result = write_base(conn, &base, deadline, error);
        if (result != OP_REJECTED) return result;
    }

    error_set(error, PAWL_EUNREACHABLE, http2_node(conn->http),
              "%s: too many concurrent updates of the token base; try again",
              http2_error_prefix(conn->http));
    return OP_FAILED;
}

enum op_result token_prepare_conn(struct backend_conn *conn, struct deadline deadline,
                                  pawl_error *error) {
    if (conn->backend->config.revision_tokens) return token_check_cluster(conn, deadline, error);
    return raise_base(conn, false, 0, deadline, error);
}

enum op_result token_get_or_advance(struct backend_conn *conn, bool advance, uint64_t to,
                                    struct deadline deadline, struct token_info *ret,
                                    pawl_error *error) {
    struct token_base base;
    Pb__Header header;
    bool is_corrupt;
    if (conn->backend->config.revision_tokens) {
        error_set(
            error, PAWL_EUNSUPPORTED, http2_node(conn->http),
            "cannot show or advance tokens: with token=revision, pawl keeps no token counter");
        return OP_FAILED;
    }
    http2_set_context(conn->http, advance ? "advance the token counter" : "read the token counter",
                      NULL);
    enum op_result result = advance ? raise_base(conn, true, to, deadline, error) : OP_OK;
    if (result == OP_OK) result = read_base(conn, deadline, &base, &header, &is_corrupt, error);
    if (result != OP_OK) return result;
    if (is_corrupt) return report_corrupt_base(conn, error);

    int64_t clock_us;
    result = read_member_time(conn, deadline, &clock_us, error);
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
