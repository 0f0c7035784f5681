#include "net/resp/link.h"
#include "net/drive.h"
#include "net/resp/errors.h"
#include "net/tcp_race.h"
#include "os/clock.h"
#include "os/socket.h"
#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define INITIAL_CAPACITY 8

struct resp_pending {
    resp_handler_fn *handler;
    void *data;
    uint64_t end; /* the offset of the command's end in the output */
};

static void erase_handshake_copy(struct resp_link *link) {
    if (link->handshake_copy) explicit_bzero(link->handshake_copy, (size_t)link->handshake_end);
    free(link->handshake_copy);
    link->handshake_copy = NULL;
}

static void stop_race(struct resp_link *link) {
    erase_handshake_copy(link);
    tcp_race_free(link->race);
    link->race = NULL;
}

void resp_link_close(struct resp_link *link, enum close_mode mode) {
    if (link->state == LINK_CLOSED) return;

    if (mode == CLOSE_ABORT && link->resp.fd >= 0) socket_abort_on_close(link->resp.fd);

    /* A forked child leaks the TLS state. Freeing it could deadlock, because a thread of the parent
     * may have held one of OpenSSL's locks during the fork. */
    if (mode == CLOSE_FORKED) link->resp.tls = NULL;

    /* Detach the pending commands first, because a handler may reopen the link. */
    const struct resp_link old = *link;
    stop_race(link);
    resp_close(&link->resp, mode != CLOSE_NORMAL || link->state != LINK_READY);
    link->state = LINK_CLOSED;
    link->pending = NULL;
    link->n_pending = 0;
    link->first_pending = 0;
    link->capacity = 0;

    for (size_t i = 0; i < old.n_pending && mode != CLOSE_FORKED; i++) {
        struct resp_pending command = old.pending[(old.first_pending + i) % old.capacity];
        struct resp_outcome outcome = {.link = link, .sent = command.end <= old.resp.bytes_exposed};
        if (command.handler) command.handler(&outcome, command.data);
    }
    free(old.pending);
}

/* Leaves the current address during the handshake. No other command has been sent yet. */
static bool rewind_handshake(struct resp_link *link) {
    bool rewound = resp_rewind(&link->resp, link->handshake_copy);

    erase_handshake_copy(link);
    link->state = LINK_CONNECTING;
    return rewound;
}

/* The caller has set link->error. Returns true if the link continues with another address. */
static bool fail(struct resp_link *link) {
    if (link->handshake_copy && link->error.code == PAWL_EUNREACHABLE && rewind_handshake(link)) {
        tcp_race_skip_delay(link->race);
        return true;
    }

    resp_link_close(link, CLOSE_ABORT);
    return false;
}

static bool fail_out_of_memory(struct resp_link *link) {
    error_set(&link->error, PAWL_EINTERNAL, link->name, "out of memory");
    return fail(link);
}

/* --- connecting --- */

static void start_handshake(struct resp_link *link) {
    bool needed = link->handshake.role != RESP_SENTINEL || link->config->sentinel_password;
    link->state = needed ? LINK_HANDSHAKE : LINK_READY;
    if (!needed) stop_race(link);
}

static bool connect_unix(struct resp_link *link, const char *path) {
    if (socket_max_path() == 0) {
        error_set(&link->error, PAWL_EUNSUPPORTED, path,
                  "cannot connect to %s: pawl has no Unix sockets on this system; use redis://HOST",
                  path);
        return fail(link);
    }
    if (strlen(path) > socket_max_path()) {
        error_set(&link->error, PAWL_EINVALID, path,
                  "cannot connect to %s: the socket path is too long (the limit is %zu bytes)",
                  path, socket_max_path());
        return fail(link);
    }

    link->resp.fd = socket_connect_path(path);
    if (link->resp.fd < 0) {
        error_errno(&link->error, errno == EACCES ? PAWL_EDENIED : PAWL_EUNREACHABLE, path,
                    "cannot connect to %s", path);
        return fail(link);
    }

    start_handshake(link);
    return true;
}

