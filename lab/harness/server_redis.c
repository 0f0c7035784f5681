/* Starts Redis and Sentinel, and sends commands independently of the code under test. */
#include "lab/harness/server.h"
#include <hiredis/hiredis.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static char *reply_to_text(const redisReply *reply) {
    char *text = NULL;
    char *part;
    char *joined;

    switch (reply->type) {
    case REDIS_REPLY_INTEGER:
        return asprintf(&text, "%lld", reply->integer) < 0 ? NULL : text;
    case REDIS_REPLY_NIL:
        return strdup("");
    case REDIS_REPLY_ERROR:
        return asprintf(&text, "-%s", reply->str) < 0 ? NULL : text;
    case REDIS_REPLY_ARRAY:
        break;
    default:
        return strdup(reply->str);
    }

    text = strdup("");
    for (size_t i = 0; i < reply->elements && text; i++) {
        part = reply_to_text(reply->element[i]);
        if (!part || asprintf(&joined, "%s%s%s", text, i ? "\n" : "", part) < 0) joined = NULL;
        free(part);
        free(text);
        text = joined;
    }
    return text;
}

static char *send_command(int port, const char *format, va_list arguments) {
    struct timeval timeout = {.tv_sec = 2};
    char *line;
    char *text = NULL;
    char *cursor;
    char *words[32];
    int n = 0;
    if (vasprintf(&line, format, arguments) < 0) return NULL;

    cursor = line;
    for (char *word; n < 32 && (word = strsep(&cursor, " "));)
        words[n++] = word;
    redisContext *conn = redisConnectWithTimeout("127.0.0.1", port, timeout);
    if (conn && !conn->err) {
        redisSetTimeout(conn, timeout);
        redisReply *reply = redisCommandArgv(conn, n, (const char **)words, NULL);
        if (reply) text = reply_to_text(reply);
        freeReplyObject(reply);
    }

    if (conn) redisFree(conn);
    free(line);
    return text;
}

char *server_redis(int port, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    char *text = send_command(port, format, arguments);
    va_end(arguments);
    return text;
}

int64_t server_redis_int(int port, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    char *text = send_command(port, format, arguments);
    char *end = text;
    va_end(arguments);

    int64_t number = text ? strtoll(text, &end, 10) : -1;
    if (!text || end == text || *end) number = -1;
    free(text);
    return number;
}

/* Any reply except LOADING means that the server is ready, including an authentication error. */
static bool is_ready(const struct server *server) {
    char *text = server_redis(server->port, "PING");
    bool up = text && strncmp(text, "-LOADING", 8) != 0;
    free(text);
    return up;
}

void server_start_redis(struct server *server, const char *const options[]) {
    server_make_dir(server, "redis");
    server->port = server_free_port();
    server->ready = is_ready;
    snprintf(server->url, sizeof server->url, "redis://127.0.0.1:%d", server->port);
    server_arg(server, "redis-server");
    server_arg(server, "--port");
    server_arg(server, "%d", server->port);

    const char *const defaults[] = {
        "--bind", "127.0.0.1", "--save", "", "--dir", server->dir, "--repl-diskless-sync-delay",
        "0"};
    for (size_t i = 0; i < sizeof defaults / sizeof *defaults; i++)
        server_arg(server, "%s", defaults[i]);

    for (; options && *options; options++)
        server_arg(server, "%s", *options);
    server_run(server);
}

void server_start_sentinel(struct server *server, int port, const char *lines) {
    char path[96];
    server_make_dir(server, "sentinel");
    server->port = server_free_port();
    server->ready = is_ready;
    snprintf(path, sizeof path, "%s/sentinel.conf", server->dir);

    FILE *file = fopen(path, "w");
    if (!file ||
        fprintf(file,
                "port %d\n"
                "bind 127.0.0.1\n"
                "dir %s\n"
                "sentinel monitor mymaster 127.0.0.1 %d 2\n"
                "sentinel down-after-milliseconds mymaster 700\n"
                "sentinel failover-timeout mymaster 4000\n"
                "%s\n",
                server->port, server->dir, port, lines) < 0 ||
        fclose(file)) {
        fprintf(stderr, "server: cannot write %s\n", path);
        exit(1);
    }

    snprintf(server->url, sizeof server->url, "redis+sentinel://127.0.0.1:%d/mymaster",
             server->port);
    server_arg(server, "redis-sentinel");
    server_arg(server, "%s", path);
    server_run(server);
}
