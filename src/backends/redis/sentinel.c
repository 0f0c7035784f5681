/* Finds the primary through Redis Sentinel. Tokens do not depend on the sentinels.
 *
 * An old primary stays writable for about ten seconds after a failover. Clients therefore keep
 * polling a sentinel while they acquire or hold locks. */
#include "backends/redis/conn.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define REPLIES_TO_COMPARE 2
#define POLL_INTERVAL_NS (500 * NS_PER_MS)
#define POLL_FAILURE_DELAY_NS (4 * NS_PER_S)
#define POLL_TIMEOUT_NS (200 * NS_PER_MS) /* A slow sentinel must not make a renewal late. */

static void request_address(const struct resp_config *config, struct resp_conn *resp) {
    resp_append_argv(
        resp, (const char *const[]){"SENTINEL", "GET-MASTER-ADDR-BY-NAME", config->master, NULL});
}

static enum op_result read_reply(struct resp_conn *resp, struct deadline deadline, redisReply **ret,
                                 pawl_error *error) {
    return resp_handshake_read(resp, deadline, ret, PAWL_EINVALID,
                               "the SENTINEL command failed; check that the server is a sentinel",
                               error);
}

static bool is_address(const redisReply *reply) {
    return reply->type == REDIS_REPLY_ARRAY && reply->elements == 2 && reply->element[0]->str &&
           reply->element[1]->str;
}

static bool is_same_address(const redisReply *left, const redisReply *right) {
    return is_address(left) && is_address(right) &&
           strcmp(left->element[0]->str, right->element[0]->str) == 0 &&
           strcmp(left->element[1]->str, right->element[1]->str) == 0;
}

static long long parse_epoch(const redisReply *master) {
    for (size_t i = 0; master->type == REDIS_REPLY_ARRAY && i + 1 < master->elements; i += 2)
        if (master->element[i]->str && master->element[i + 1]->str &&
            strcmp(master->element[i]->str, "config-epoch") == 0)
            return atoll(master->element[i + 1]->str);
    return -1;
}

/* During a failover, SENTINEL MASTER briefly shows the old address with the new epoch. The address
 * is therefore read separately, before and after the epoch, and both reads must match. */
static enum op_result query_primary(const struct resp_config *config, struct sentinel_watch *watch,
                                    struct deadline deadline, long long *ret_epoch,
                                    pawl_error *error) {
    AUTO_REPLY auth = NULL;
    AUTO_REPLY before = NULL;
    AUTO_REPLY master = NULL;
    AUTO_REPLY after = NULL;
    struct resp_conn *resp = &watch->resp;
    resp->action = "find the primary of";
    resp->name = config->master;
    if (config->sentinel_password)
        resp_append_auth(resp, config->sentinel_user, config->sentinel_password);
    request_address(config, resp);
    resp_append_argv(resp, (const char *const[]){"SENTINEL", "MASTER", config->master, NULL});
    request_address(config, resp);
    enum op_result result = resp_flush(resp, deadline, error);
    if (result == OP_OK && config->sentinel_password)
        result = resp_read_sentinel_auth(config, resp, deadline, &auth, error);
    if (result == OP_OK) result = read_reply(resp, deadline, &before, error);
    if (result == OP_OK && before->type == REDIS_REPLY_NIL) {
        error_set(error, PAWL_EINVALID, resp->node,
                  "sentinel %s does not monitor a master named '%s'", resp->node, config->master);
        return OP_FAILED;
    }

    if (result == OP_OK) result = read_reply(resp, deadline, &master, error);
    if (result == OP_OK) result = read_reply(resp, deadline, &after, error);
    if (result != OP_OK) return OP_FAILED;
    if (!is_same_address(before, after)) {
        error_set(error, PAWL_EUNREACHABLE, resp->node,
                  "sentinel %s is in the middle of a failover of '%s'; try again", resp->node,
                  config->master);
        return OP_FAILED;
    }

    *ret_epoch = parse_epoch(master);
    watch->primary_port = atoi(after->element[1]->str);
    snprintf(watch->primary_host, sizeof watch->primary_host, "%s", after->element[0]->str);
    return OP_OK;
}