bool resp_link_open(struct resp_link *link, const struct resp_config *config,
                    const struct url_host *host, enum resp_role role) {
    assert(link->state == LINK_CLOSED);
    *link = (struct resp_link){
        .state = LINK_CONNECTING,
        .error = PAWL_ERROR_INIT,
        .on_message = link->on_message,
        .message_data = link->message_data,
        .config = config,
        .handshake.role = role,
    };
    if (host)
        snprintf(link->name, sizeof link->name,
                 strchr(host->host, ':') ? "[%.110s]:%d" : "%.110s:%d", host->host, host->port);
    else
        snprintf(link->name, sizeof link->name, "%s", config->socket_path);

    if (!resp_open(&link->resp, -1, NULL, link->name, config->prefix))
        return fail_out_of_memory(link);
    if (role != RESP_SENTINEL)
        resp_handshake_start(config, role, &link->resp);
    else if (config->sentinel_password)
        resp_append_auth(&link->resp, config->sentinel_user, config->sentinel_password);
    resp_link_join_handshake(link);
    if (!host) return connect_unix(link, config->socket_path);

    snprintf(link->host, sizeof link->host, "%s", host->host);
    return tcp_race_start(config->resolver, host->host, host->port, 0, &link->race, &link->error) ==
               OP_OK ||
           fail(link);
}

/* If an earlier address got as far as the handshake, its error is the more useful one. */
static void handle_race_failure(struct resp_link *link, const pawl_error *cause) {
    stop_race(link);
    if (link->state != LINK_CONNECTING) return;

    if (!link->error.code) link->error = *cause;
    fail(link);
}

static void continue_race(struct resp_link *link) {
    pawl_error cause = PAWL_ERROR_INIT;
    int fd;
    enum op_result result = tcp_race_continue(link->race, &fd, &cause);
    if (result == OP_FAILED) handle_race_failure(link, &cause);
    if (result != OP_OK) return;

    bool rewound = !link->handshake_copy || rewind_handshake(link);
    link->resp.fd = fd;
    link->handshake = (struct resp_handshake){.role = link->handshake.role};
    if (!rewound) {
        fail_out_of_memory(link);
        return;
    }

    if (link->handshake_end && tcp_race_has_more_addresses(link->race))
        link->handshake_copy = malloc((size_t)link->handshake_end);
    if (link->handshake_copy)
        memcpy(link->handshake_copy, link->resp.out, (size_t)link->handshake_end);
    else
        stop_race(link);

    if (!link->config->tls)
        start_handshake(link);
    else if (tls_open(link->resp.fd, &link->config->tls_options, link->host, link->name,
                      &link->resp.tls, &link->error) == OP_OK)
        link->state = LINK_TLS_HANDSHAKE;
    else
        fail(link);
}

static void continue_tls(struct resp_link *link) {
    enum op_result result = tls_handshake(link->resp.tls, &link->resp.events, &link->error);
    if (result == OP_FAILED) fail(link);
    if (result == OP_OK) start_handshake(link);
}

static void continue_handshake(struct resp_link *link, const redisReply *reply) {
    enum op_result result;
    if (link->handshake.role == RESP_SENTINEL)
        result = resp_check_sentinel_auth(link->config, &link->resp, reply, &link->error);
    else
        result =
            resp_handshake_step(link->config, &link->resp, reply, &link->handshake, &link->error);
    if (result == OP_FAILED) fail(link);
    if (result != OP_OK) return;

    stop_race(link);
    link->state = LINK_READY;
    link->resp.action = NULL;
    link->error.code = PAWL_OK;
}

/* --- sending --- */

static uint64_t output_end(const struct resp_link *link) {
    return link->resp.bytes_sent + link->resp.out_used;
}

void resp_link_join_handshake(struct resp_link *link) {
    link->handshake_end = output_end(link);
}

