#include "backends/redlock/node.h"
#include "base/backoff.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define BACKOFF_FIRST_MS 20
#define BACKOFF_LAST_MS 1000
#define HANDSHAKE_MS 3000 /* TLS */

void node_init(struct redlock_node *p, const struct resp_config *place,
               const struct url_host *host) {
    memset(p, 0, sizeof *p);
    p->place = place;
    p->host = host;
    p->fd = p->wire.fd = -1;
    p->why = (pawl_error)PAWL_ERROR_INIT;
    snprintf(p->node, sizeof p->node, strchr(host->host, ':') ? "[%.110s]:%d" : "%.110s:%d",
             host->host, host->port);
}

void node_close(struct redlock_node *p, bool quiet) {
    bool was_well = p->state == NODE_READY;
    if (p->wire.fd >= 0) resp_close(&p->wire, quiet);
    tls_close(p->tls, true);
    if (p->fd >= 0) close(p->fd);
    p->tls = NULL;
    p->fd = p->wire.fd = -1;
    p->state = NODE_CLOSED;
    p->owed = p->stale = 0;
    p->known = 0;
    p->retry_ns = 0;
    if (was_well) return; /* a connection that had gone stale says nothing of the instance */
    p->backoff_ms = backoff_next(p->backoff_ms, BACKOFF_FIRST_MS, BACKOFF_LAST_MS);
    p->retry_ns = clock_after_ms(clock_now_ns(), backoff_jitter(p->backoff_ms));
}

/* --- dialling --- */

