/* The Redlock baseline. It sends each command to all nodes and has no rollback or tokens. With
 * contention, it uses only the first node. See redis_baseline.h. */
#include "base/url.h"
#include "bench/c/driver.h"
#include "bench/c/redis_baseline.h"
#include <stdio.h>

static int open_client(const char *text, const char *key, bool contended, void **ret,
                       pawl_error *error) {
    struct url *url;
    int code = url_parse(text, &url, error);
    if (code) return code;

    redisContext *nodes[REDIS_BASELINE_MAX_NODES] = {0};
    size_t n = 0;
    for (; n < url->n_hosts && n < REDIS_BASELINE_MAX_NODES; n++) {
        const struct url_host *host = &url->hosts[n];
        nodes[n] = redisConnect(host->host, host->port ? host->port : REDIS_BASELINE_PORT);
    }
    url_free(url);
    return redis_baseline_open(nodes, (int)n, key, contended, ret, error);
}

static void server_info(const char *text, char *ret_version, size_t size, uint64_t *ret_requests) {
    struct url *url;
    if (url_parse(text, &url, NULL)) return;

    for (size_t i = 0; i < url->n_hosts; i++) {
        char node_url[300];
        uint64_t requests = 0;
        snprintf(node_url, sizeof node_url, "redis://%s:%d", url->hosts[i].host,
                 url->hosts[i].port ? url->hosts[i].port : REDIS_BASELINE_PORT);
        driver_redis.server_info(node_url, ret_version, size, &requests);
        *ret_requests += requests;
    }
    url_free(url);
}

const struct driver driver_redlock = {
    .open = open_client,
    .acquire = redis_baseline_acquire,
    .release = redis_baseline_release,
    .close = redis_baseline_close,
    .acquire_many = redis_baseline_acquire_many,
    .server_info = server_info,
};