static bool reserve_pending(struct resp_link *link) {
    if (link->n_pending < link->capacity) return true;

    size_t capacity = link->capacity ? 2 * link->capacity : INITIAL_CAPACITY;
    struct resp_pending *pending = realloc(link->pending, capacity * sizeof *pending);
    if (!pending) return false;

    /* Move the entries that had wrapped around. */
    memcpy(pending + link->capacity, pending, link->first_pending * sizeof *pending);
    link->pending = pending;
    link->capacity = capacity;
    return true;
}

/* Records the handler of the command that has just been appended. */
static bool add_pending(struct resp_link *link, resp_handler_fn *handler, void *data) {
    if (!reserve_pending(link)) link->resp.out_of_memory = true;
    if (link->resp.out_of_memory) {
        error_set(&link->error, PAWL_EINTERNAL, link->name, "out of memory");
        return false; /* The next flush closes the link, and sends nothing. */
    }

    assert(link->n_pending < link->capacity);
    size_t last = (link->first_pending + link->n_pending++) % link->capacity;
    link->pending[last] = (struct resp_pending){handler, data, output_end(link)};
    return true;
}

bool resp_link_send(struct resp_link *link, const struct resp_args *args, resp_handler_fn *handler,
                    void *data) {
    if (link->state == LINK_CLOSED) return false;

    resp_append(&link->resp, args);
    return add_pending(link, handler, data);
}

bool resp_link_send_argv(struct resp_link *link, const char *const argv[], resp_handler_fn *handler,
                         void *data) {
    struct resp_args args;
    resp_args_from_argv(&args, argv);
    return resp_link_send(link, &args, handler, data);
}

bool resp_link_send_command(struct resp_link *link, const struct resp_command *command,
                            bool force_source, resp_handler_fn *handler, void *data) {
    unsigned script_bit = command->script ? command->script->bit : 0;
    if (link->state == LINK_CLOSED) return false;

    resp_append_command(&link->resp, command, force_source || !(link->loaded_scripts & script_bit));
    link->loaded_scripts |= script_bit;
    return add_pending(link, handler, data);
}

static size_t sendable_bytes(const struct resp_link *link) {
    if (link->state == LINK_READY) return link->resp.out_used;
    if (link->state == LINK_HANDSHAKE) return (size_t)(link->handshake_end - link->resp.bytes_sent);
    return 0;
}

bool resp_link_flush(struct resp_link *link) {
    if (link->state == LINK_CLOSED) return false;
    if (link->resp.out_of_memory) return fail_out_of_memory(link);

    size_t size = sendable_bytes(link);
    return size == 0 || resp_send(&link->resp, size, &link->error) != OP_FAILED || fail(link);
}

/* --- receiving --- */

static bool is_message(const redisReply *reply) {
    return reply->type == REDIS_REPLY_ARRAY && reply->elements == 3 && reply->element[0]->str &&
           reply->element[2]->str && strcmp(reply->element[0]->str, "message") == 0;
}

static void complete_first_command(struct resp_link *link, struct resp_outcome *outcome) {
    struct resp_pending command = link->pending[link->first_pending];
    link->first_pending = (link->first_pending + 1) % link->capacity;
    link->n_pending--;

    if (resp_reply_has_code(outcome->reply, "NOSCRIPT")) link->loaded_scripts = 0;
    if (command.handler) command.handler(outcome, command.data);
}

static void dispatch_reply(struct resp_link *link, redisReply *reply) {
    struct resp_outcome outcome = {.link = link, .reply = reply, .sent = true};

    if (link->state == LINK_HANDSHAKE) {
        continue_handshake(link, reply);
    } else if (link->on_message && is_message(reply)) {
        link->on_message(&outcome, link->message_data);
    } else if (link->n_pending) {
        complete_first_command(link, &outcome);
    } else {
        resp_set_error(&link->resp, PAWL_EUNREACHABLE, "the server sent an unexpected reply",
                       &link->error);
        fail(link);
    }
    resp_free_reply(&outcome.reply);
}

/* Some proxies close the connection at a command that they do not support. This records a hang-up
 * early in the handshake, and adds the likely command to the error. */
