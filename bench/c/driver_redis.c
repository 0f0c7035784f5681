/* The baseline for a single Redis server. See redis_baseline.h. */
#include "base/url.h"
#include "bench/c/driver.h"
#include "bench/c/redis_baseline.h"
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

static redisContext *open_connection(const struct url *url) {
    bool local = strcmp(url->scheme, "redis+unix") == 0;
    const char *host = url->n_hosts && *url->hosts[0].host ? url->hosts[0].host : "127.0.0.1";
    int port = url->n_hosts && url->hosts[0].port ? url->hosts[0].port : REDIS_BASELINE_PORT;
    char path[256];

    snprintf(path, sizeof path, "%s%s", *url->path == '/' ? "" : "/", url->path);
    redisContext *redis = local ? redisConnectUnix(path) : redisConnect(host, port);
    if (!redis || redis->err) return redis;

    const char *database = local ? "" : url->path;
    redisReply *reply = NULL;
    if (url->password && url->user && *url->user)
        reply = redisCommand(redis, "AUTH %s %s", url->user, url->password);
    else if (url->password)
        reply = redisCommand(redis, "AUTH %s", url->password);

    freeReplyObject(reply);
    reply = *database ? redisCommand(redis, "SELECT %s", database) : NULL;
    freeReplyObject(reply);
    return redis;
}

static int open_client(const char *text, const char *key, bool contended, void **ret,
                       pawl_error *error) {
    struct url *url;
    int code = url_parse(text, &url, error);
    if (code) return code;

    redisContext *node = open_connection(url);
    url_free(url);
    return redis_baseline_open(&node, 1, key, contended, ret, error);
}

/* Counts the commands that clients send during a handoff, excluding the commands inside scripts. */
static uint64_t count_requests(const char *stats) {
    static const char *const names[] = {"evalsha", "eval", "subscribe", "blpop", "lpush"};
    uint64_t sum = 0;
    uint64_t calls;

    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        char prefix[48];
        snprintf(prefix, sizeof prefix, "cmdstat_%s:calls=", names[i]);
        const char *found = strstr(stats, prefix);
        if (found && sscanf(found + strlen(prefix), "%" SCNu64, &calls) == 1) sum += calls;
    }
    return sum;
}

static void server_info(const char *text, char *ret_version, size_t size, uint64_t *ret_requests) {
    struct url *url;
    if (url_parse(text, &url, NULL)) return;

    redisContext *redis = open_connection(url);
    url_free(url);
    redisReply *reply = redis && !redis->err ? redisCommand(redis, "INFO commandstats") : NULL;
    if (reply && reply->type == REDIS_REPLY_STRING) *ret_requests = count_requests(reply->str);
    freeReplyObject(reply);
    reply = redis && !redis->err ? redisCommand(redis, "INFO server") : NULL;

    const char *found =
        reply && reply->type == REDIS_REPLY_STRING ? strstr(reply->str, "redis_version:") : NULL;
    if (found)
        snprintf(ret_version, size, "redis %.*s", (int)strcspn(found + 14, "\r\n"), found + 14);
    freeReplyObject(reply);
    if (redis) redisFree(redis);
}

const struct driver driver_redis = {
    .open = open_client,
    .acquire = redis_baseline_acquire,
    .release = redis_baseline_release,
    .close = redis_baseline_close,
    .acquire_many = redis_baseline_acquire_many,
    .server_info = server_info,
};