static void connect_next(struct redlock_node *p) {
    int on = 1;
    for (; p->address < p->resolved.n; p->address++) {
        const struct sockaddr *to = (const struct sockaddr *)&p->resolved.address[p->address];
        p->fd = socket(to->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        if (p->fd < 0) break;
        setsockopt(p->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        setsockopt(p->fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
        if (connect(p->fd, to, p->resolved.length[p->address]) == 0 || errno == EINPROGRESS) {
            p->state = NODE_CONNECTING;
            return;
        }
        error_errno(&p->why, PAWL_EUNREACHABLE, p->node, "%s: cannot connect", p->node);
        close(p->fd);
        p->fd = -1;
    }
    if (p->fd < 0 && p->address < p->resolved.n)
        error_errno(&p->why, PAWL_EINTERNAL, p->node, "%s: no socket left", p->node);
    node_close(p, true);
}

void node_connect(struct redlock_node *p, struct deadline deadline) {
    if (p->state != NODE_CLOSED || clock_now_ns() < p->retry_ns) return;
    p->refused = false;
    p->address = 0;
    if (resolve(p->host->host, p->host->port, deadline, &p->resolved, &p->why) == OP_OK)
        connect_next(p);
    else
        node_close(p, true);
}

static void handshake(struct redlock_node *p, struct deadline deadline) {
    struct tls *tls = p->tls;
    int fd = p->fd;
    p->fd = -1;
    p->tls = NULL;
    p->greeting = (struct resp_handshake){.next = 0};
    p->state = NODE_GREETING;
    char meta[RESP_PREFIX_MAX + 8];
    snprintf(meta, sizeof meta, "%s%%r", p->place->prefix);
    bool made = resp_open(&p->wire, fd, tls, p->node, p->place->prefix);
    if (made) {
        resp_handshake_start(p->place, &p->wire);
        resp_append_argv(&p->wire, (const char *const[]){"GET", meta, NULL});
    } else {
        error_set(&p->why, PAWL_EINTERNAL, p->node, "out of memory");
    }
    if (!made || resp_flush(&p->wire, deadline, &p->why) != OP_OK) node_close(p, true);
}

/* One that hangs half-way is dialled anew; nobody waits for it meanwhile. */
static void shake(struct redlock_node *p, struct deadline deadline) {
    enum op_result result = tls_handshake(p->tls, &p->events, &p->why);
    if (result == OP_OK) {
        handshake(p, deadline);
    } else if (result == OP_FAILED) {
        p->refused = p->why.code != PAWL_EUNREACHABLE;
        node_close(p, true);
    } else if (clock_now_ns() >= p->shaken_ns) {
        tls_timeout_error(&p->place->tls_options, p->node, &p->why);
        node_close(p, true);
    }
}

static void connected(struct redlock_node *p, struct deadline deadline) {
    if (!p->place->tls) {
        handshake(p, deadline);
        return;
    }
    p->state = NODE_SHAKING;
    p->shaken_ns = clock_after_ms(clock_now_ns(), HANDSHAKE_MS);
    if (tls_open(p->fd, &p->place->tls_options, p->host->host, p->node, &p->tls, &p->why) ==
        OP_OK) {
        shake(p, deadline);
    } else {
        p->refused = true;
        node_close(p, true);
    }
}

static void dialled(struct redlock_node *p, struct deadline deadline) {
    struct pollfd ready = {.fd = p->fd, .events = POLLOUT};
    int number = 0;
    socklen_t size = sizeof number;
    if (poll(&ready, 1, 0) == 0) return;
    if (getsockopt(p->fd, SOL_SOCKET, SO_ERROR, &number, &size) == 0 && number == 0) {
        connected(p, deadline);
        return;
    }
    errno = number;
    error_errno(&p->why, PAWL_EUNREACHABLE, p->node, "%s: cannot connect", p->node);
    close(p->fd);
    p->fd = -1;
    p->address++;
    connect_next(p);
}

/* --- greeting --- */

/* The same process as was admitted, and not promoted since (check_voter.lua). */
static bool is_admitted(const struct resp_handshake *g, const char *meta) {
    return memcmp(meta + 109, g->replication_id, 40) == 0 ||
           (memcmp(meta + 68, g->run_id, 40) == 0 && !g->promoted);
}

/* What it keeps, and whether that is its own. */
static bool read_meta(struct redlock_node *p, const redisReply *reply) {
    p->empty = reply->type == REDIS_REPLY_NIL;
    if (reply->type == REDIS_REPLY_ERROR) {
        resp_map_error(&p->wire,
                       resp_error_has_code(reply->str, "WRONGTYPE") ? "PAWLMETA" : reply->str,
                       &p->why);
        return false;
    }
    if (!p->empty && (reply->type != REDIS_REPLY_STRING || reply->len != META_CHARS)) {
        resp_map_error(&p->wire, "PAWLMETA", &p->why);
        return false;
    }
    snprintf(p->epoch, sizeof p->epoch, "%.*s", EPOCH_CHARS, p->empty ? "" : reply->str + 34);
    p->floor = p->empty ? 0 : resp_parse_digits(reply->str, 16);
    p->lost = p->empty || !is_admitted(&p->greeting, reply->str);
    p->state = NODE_READY;
    p->backoff_ms = 0;
    p->why.code = PAWL_OK;
    return true;
}

static void greeted(struct redlock_node *p) {
    while (p->state == NODE_GREETING) {
        AUTO_REPLY reply = NULL;
        bool fine = true;
        enum op_result result = resp_poll_reply(&p->wire, &reply, &p->why);
        if (result == OP_REJECTED) return;
        if (result == OP_FAILED) {
            fine = false;
        } else if (p->greeting.next < 4) {
            fine =
                resp_handshake_step(p->place, &p->wire, reply, &p->greeting, &p->why) != OP_FAILED;
            p->refused = !fine && (p->greeting.replica || p->why.code != PAWL_EUNREACHABLE);
        } else {
            fine = read_meta(p, reply);
            p->refused = !fine && p->why.code != PAWL_EUNREACHABLE;
        }
        if (!fine) node_close(p, true);
    }
}

void node_step(struct redlock_node *p, struct deadline deadline) {
    if (p->state == NODE_CONNECTING)
        dialled(p, deadline);
    else if (p->state == NODE_SHAKING)
        shake(p, deadline);
    if (p->state == NODE_GREETING) greeted(p);
}

int node_fd(const struct redlock_node *p, short *ret_events) {
    *ret_events = p->state == NODE_CONNECTING ? POLLOUT
                  : p->state == NODE_SHAKING  ? (short)p->events
                                              : POLLIN;
    return p->state == NODE_CLOSED ? -1 : p->fd >= 0 ? p->fd : p->wire.fd;
}

/* --- asking --- */

static void by_script(struct redlock_node *p, const struct resp_script *script, struct resp_args *a,
                      int keys, char count[8]) {
    /* Once in each connection: NOSCRIPT would cost a second round trip. A release each time: nobody
     * may wait for its answer, and what it does not give back stays there for a ttl. */
    bool text = !(p->known & script->bit) || script == &script_release;
    p->known |= script->bit;
    a->value[0] = text ? "EVAL" : "EVALSHA";
    a->length[0] = strlen(a->value[0]);
    a->value[1] = text ? script->text : script->sha;
    a->length[1] = strlen(a->value[1]);
    a->value[2] = count;
    a->length[2] = (size_t)snprintf(count, 8, "%d", keys);
}

bool node_ask(struct redlock_node *p, const struct resp_script *script, struct resp_args *a,
              int keys) {
    char count[8];
    if (p->state != NODE_READY || p->owed >= NODE_OWED) return false;
    if (script) by_script(p, script, a, keys, count);
    resp_append(&p->wire, a);
    p->owed++;
    if (resp_flush(&p->wire, (struct deadline){.at_ns = 0, .cancel_fd = -1}, &p->why) == OP_OK)
        return true;
    node_close(p, true);
    return false;
}

/* Nobody waits for it, and of one that is far away nobody ever does: what it says of the instance
 * counts all the same.
 */
static void late(struct redlock_node *p, const redisReply *reply) {
    if (reply->type == REDIS_REPLY_ERROR && resp_error_has_code(reply->str, "NOSCRIPT"))
        p->known = 0;
    /* check_voter.lua */
    if (reply->type != REDIS_REPLY_STRING || reply->len != 1 || !strchr("UR", *reply->str)) return;
    p->lost = true;
    p->empty = *reply->str == 'U';
}

enum op_result node_hear(struct redlock_node *p, redisReply **ret) {
    for (;;) {
        AUTO_REPLY reply = NULL;
        enum op_result result =
            p->state == NODE_READY ? resp_poll_reply(&p->wire, &reply, &p->why) : OP_REJECTED;
        if (result == OP_REJECTED) return result;
        if (result == OP_FAILED || p->owed == 0) {
            node_close(p, true);
            return OP_FAILED;
        }
        p->owed--;
        if (p->stale > 0) {
            p->stale--;
            late(p, reply);
            continue;
        }
        *ret = reply;
        reply = NULL;
        return OP_OK;
    }
}