static void note_hang_up(struct resp_link *link) {
    struct resp_handshake *handshake = &link->handshake;
    if (link->state != LINK_HANDSHAKE || handshake->role == RESP_SENTINEL) return;
    handshake->hung_up = handshake->next <= RESP_STEP_SERVER;

    const char *advice = NULL;
    if (link->config->db) advice = "SELECT";
    if (link->config->requires_identity) advice = "INFO, which Redlock needs";
    if (!handshake->hung_up || !advice) return;

    size_t used = strlen(link->error.message);
    snprintf(link->error.message + used, sizeof link->error.message - used,
             "; a proxy may not support %s", advice);
}

/* Stops without a final recv() once the input is used up. The next poll reports any more. */
static void read_replies(struct resp_link *link) {
    do {
        redisReply *reply = NULL;
        enum op_result result = resp_poll_reply(&link->resp, &reply, &link->error);
        if (result == OP_FAILED) {
            note_hang_up(link);
            fail(link);
        }
        if (result != OP_OK) return;

        dispatch_reply(link, reply);
    } while (link->state >= LINK_HANDSHAKE && resp_has_buffered(&link->resp));
}

bool resp_link_process(struct resp_link *link) {
    if (link->state >= LINK_HANDSHAKE) read_replies(link);
    if (link->race) continue_race(link);
    if (link->state == LINK_TLS_HANDSHAKE) continue_tls(link);
    return resp_link_flush(link);
}

/* --- waiting --- */

void resp_link_wait_set(const struct resp_link *link, struct wait_set *set) {
    if (link->race) tcp_race_wait_set(link->race, set);

    if (link->state == LINK_CLOSED)
        wait_set_add(set, -1, 0);
    else if (link->state == LINK_TLS_HANDSHAKE)
        wait_set_add(set, link->resp.fd, (short)link->resp.events);
    else if (link->state != LINK_CONNECTING)
        wait_set_add(set, link->resp.fd,
                     sendable_bytes(link) ? POLLER_READ | POLLER_WRITE : POLLER_READ);
}

bool resp_link_is_busy(const struct resp_link *link) {
    return link->state != LINK_CLOSED && (link->state != LINK_READY || link->n_pending > 0);
}

bool resp_link_process_ready(struct resp_link *link, const struct wait_set *ready) {
    if (link->state == LINK_CLOSED) return false;
    if (!ready || link->race) return resp_link_process(link);

    const struct poll_entry *entry = wait_set_find(ready, link->resp.fd);
    bool may_be_ready = entry ? entry->revents != 0 : resp_link_is_busy(link);
    return !may_be_ready || resp_link_process(link);
}

void resp_link_explain_timeout(const struct resp_link *link, int64_t waited_ns, pawl_error *error) {
    if (link->state == LINK_CONNECTING) {
        tcp_race_explain_timeout(link->race, error);
    } else if (link->state == LINK_TLS_HANDSHAKE) {
        tls_timeout_error(&link->config->tls_options, link->name, error);
    } else {
        char reason[80];
        snprintf(reason, sizeof reason, "the server did not reply in time (%.1f s)",
                 (double)waited_ns / NS_PER_S);
        resp_set_error(&link->resp, PAWL_EUNREACHABLE, reason, error);
    }
}

static bool step_link(void *link, const struct wait_set *ready, struct wait_set *next) {
    if (ready)
        resp_link_process_ready(link, ready);
    else
        resp_link_flush(link);

    resp_link_wait_set(link, next);
    return !resp_link_is_busy(link);
}

bool resp_link_wait(struct resp_link *link, struct deadline deadline) {
    int64_t start_ns = clock_now_ns();
    int code = drive(step_link, link, deadline);
    if (code == PAWL_OK) return link->state == LINK_READY;

    if (code == PAWL_ECANCELLED)
        resp_set_error(&link->resp, code, "cancelled", &link->error);
    else
        resp_link_explain_timeout(link, clock_now_ns() - start_ns, &link->error);
    resp_link_close(link, CLOSE_ABORT);
    return false;
}

void resp_store_reply(struct resp_outcome *outcome, void *data) {
    *(redisReply **)data = outcome->reply;
    outcome->reply = NULL;
}
