/* A naive etcd lock that uses the JSON gateway. It creates a key with a lease and then reads the
 * current revision as its token. A thread renews the lease through one endpoint and ignores
 * errors. */
#include "base/error.h"
#include "base/url.h"
#include "lab/harness/server.h"
#include "lab/naive/naive.h"
#include "os/clock.h"
#include <errno.h>
#include <jansson.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

struct client {
    int port;
    int64_t ttl_ms;
    char key[128];         /* base64 */
    char lease[32];        /* decimal ID, or "" */
    pthread_mutex_t mutex; /* protects `lease` */
    pthread_t thread;
    bool renewing;
};

static void base64(const char *text, char *ret, size_t size) {
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    size_t n = strlen(text);
    size_t used = 0;

    for (size_t i = 0; i < n && used + 5 < size; i += 3) {
        unsigned bits = 0;
        for (size_t k = 0; k < 3; k++)
            bits = bits << 8 | (i + k < n ? (unsigned char)text[i + k] : 0);
        for (int k = 0; k < 4; k++)
            ret[used++] = i + (size_t)k > n ? '=' : digits[bits >> (18 - 6 * k) & 63];
    }
    ret[used] = 0;
}

/* Posts a JSON request. Returns the reply, or NULL on any failure. */
static json_t *post(const struct client *client, const char *path, const char *format, ...) {
    char body[1024];
    char request[1536];
    char reply[8192];
    size_t used = 0;
    va_list arguments;

    va_start(arguments, format);
    vsnprintf(body, sizeof body, format, arguments);
    va_end(arguments);

    int fd = server_connect(client->port);
    if (fd < 0) return NULL;

    int n = snprintf(request, sizeof request, "POST %s HTTP/1.0\r\nContent-Length: %zu\r\n\r\n%s",
                     path, strlen(body), body);
    if (send(fd, request, (size_t)n, MSG_NOSIGNAL) == n) {
        for (ssize_t got; used < sizeof reply - 1; used += (size_t)got)
            if ((got = read(fd, reply + used, sizeof reply - 1 - used)) < 0 && errno == EINTR)
                got = 0; /* interrupted by SIGSTOP and SIGCONT */
            else if (got <= 0)
                break;
    }

    close(fd);
    reply[used] = 0;
    const char *json = strstr(reply, "\r\n\r\n");
    return json && strstr(reply, " 200 ") ? json_loads(json + 4, JSON_DISABLE_EOF_CHECK, NULL)
                                          : NULL;
}

static void renew(struct client *client) {
    char lease[sizeof client->lease];
    pthread_mutex_lock(&client->mutex);
    snprintf(lease, sizeof lease, "%s", client->lease);
    pthread_mutex_unlock(&client->mutex);
    if (*lease) json_decref(post(client, "/v3/lease/keepalive", "{\"ID\":\"%s\"}", lease));
}

static void *renew_loop(void *data) {
    struct client *client = data;
    for (;;) {
        clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), client->ttl_ms / 3), -1);
        renew(client);
    }
    return NULL;
}

static int open_client(const char *text, int64_t ttl_ms, void **ret, pawl_error *error) {
    struct url *url;
    int code = url_parse(text, &url, error);
    if (code) return code;

    struct client *client = calloc(1, sizeof *client);
    if (!client) abort();

    client->port = url->hosts[0].port;
    client->ttl_ms = ttl_ms;
    pthread_mutex_init(&client->mutex, NULL);
    url_free(url);
    *ret = client;
    return PAWL_OK;
}

static void close_client(void *data) {
    (void)data; /* the renewal thread uses the client until the process exits */
}

static int no_reply_error(pawl_error *error, const char *request) {
    return error_set(error, PAWL_EUNREACHABLE, NULL, "etcd did not reply to the %s request",
                     request);
}

/* Returns the store's current revision. This is a deliberate bug: another client may have acquired
 * the lock since the transaction. */
static int64_t read_token(const struct client *client) {
    const char *revision = NULL;
    json_t *reply = post(client, "/v3/kv/range", "{\"key\":\"%s\"}", client->key);
    int64_t token = 0;
    if (reply && !json_unpack(reply, "{s:{s:s}}", "header", "revision", &revision))
        token = atoll(revision);
    json_decref(reply);
    return token;
}

static int try_acquire(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    const char *id = NULL;

    base64(name, client->key, sizeof client->key);
    json_t *reply = post(client, "/v3/lease/grant", "{\"TTL\":\"%lld\"}",
                         (long long)((client->ttl_ms + 999) / 1000));
    if (!reply || json_unpack(reply, "{s:s}", "ID", &id)) {
        json_decref(reply);
        return no_reply_error(error, "lease");
    }

    char lease[sizeof client->lease];
    snprintf(lease, sizeof lease, "%s", id);
    json_decref(reply);
    reply = post(client, "/v3/kv/txn",
                 "{\"compare\":[{\"key\":\"%s\",\"target\":\"VERSION\",\"version\":\"0\"}],"
                 "\"success\":[{\"requestPut\":{\"key\":\"%s\",\"value\":\"\",\"lease\":\"%s\"}}]}",
                 client->key, client->key, lease);
    if (!reply) return no_reply_error(error, "transaction");

    bool acquired = json_is_true(json_object_get(reply, "succeeded"));
    json_decref(reply);
    if (!acquired) {
        json_decref(post(client, "/v3/lease/revoke", "{\"ID\":\"%s\"}", lease));
        return error_set(error, PAWL_EBUSY, NULL, "the key already exists");
    }

    pthread_mutex_lock(&client->mutex);
    snprintf(client->lease, sizeof client->lease, "%s", lease);
    pthread_mutex_unlock(&client->mutex);
    if (!client->renewing)
        client->renewing = pthread_create(&client->thread, NULL, renew_loop, client) == 0;
    *ret_token = read_token(client);
    return PAWL_OK;
}

static int release(void *data, pawl_error *error) {
    struct client *client = data;
    char lease[sizeof client->lease];

    pthread_mutex_lock(&client->mutex);
    snprintf(lease, sizeof lease, "%s", client->lease);
    *client->lease = 0;
    pthread_mutex_unlock(&client->mutex);

    json_t *reply = *lease ? post(client, "/v3/lease/revoke", "{\"ID\":\"%s\"}", lease) : NULL;
    bool done = reply != NULL;
    json_decref(reply);
    return done ? PAWL_OK : no_reply_error(error, "revoke");
}

const struct naive naive_etcd = {
    "create a key with a lease, read the token afterwards, renew through one endpoint", open_client,
    try_acquire, release, close_client};
