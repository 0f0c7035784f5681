#include "bench/c/redis_baseline.h"
#include "base/error.h"
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { TTL_MS = 15000, INIT_TTL_MS = 600000, BATCH = 500 };

static const char compare_and_delete[] =
    "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end";

struct client {
    redisContext *nodes[REDIS_BASELINE_MAX_NODES];
    int n_nodes;
    long n_locks; /* locks held through redis_baseline_acquire_many */
    bool contended;
    char key[240];
    char value[40];
    char script_sha[41];
};

static int set_error(const redisContext *node, const char *command, const redisReply *reply,
                     pawl_error *error) {
    const char *reason = node->errstr;
    if (reply) reason = reply->type == REDIS_REPLY_ERROR ? reply->str : "unexpected reply";
    return error_set(error, PAWL_EUNREACHABLE, NULL, "raw %s: %s", command, reason);
}

/* Sends the buffered commands to all nodes before any reply is read, so they run in parallel. */
static void flush_nodes(struct client *client) {
    for (int i = 0; i < client->n_nodes; i++) {
        int done = 0;
        while (!done && redisBufferWrite(client->nodes[i], &done) == REDIS_OK)
            continue;
    }
}

/* Reads one reply from each of the first n nodes. A majority must succeed with the given type. */
static int read_replies(struct client *client, int n, const char *command, int type,
                        pawl_error *error) {
    int code = PAWL_OK;
    int failures = 0;

    for (int i = 0; i < n; i++) {
        redisReply *reply = NULL;
        redisGetReply(client->nodes[i], (void **)&reply);
        bool ok =
            reply && reply->type == type && (type != REDIS_REPLY_INTEGER || reply->integer > 0);
        if (!ok) {
            failures++;
            if (n - failures <= n / 2) code = set_error(client->nodes[i], command, reply, error);
        }
        freeReplyObject(reply);
    }
    return code;
}

static int load_script(struct client *client, redisContext *node, pawl_error *error) {
    if (node->err) return set_error(node, "connect", NULL, error);

    int code = PAWL_OK;
    redisReply *reply = redisCommand(node, "SCRIPT LOAD %s", compare_and_delete);
    if (reply && reply->type == REDIS_REPLY_STRING)
        snprintf(client->script_sha, sizeof client->script_sha, "%s", reply->str);
    else
        code = set_error(node, "SCRIPT LOAD", reply, error);
    freeReplyObject(reply);
    return code;
}

/* The first client to connect creates the list element that represents the lock. */
static void create_list(struct client *client) {
    redisContext *node = client->nodes[0];
    redisReply *reply = redisCommand(node, "SET %s:init 1 NX PX %d", client->key, INIT_TTL_MS);
    if (reply && reply->type == REDIS_REPLY_STATUS)
        freeReplyObject(redisCommand(node, "LPUSH %s t", client->key));
    freeReplyObject(reply);
}

int redis_baseline_open(redisContext *const nodes[], int n_nodes, const char *key, bool contended,
                        void **ret, pawl_error *error) {
    struct client *client = calloc(1, sizeof *client);
    if (!client) abort();
    client->n_nodes = n_nodes;
    client->contended = contended;
    snprintf(client->key, sizeof client->key, "pawl-bench:raw:%s", key);
    snprintf(client->value, sizeof client->value, "%032d", (int)getpid());

    int code = PAWL_OK;
    for (int i = 0; i < n_nodes; i++) {
        if (!nodes[i]) abort(); /* out of memory */
        client->nodes[i] = nodes[i];
        if (code == PAWL_OK) code = load_script(client, nodes[i], error);
    }
    if (code) {
        redis_baseline_close(client, false);
        return code;
    }

    if (contended) create_list(client);
    *ret = client;
    return PAWL_OK;
}

int redis_baseline_acquire(void *data, pawl_error *error) {
    struct client *client = data;
    if (client->contended) {
        redisAppendCommand(client->nodes[0], "BLPOP %s 0", client->key);
        return read_replies(client, 1, "BLPOP", REDIS_REPLY_ARRAY, error);
    }

    for (int i = 0; i < client->n_nodes; i++)
        redisAppendCommand(client->nodes[i], "SET %s %s NX PX %d", client->key, client->value,
                           TTL_MS);
    flush_nodes(client);
    return read_replies(client, client->n_nodes, "SET", REDIS_REPLY_STATUS, error);
}

int redis_baseline_release(void *data, pawl_error *error) {
    struct client *client = data;
    if (client->contended) {
        redisAppendCommand(client->nodes[0], "LPUSH %s t", client->key);
        return read_replies(client, 1, "LPUSH", REDIS_REPLY_INTEGER, error);
    }

    for (int i = 0; i < client->n_nodes; i++)
        redisAppendCommand(client->nodes[i], "EVALSHA %s 1 %s %s", client->script_sha, client->key,
                           client->value);
    flush_nodes(client);
    return read_replies(client, client->n_nodes, "EVALSHA", REDIS_REPLY_INTEGER, error);
}

int redis_baseline_acquire_many(void *data, long n, pawl_error *error) {
    struct client *client = data;
    int code = PAWL_OK;

    while (client->n_locks < n && code == PAWL_OK) {
        long batch = n - client->n_locks < BATCH ? n - client->n_locks : BATCH;
        for (long lock = client->n_locks; lock < client->n_locks + batch; lock++)
            for (int i = 0; i < client->n_nodes; i++)
                redisAppendCommand(client->nodes[i], "SET %s:%ld %s NX PX %d", client->key, lock,
                                   client->value, TTL_MS);
        client->n_locks += batch;

        flush_nodes(client);
        for (long i = 0; i < batch && code == PAWL_OK; i++)
            code = read_replies(client, client->n_nodes, "SET", REDIS_REPLY_STATUS, error);
    }
    return code;
}

static void close_node(const struct client *client, redisContext *node) {
    for (long i = 0; i < client->n_locks; i++)
        redisAppendCommand(node, "DEL %s:%ld", client->key, i);
    redisAppendCommand(node, "PEXPIRE %s %d", client->key, TTL_MS);

    void *reply;
    for (long i = 0; i < client->n_locks + 1 && redisGetReply(node, &reply) == REDIS_OK; i++)
        freeReplyObject(reply);
    redisFree(node);
}

void redis_baseline_close(void *data, bool remove_files) {
    (void)remove_files;
    struct client *client = data;
    for (int i = 0; i < client->n_nodes; i++)
        close_node(client, client->nodes[i]);
    free(client);
}
