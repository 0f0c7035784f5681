#include "backends/redlock/node.h"
#include "backends/redlock/keys.h"
#include "base/backoff.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define BACKOFF_INITIAL_MS 20
#define BACKOFF_MAX_MS 1000
#define TLS_TIMEOUT_MS 3000
#define PENDING_REPLIES_MAX 512
#define KEY_COUNT_SIZE 8

void node_init(struct redlock_node *node, const struct resp_config *config,
               const struct url_host *host) {
    *node = (struct redlock_node){
        .config = config,
        .host = host,
        .error = PAWL_ERROR_INIT,
        .fd = -1,
        .resp.fd = -1,
    };
    snprintf(node->name, sizeof node->name, strchr(host->host, ':') ? "[%.110s]:%d" : "%.110s:%d",
             host->host, host->port);
}

void node_close(struct redlock_node *node, bool quiet) {
    bool was_ready = node->state == NODE_READY;

    if (node->resp.fd >= 0) resp_close(&node->resp, quiet);
    tls_close(node->tls, true);
    if (node->fd >= 0) close(node->fd);

    node->tls = NULL;
    node->fd = -1;
    node->resp.fd = -1;
    node->state = NODE_CLOSED;
    node->pending_replies = 0;
    node->stale_replies = 0;
    node->loaded_scripts = 0;
    node->reconnect_at_ns = 0;

    /* An established connection can break while the instance is healthy, so do not back off. */
    if (was_ready) return;
    node->backoff_ms = backoff_next(node->backoff_ms, BACKOFF_INITIAL_MS, BACKOFF_MAX_MS);
    node->reconnect_at_ns = clock_after_ms(clock_now_ns(), backoff_jitter(node->backoff_ms));
}

/* Records errno as the reason why the current address failed, and moves to the next address. */
static void skip_address(struct redlock_node *node) {
    error_errno(&node->error, PAWL_EUNREACHABLE, node->name, "%s: cannot connect", node->name);
    close(node->fd);
    node->fd = -1;
    node->address_index++;
}

static void start_tcp_connect(struct redlock_node *node) {
    const int enable = 1;

    while (node->address_index < node->addresses.n) {
        int i = node->address_index;
        const struct sockaddr *address = (const struct sockaddr *)&node->addresses.address[i];

        node->fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        if (node->fd < 0) {
            error_errno(&node->error, PAWL_EINTERNAL, node->name, "%s: cannot create a socket",
                        node->name);
            break;
        }

        setsockopt(node->fd, IPPROTO_TCP, TCP_NODELAY, &enable, sizeof enable);
        setsockopt(node->fd, SOL_SOCKET, SO_KEEPALIVE, &enable, sizeof enable);
        if (connect(node->fd, address, node->addresses.length[i]) == 0 || errno == EINPROGRESS) {
            node->state = NODE_CONNECTING;
            return;
        }
        skip_address(node);
    }
    node_close(node, true);
}

void node_connect(struct redlock_node *node, struct deadline deadline) {
    if (node->state != NODE_CLOSED || clock_now_ns() < node->reconnect_at_ns) return;

    node->misconfigured = false;
    node->address_index = 0;
    if (resolve(node->host->host, node->host->port, deadline, &node->addresses, &node->error) ==
        OP_OK)
        start_tcp_connect(node);
    else
        node_close(node, true);
}

/* Sends the Redis handshake and a request for the metadata in one round trip. */
static void start_handshake(struct redlock_node *node, struct deadline deadline) {
    bool opened = resp_open(&node->resp, node->fd, node->tls, node->name, node->config->prefix);
    node->fd = -1;
    node->tls = NULL;
    node->handshake = (struct resp_handshake){.next = RESP_STEP_AUTH};
    node->state = NODE_HANDSHAKE;
    if (!opened) {
        error_set(&node->error, PAWL_EINTERNAL, node->name, "out of memory");
        node_close(node, true);
        return;
    }

    char meta_key[INTERNAL_KEY_SIZE];
    keys_metadata(node->config, meta_key);
    resp_handshake_start(node->config, &node->resp);
    resp_append_argv(&node->resp, (const char *const[]){"GET", meta_key, NULL});
    if (resp_flush(&node->resp, deadline, &node->error) != OP_OK) node_close(node, true);
}

