#include "backends/redis/sentinel.h"
#include "backends/redis/race.h"
#include "net/resp/reply.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define REPLIES_TO_COMPARE 2
#define POLL_INTERVAL_NS (500 * NS_PER_MS)
#define MAX_HOLD_NS (200 * NS_PER_MS) /* A slow sentinel must not make a renewal late. */
#define SWITCH_SENTINEL_NS (4 * NS_PER_S)

/* One sentinel's view of the primary. */
struct query {
    const char *master;
    char host[RESP_HOST_SIZE];
    int port;
    long long epoch;
};

static bool request_address(struct resp_link *link, const char *master, resp_handler_fn *handler,
                            void *data) {
    const char *const argv[] = {"SENTINEL", "GET-MASTER-ADDR-BY-NAME", master, NULL};
    return resp_link_send_argv(link, argv, handler, data);
}

static bool is_address(const redisReply *reply) {
    return resp_is_array_of(reply, "sn");
}

static bool is_same_address(const redisReply *reply, const char *host, int port) {
    return is_address(reply) && strcmp(reply->element[0]->str, host) == 0 &&
           atoi(reply->element[1]->str) == port;
}

static long long parse_epoch(const redisReply *master) {
    for (size_t i = 0; master->type == REDIS_REPLY_ARRAY && i + 1 < master->elements; i += 2)
        if (master->element[i]->str && master->element[i + 1]->str &&
            strcmp(master->element[i]->str, "config-epoch") == 0)
            return atoll(master->element[i + 1]->str);
    return -1;
}

/* Closes the link after an error reply. */
static bool succeeded(const struct resp_outcome *outcome) {
    struct resp_link *link = outcome->link;
    if (!outcome->reply) return false;
    if (outcome->reply->type != REDIS_REPLY_ERROR) return true;

    resp_report_refusal(&link->resp, outcome->reply, PAWL_EINVALID,
                        "the SENTINEL command failed; check that the server is a sentinel",
                        &link->error);
    resp_link_close(link, CLOSE_NORMAL);
    return false;
}

static void on_address(struct resp_outcome *outcome, void *data) {
    struct query *query = data;
    struct resp_link *link = outcome->link;
    if (!succeeded(outcome)) return;

    if (is_address(outcome->reply)) {
        snprintf(query->host, sizeof query->host, "%s", outcome->reply->element[0]->str);
        query->port = atoi(outcome->reply->element[1]->str);
        return;
    }

    error_set(&link->error, PAWL_EINVALID, link->name,
              "sentinel %s does not monitor a master named '%s'", link->name, query->master);
    resp_link_close(link, CLOSE_NORMAL);
}

static void on_epoch(struct resp_outcome *outcome, void *data) {
    struct query *query = data;
    if (succeeded(outcome)) query->epoch = parse_epoch(outcome->reply);
}

static void on_repeated_address(struct resp_outcome *outcome, void *data) {
    struct query *query = data;
    struct resp_link *link = outcome->link;
    if (!succeeded(outcome) || is_same_address(outcome->reply, query->host, query->port)) return;

    error_set(&link->error, PAWL_EUNREACHABLE, link->name,
              "sentinel %s is in the middle of a failover of '%s'; try again", link->name,
              query->master);
    resp_link_close(link, CLOSE_NORMAL);
}

/* During a failover, SENTINEL MASTER briefly shows the old address with the new epoch. The address
 * is therefore read separately, before and after the epoch, and both reads must match. */
static void start_query(struct resp_link *link, size_t index, void *queries) {
    struct query *query = (struct query *)queries + index;
    const char *const read_epoch[] = {"SENTINEL", "MASTER", query->master, NULL};

    link->resp.action = "find the primary of";
    link->resp.name = query->master;
    request_address(link, query->master, on_address, query);
    resp_link_send_argv(link, read_epoch, on_epoch, query);
    request_address(link, query->master, on_repeated_address, query);
}

static void keep_highest_epoch(const struct resp_config *config, struct resp_link links[],
                               const struct query queries[], struct sentinel_watch *ret) {
    size_t best = 0;
    for (size_t i = 1; i < config->n_hosts; i++) {
        if (links[i].state != LINK_READY) continue;
        if (links[best].state != LINK_READY || queries[i].epoch > queries[best].epoch) best = i;
    }

    for (size_t i = 0; i < config->n_hosts; i++)
        if (i != best) resp_link_close(&links[i], CLOSE_NORMAL);

    assert(links[best].state == LINK_READY); /* the race has at least one winner */
    *ret = (struct sentinel_watch){
        .config = config,
        .link = links[best],
        .host_index = best,
        .primary_port = queries[best].port,
        .polled_ns = clock_now_ns(),
        .failover = PAWL_ERROR_INIT,
    };
    strcpy(ret->primary_host, queries[best].host);
}

enum op_result redis_sentinel_find_primary(const struct resp_config *config,
                                           struct deadline deadline, struct sentinel_watch *ret,
                                           pawl_error *error) {
    struct query *queries = calloc(config->n_hosts, sizeof *queries);
    if (!queries) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    for (size_t i = 0; i < config->n_hosts; i++)
        queries[i].master = config->master;

    const struct redis_race race = {
        .config = config,
        .hosts = config->hosts,
        .n_hosts = config->n_hosts,
        .role = RESP_SENTINEL,
        .n_wanted = REPLIES_TO_COMPARE,
        .prepare = start_query,
        .data = queries,
    };
    struct resp_link *links = redis_race_run(&race, deadline, error);
    enum op_result result = links ? OP_OK : OP_FAILED;
    if (links) keep_highest_epoch(config, links, queries, ret);

    free(links);
    free(queries);
    return result;
}

static void on_poll(struct resp_outcome *outcome, void *data) {
    struct sentinel_watch *watch = data;
    const redisReply *reply = outcome->reply;
    watch->hold_until_ns = 0;

    if (!reply || !is_address(reply))
        resp_link_close(&watch->link, CLOSE_NORMAL);
    else if (!is_same_address(reply, watch->primary_host, watch->primary_port))
        error_set(&watch->failover, PAWL_EUNREACHABLE, watch->link.name,
                  "the primary of '%s' moved from %s:%d to %s:%s, according to sentinel %s",
                  watch->config->master, watch->primary_host, watch->primary_port,
                  reply->element[0]->str, reply->element[1]->str, watch->link.name);
}

static void switch_sentinel(struct sentinel_watch *watch) {
    const struct resp_config *config = watch->config;
    resp_link_close(&watch->link, CLOSE_ABORT);
    watch->host_index = (watch->host_index + 1) % config->n_hosts;
    resp_link_open(&watch->link, config, &config->hosts[watch->host_index], RESP_SENTINEL);
}

int64_t redis_sentinel_next_poll_ns(const struct sentinel_watch *watch) {
    return watch->polled_ns + (watch->link.n_pending > 0 ? SWITCH_SENTINEL_NS : POLL_INTERVAL_NS);
}

void redis_sentinel_poll(struct sentinel_watch *watch) {
    int64_t now = clock_now_ns();
    bool unanswered = watch->link.n_pending > 0;
    if (now < redis_sentinel_next_poll_ns(watch)) return;

    if (unanswered || watch->link.state == LINK_CLOSED) switch_sentinel(watch);
    watch->polled_ns = now;
    if (request_address(&watch->link, watch->config->master, on_poll, watch))
        watch->hold_until_ns = now + MAX_HOLD_NS;
}