static enum op_result connect_and_query(const struct resp_config *config, size_t i,
                                        struct deadline deadline, struct sentinel_watch *ret,
                                        long long *ret_epoch, pawl_error *error) {
    enum op_result result =
        redis_connect_host(config, &config->hosts[i], deadline, &ret->resp, error);
    if (result != OP_OK) return result;

    ret->host_index = i;
    ret->polled_ns = clock_now_ns();
    result = query_primary(config, ret, deadline, ret_epoch, error);
    if (result != OP_OK) sentinel_close(ret, true);
    return result;
}

enum op_result sentinel_find_primary(const struct resp_config *config, struct deadline deadline,
                                     struct sentinel_watch *ret, pawl_error *error) {
    long long best_epoch = -1;
    int n_replies = 0;

    for (size_t i = 0; i < config->n_hosts && n_replies < REPLIES_TO_COMPARE; i++) {
        struct sentinel_watch candidate = {.resp.fd = -1};
        long long epoch = -1;
        pawl_error cause = PAWL_ERROR_INIT;
        /* Reserve part of the remaining time for connecting to the primary. */
        if (connect_and_query(config, i, redis_split_deadline(deadline, 2 * (config->n_hosts - i)),
                              &candidate, &epoch, &cause) != OP_OK) {
            if (n_replies == 0) error_all_failed(error, &cause, i + 1, "sentinels");
            if (cause.code == PAWL_ECANCELLED) break;
            continue;
        }
        n_replies++;
        if (n_replies == 1 || epoch > best_epoch) {
            if (n_replies > 1) sentinel_close(ret, false);
            *ret = candidate;
            best_epoch = epoch;
        } else {
            sentinel_close(&candidate, false);
        }
    }
    return n_replies ? OP_OK : OP_FAILED;
}

/* Reads the primary's address. If the previous poll failed, moves to the next sentinel in the URL.
 */
static enum op_result poll_address(const struct resp_config *config, struct sentinel_watch *watch,
                                   struct deadline deadline, redisReply **ret) {
    enum op_result result = OP_OK;
    if (watch->resp.fd < 0) {
        watch->host_index = (watch->host_index + 1) % config->n_hosts;
        result = redis_connect_host(config, &config->hosts[watch->host_index], deadline,
                                    &watch->resp, NULL);
        if (result == OP_OK && config->sentinel_password) {
            AUTO_REPLY auth = NULL;
            resp_append_auth(&watch->resp, config->sentinel_user, config->sentinel_password);
            result = resp_flush(&watch->resp, deadline, NULL);
            if (result == OP_OK)
                result = resp_handshake_read(&watch->resp, deadline, &auth, PAWL_EDENIED, "", NULL);
        }
    }

    if (result == OP_OK) {
        request_address(config, &watch->resp);
        result = resp_flush(&watch->resp, deadline, NULL);
        if (result == OP_OK) result = resp_read_reply(&watch->resp, deadline, ret, NULL);
    }

    if (result != OP_OK) sentinel_close(watch, true);
    return result;
}

enum op_result sentinel_check_primary(struct backend_conn *conn, struct deadline deadline,
                                      pawl_error *error) {
    const struct resp_config *config = &conn->backend->config;
    struct sentinel_watch *watch = conn->watch;
    if (!watch) return OP_OK;

    AUTO_REPLY reply = NULL;
    int64_t now = clock_now_ns();
    if (now - watch->polled_ns < POLL_INTERVAL_NS) return OP_OK;

    watch->polled_ns = now;
    if (deadline.at_ns > now + POLL_TIMEOUT_NS) deadline.at_ns = now + POLL_TIMEOUT_NS;
    if (poll_address(config, watch, deadline, &reply) != OP_OK || !is_address(reply)) {
        watch->polled_ns = now + POLL_FAILURE_DELAY_NS;
        return OP_OK;
    }

    const char *host = reply->element[0]->str, *port = reply->element[1]->str;
    if (strcmp(host, watch->primary_host) == 0 && atoi(port) == watch->primary_port) return OP_OK;

    error_set(error, PAWL_EUNREACHABLE, watch->resp.node,
              "the primary of '%s' moved from %s:%d to %s:%s, according to sentinel %s",
              config->master, watch->primary_host, watch->primary_port, host, port,
              watch->resp.node);
    return OP_FAILED;
}

void sentinel_close(struct sentinel_watch *watch, bool quiet) {
    if (watch->resp.fd >= 0) resp_close(&watch->resp, quiet);
}