static void continue_tls(struct redlock_node *node, struct deadline deadline) {
    enum op_result result = tls_handshake(node->tls, &node->tls_events, &node->error);

    if (result == OP_OK) {
        start_handshake(node, deadline);
    } else if (result == OP_FAILED) {
        node->misconfigured = node->error.code != PAWL_EUNREACHABLE;
        node_close(node, true);
    } else if (clock_now_ns() >= node->tls_deadline_ns) {
        tls_timeout_error(&node->config->tls_options, node->name, &node->error);
        node_close(node, true);
    }
}

static void start_tls(struct redlock_node *node, struct deadline deadline) {
    node->state = NODE_TLS_HANDSHAKE;
    node->tls_deadline_ns = clock_after_ms(clock_now_ns(), TLS_TIMEOUT_MS);

    if (tls_open(node->fd, &node->config->tls_options, node->host->host, node->name, &node->tls,
                 &node->error) == OP_OK) {
        continue_tls(node, deadline);
    } else {
        node->misconfigured = true;
        node_close(node, true);
    }
}

static void continue_tcp_connect(struct redlock_node *node, struct deadline deadline) {
    struct pollfd writable = {.fd = node->fd, .events = POLLOUT};
    if (poll(&writable, 1, 0) == 0) return;

    int socket_error = 0;
    socklen_t size = sizeof socket_error;
    if (getsockopt(node->fd, SOL_SOCKET, SO_ERROR, &socket_error, &size) != 0 || socket_error) {
        errno = socket_error;
        skip_address(node);
        start_tcp_connect(node);
    } else if (node->config->tls) {
        start_tls(node, deadline);
    } else {
        start_handshake(node, deadline);
    }
}

/* Applies the same identity check as check_voter.lua. */
static bool owns_metadata(const struct resp_handshake *server, const char *meta) {
    if (memcmp(meta + META_REPL_ID_OFFSET, server->replication_id, RESP_SERVER_ID_LEN) == 0)
        return true;
    return memcmp(meta + META_RUN_ID_OFFSET, server->run_id, RESP_SERVER_ID_LEN) == 0 &&
           !server->promoted;
}

static bool finish_handshake(struct redlock_node *node, const redisReply *meta) {
    node->empty = meta->type == REDIS_REPLY_NIL;
    if (meta->type == REDIS_REPLY_ERROR && !resp_error_has_code(meta->str, "WRONGTYPE")) {
        resp_map_error(&node->resp, meta->str, &node->error);
        return false;
    }
    if (!node->empty && (meta->type != REDIS_REPLY_STRING || meta->len != META_LEN)) {
        resp_map_error(&node->resp, "PAWLMETA", &node->error);
        return false;
    }

    node_update_metadata(node, node->empty ? NULL : meta->str);
    node->needs_recovery = node->empty || !owns_metadata(&node->handshake, meta->str);
    node->state = NODE_READY;
    node->backoff_ms = 0;
    node->error.code = PAWL_OK;
    return true;
}

static void continue_handshake(struct redlock_node *node) {
    while (node->state == NODE_HANDSHAKE) {
        AUTO_REPLY reply = NULL;
        enum op_result result = resp_poll_reply(&node->resp, &reply, &node->error);
        if (result == OP_REJECTED) return;

        bool failed;
        if (result == OP_FAILED) {
            failed = true;
        } else if (node->handshake.next < RESP_STEP_DONE) {
            failed = resp_handshake_step(node->config, &node->resp, reply, &node->handshake,
                                         &node->error) == OP_FAILED;
            node->misconfigured =
                failed && (node->handshake.replica || node->error.code != PAWL_EUNREACHABLE);
        } else {
            failed = !finish_handshake(node, reply);
            node->misconfigured = failed && node->error.code != PAWL_EUNREACHABLE;
        }
        if (failed) node_close(node, true);
    }
}

void node_continue_connect(struct redlock_node *node, struct deadline deadline) {
    if (node->state == NODE_CONNECTING)
        continue_tcp_connect(node, deadline);
    else if (node->state == NODE_TLS_HANDSHAKE)
        continue_tls(node, deadline);

    continue_handshake(node);
}

int node_fd(const struct redlock_node *node, short *ret_events) {
    switch (node->state) {
    case NODE_CONNECTING:
        *ret_events = POLLOUT;
        return node->fd;
    case NODE_TLS_HANDSHAKE:
        *ret_events = (short)node->tls_events;
        return node->fd;
    default:
        *ret_events = POLLIN;
        return node->resp.fd;
    }
}

