/* Naive locks for Redis, Sentinel and Redlock, as tutorials describe them. They are never
 * renewed. */
#include "base/error.h"
#include "base/url.h"
#include "lab/naive/naive.h"
#include "os/clock.h"
#include "os/random.h"
#include <hiredis/hiredis.h>
#include <stdlib.h>
#include <string.h>

#define COMPARE_AND_DELETE                                                                         \
    "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) else return 0 "   \
    "end"

enum { MAX_NODES = 9 };
struct client {
    struct url *url;
    redisContext *redis[MAX_NODES];
    int n_nodes;
    int64_t ttl_ms;
    char name[64];
    char value[33];
};

static redisContext *open_connection(const char *host, int port) {
    struct timeval timeout = {.tv_usec = 500000};
    redisContext *redis = redisConnectWithTimeout(host, port, timeout);
    if (redis && !redis->err) {
        redisSetTimeout(redis, timeout);
        return redis;
    }

    if (redis) redisFree(redis);
    return NULL;
}

/* Queries the sentinels in order and connects to the primary that they report. */
static redisContext *connect_primary(const struct client *client) {
    redisContext *found = NULL;
    for (size_t i = 0; i < client->url->n_hosts && !found; i++) {
        redisContext *sentinel =
            open_connection(client->url->hosts[i].host, client->url->hosts[i].port);
        redisReply *reply = sentinel ? redisCommand(sentinel, "SENTINEL get-master-addr-by-name %s",
                                                    client->url->path)
                                     : NULL;
        if (reply && reply->type == REDIS_REPLY_ARRAY && reply->elements == 2)
            found = open_connection(reply->element[0]->str, atoi(reply->element[1]->str));
        freeReplyObject(reply);
        if (sentinel) redisFree(sentinel);
    }
    return found;
}

static redisReply *command(struct client *client, int i, const char *format, ...) {
    va_list arguments;
    const struct url_host *host = &client->url->hosts[i];

    if (client->redis[i] && client->redis[i]->err) {
        redisFree(client->redis[i]);
        client->redis[i] = NULL;
    }

    if (!client->redis[i])
        client->redis[i] = strcmp(client->url->scheme, "redis+sentinel") == 0
                               ? connect_primary(client)
                               : open_connection(host->host, host->port);
    if (!client->redis[i]) return NULL;

    va_start(arguments, format);
    redisReply *reply = redisvCommand(client->redis[i], format, arguments);
    va_end(arguments);
    return reply;
}

static int open_client(const char *url, int64_t ttl_ms, void **ret, pawl_error *error) {
    struct client *client = calloc(1, sizeof *client);
    if (!client) abort();

    int code = url_parse(url, &client->url, error);
    if (code) {
        free(client);
        return code;
    }

    client->n_nodes = strcmp(client->url->scheme, "redlock") == 0 ? (int)client->url->n_hosts : 1;
    client->ttl_ms = ttl_ms;
    *ret = client;
    return PAWL_OK;
}

static void close_client(void *data) {
    struct client *client = data;
    for (int i = 0; i < client->n_nodes; i++)
        if (client->redis[i]) redisFree(client->redis[i]);
    url_free(client->url);
    free(client);
}

static void new_value(struct client *client, const char *name) {
    unsigned char bytes[16];
    random_bytes(bytes, sizeof bytes);
    hex_encode(bytes, sizeof bytes, client->value);
    snprintf(client->name, sizeof client->name, "%s", name);
}

enum reply_status { REPLY_OK, REPLY_REJECTED, REPLY_FAILED };

/* Classifies a reply and frees it. */
static enum reply_status consume_reply(redisReply *reply) {
    enum reply_status status = REPLY_REJECTED;
    if (!reply || reply->type == REDIS_REPLY_ERROR)
        status = REPLY_FAILED;
    else if (reply->type == REDIS_REPLY_STATUS ||
             (reply->type == REDIS_REPLY_INTEGER && reply->integer > 0))
        status = REPLY_OK;

    freeReplyObject(reply);
    return status;
}

static int status_to_code(enum reply_status status, pawl_error *error) {
    if (status == REPLY_OK) return PAWL_OK;
    if (status == REPLY_REJECTED)
        return error_set(error, PAWL_EBUSY, NULL, "the key already exists");
    return error_set(error, PAWL_EUNREACHABLE, NULL, "the Redis command failed");
}

static enum reply_status set_key(struct client *client, int i) {
    return consume_reply(command(client, i, "SET %s %s NX PX %lld", client->name, client->value,
                                 (long long)client->ttl_ms));
}

static int try_acquire(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    new_value(client, name);
    *ret_token = 0;
    return status_to_code(set_key(client, 0), error);
}

static int release(void *data, pawl_error *error) {
    struct client *client = data;
    int released = 0;

    for (int i = 0; i < client->n_nodes; i++)
        released |= consume_reply(command(client, i, "EVAL %s 1 %s %s", COMPARE_AND_DELETE,
                                          client->name, client->value)) == REPLY_OK;
    return released ? PAWL_OK
                    : error_set(error, PAWL_ELOST, NULL,
                                "the key has expired or belongs to another client");
}

const struct naive naive_redis = {
    "SET NX PX, retried every 50 ms and released with compare-and-delete", open_client, try_acquire,
    release, close_client};

static int release_del(void *data, pawl_error *error) {
    struct client *client = data;
    return status_to_code(consume_reply(command(client, 0, "DEL %s", client->name)), error);
}

const struct naive naive_del = {"SET NX PX, released with DEL", open_client, try_acquire,
                                release_del, close_client};

static int try_setnx(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    new_value(client, name);
    *ret_token = 0;

    enum reply_status status =
        consume_reply(command(client, 0, "SETNX %s %s", client->name, client->value));
    if (status == REPLY_OK)
        status = consume_reply(
            command(client, 0, "PEXPIRE %s %lld", client->name, (long long)client->ttl_ms));
    return status_to_code(status, error);
}

const struct naive naive_setnx = {"SETNX, then EXPIRE", open_client, try_setnx, release,
                                  close_client};

static int try_replicated(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    new_value(client, name);
    *ret_token = 0;

    enum reply_status status = set_key(client, 0);
    if (status != REPLY_OK || consume_reply(command(client, 0, "WAIT 1 300")) == REPLY_OK)
        return status_to_code(status, error);

    release(client, NULL);
    return error_set(error, PAWL_EUNREACHABLE, NULL, "no replica acknowledged the lock");
}

const struct naive naive_wait = {"SET NX PX, then WAIT for one replica", open_client,
                                 try_replicated, release, close_client};

/* Succeeds if a majority grants the lock and the lease is still valid after allowing for clock
 * drift. Otherwise it releases the lock on all nodes. */
static int try_redlock(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    int64_t start = clock_now_ns();
    int granted = 0;

    new_value(client, name);
    *ret_token = 0;
    for (int i = 0; i < client->n_nodes; i++)
        granted += set_key(client, i) == REPLY_OK;

    int64_t validity =
        client->ttl_ms - (clock_now_ns() - start) / NS_PER_MS - (client->ttl_ms / 100 + 2);
    if (granted > client->n_nodes / 2 && validity > 0) return PAWL_OK;

    release(client, NULL);
    return error_set(error, PAWL_EBUSY, NULL, "only %d of %d nodes granted the lock", granted,
                     client->n_nodes);
}

const struct naive naive_redlock = {
    "SET NX PX on a majority of the nodes, with an allowance for clock drift", open_client,
    try_redlock, release, close_client};