/* The first call on a connection sends the script's text, because NOSCRIPT would cost a round trip.
 * A release always sends the text. Its reply may never be read, and an unnoticed NOSCRIPT would
 * leave the lock on the instance until it expires. */
static void fill_script_header(struct redlock_node *node, const struct resp_script *script,
                               struct resp_args *args, const char *key_count) {
    bool send_text = !(node->loaded_scripts & script->bit) || script == &script_release;
    node->loaded_scripts |= script->bit;

    args->value[0] = send_text ? "EVAL" : "EVALSHA";
    args->value[1] = send_text ? script->text : script->sha;
    args->value[2] = key_count;
    for (int i = 0; i < SCRIPT_HEADER_ARGS; i++)
        args->length[i] = strlen(args->value[i]);
}

bool node_send(struct redlock_node *node, const struct resp_script *script, struct resp_args *args,
               int key_count) {
    const struct deadline no_wait = {.at_ns = 0, .cancel_fd = -1};
    char key_count_text[KEY_COUNT_SIZE];
    if (node->state != NODE_READY || node->pending_replies >= PENDING_REPLIES_MAX) return false;

    if (script) {
        snprintf(key_count_text, sizeof key_count_text, "%d", key_count);
        fill_script_header(node, script, args, key_count_text);
    }
    resp_append(&node->resp, args);
    node->pending_replies++;
    if (resp_flush(&node->resp, no_wait, &node->error) == OP_OK) return true;

    node_close(node, true);
    return false;
}

/* Every reply from a distant instance may be stale, so stale replies must be checked for lost
 * scripts and lost data. */
static void inspect_stale_reply(struct redlock_node *node, const redisReply *reply) {
    if (reply->type == REDIS_REPLY_ERROR && resp_error_has_code(reply->str, "NOSCRIPT"))
        node->loaded_scripts = 0;
    if (reply->type != REDIS_REPLY_STRING || reply->len != 1) return;

    if (*reply->str == REPLY_EMPTY || *reply->str == REPLY_RESTARTED) {
        node->needs_recovery = true;
        node->empty = *reply->str == REPLY_EMPTY;
    }
}

enum op_result node_receive(struct redlock_node *node, redisReply **ret) {
    if (node->state != NODE_READY) return OP_REJECTED;

    for (;;) {
        AUTO_REPLY reply = NULL;
        enum op_result result = resp_poll_reply(&node->resp, &reply, &node->error);
        if (result == OP_REJECTED) return result;
        if (result == OP_FAILED || node->pending_replies == 0) {
            node_close(node, true);
            return OP_FAILED;
        }

        node->pending_replies--;
        if (node->stale_replies == 0) {
            *ret = reply;
            reply = NULL;
            return OP_OK;
        }
        node->stale_replies--;
        inspect_stale_reply(node, reply);
    }
}

void node_update_metadata(struct redlock_node *node, const char *meta) {
    node->empty = !meta;
    node->floor = meta ? resp_parse_digits(meta + META_FLOOR_OFFSET, RESP_TOKEN_LEN) : 0;
    snprintf(node->epoch, sizeof node->epoch, "%.*s", EPOCH_LEN,
             meta ? meta + META_EPOCH_OFFSET : "");
}

const char *node_describe_data_loss(const struct redlock_node *node) {
    return node->empty ? "is empty and does not vote"
                       : "was restarted or promoted and does not vote";
}

const char *node_describe_delay(const struct redlock_node *node, char ret[NODE_DELAY_TEXT_SIZE]) {
    int64_t remaining_ns = max_i64(node->votes_at_ns - clock_now_ns(), 0);
    snprintf(ret, NODE_DELAY_TEXT_SIZE, "votes again in %lld s",
             (long long)((remaining_ns + NS_PER_S - 1) / NS_PER_S));
    return ret;
}

void node_record_abstention(struct redlock_node *node) {
    if (node->needs_recovery) {
        const char *advice = "";
        if (node->clock_differs)
            advice = " (its clock and the local clock are over a day apart; correct that first)";
        error_set(&node->error, PAWL_EUNSAFE, node->name, "%s: %s%s", node->name,
                  node_describe_data_loss(node), advice);
    } else {
        char delay[NODE_DELAY_TEXT_SIZE];
        error_set(&node->error, PAWL_EUNREACHABLE, node->name, "%s: lost its data and %s",
                  node->name, node_describe_delay(node, delay));
    }
}
