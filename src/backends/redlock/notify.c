/* Each client subscribes to its own channel on every instance. On a release, each instance notifies
 * the first waiter in its queue. The waiter retries as soon as a quorum has notified it, or shortly
 * after the first notification. Waiters also poll, so a lost notification only causes a delay.
 *
 * If an instance is missing, the notifier closes itself after a few seconds. The core then reopens
 * it, which subscribes on all instances that are reachable at that time. */
#include "backends/redlock/notify.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
#include "backends/redlock/fanout.h"
#include "backends/redlock/keys.h"
#include "os/clock.h"
#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define QUORUM_WAIT_MS 60
#define WAKEUP_RETENTION_MS 5000
#define REOPEN_DELAY_MS 5000
#define INITIAL_CAPACITY 16
#define TIMER_EVENT NODES_MAX /* the other epoll events carry a node index */

/* A notification is "g RELEASED_OWNER WAITING_OWNER". */
#define MESSAGE_RELEASED_OFFSET 2
#define MESSAGE_WAITER_OFFSET (MESSAGE_RELEASED_OFFSET + RESP_OWNER_LEN + 1)
#define MESSAGE_LEN (MESSAGE_WAITER_OFFSET + RESP_OWNER_LEN)

/* The notifications that one waiter has received about the latest release. */
struct wakeup {
    unsigned char waiter[OWNER_BYTES];
    char released_owner[RESP_OWNER_LEN];
    node_set senders;
    bool delivered;
    int64_t due_ns;
};

struct redlock_notifier {
    struct backend_conn *conn;
    int epoll_fd;
    int timer_fd;
    int64_t reopen_at_ns; /* INT64_MAX while all instances are subscribed */
    struct wakeup *wakeups;
    size_t count;
    size_t capacity;
};

static void free_notifier(struct redlock_notifier *notifier, bool quiet) {
    if (notifier->conn) redlock_disconnect(notifier->conn, quiet);
    if (notifier->epoll_fd >= 0) close(notifier->epoll_fd);
    if (notifier->timer_fd >= 0) close(notifier->timer_fd);
    free(notifier->wakeups);
    free(notifier);
}

static bool watch_fd(struct redlock_notifier *notifier, int fd, int id) {
    struct epoll_event event = {.events = EPOLLIN, .data.u32 = (uint32_t)id};
    return epoll_ctl(notifier->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

/* A quorum must confirm the subscription before any waiter joins a queue. */
static enum op_result subscribe(struct redlock_notifier *notifier, struct deadline deadline,
                                pawl_error *error) {
    struct backend_conn *conn = notifier->conn;
    const struct backend *backend = conn->backend;
    struct fanout_request call = {0};
    char channel[INTERNAL_KEY_SIZE];

    redlock_set_action(conn, "subscribe to lock notifications", "");
    resp_arg_string(&call.args, "SUBSCRIBE");
    resp_arg_string(&call.args, keys_channel(&backend->config, backend->client_id, channel));
    fanout_start(conn, &call, redlock_all_nodes(conn), 0, deadline);

    int subscribed = 0;
    redisReply *reply;
    int i;
    while ((reply = fanout_next(conn, &i))) {
        struct redlock_node *node = &conn->nodes[i];
        if (reply->type == REDIS_REPLY_ERROR) {
            redlock_record_bad_reply(conn, i, reply);
        } else if (watch_fd(notifier, node->resp.fd, i)) {
            resp_enable_keepalive(&node->resp);
            subscribed++;
        }
        freeReplyObject(reply);
    }

    if (subscribed < backend->node_count)
        notifier->reopen_at_ns = clock_after_ms(clock_now_ns(), REOPEN_DELAY_MS);
    if (subscribed >= backend->quorum) return OP_OK;
    redlock_report_no_quorum(conn, subscribed, error);
    return OP_FAILED;
}

static void arm_timer(struct redlock_notifier *notifier) {
    int64_t next_ns = notifier->reopen_at_ns;
    for (size_t i = 0; i < notifier->count; i++)
        if (!notifier->wakeups[i].delivered)
            next_ns = min_i64(next_ns, notifier->wakeups[i].due_ns);
    clock_arm_timer(notifier->timer_fd, next_ns);
}

enum op_result redlock_notify_open(struct backend *backend, struct deadline deadline,
                                   pawl_error *error) {
    struct redlock_notifier *notifier = calloc(1, sizeof *notifier);
    if (!notifier) return redlock_out_of_memory(error);

    notifier->reopen_at_ns = INT64_MAX;
    notifier->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    notifier->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);

    enum op_result result = OP_FAILED;
    if (notifier->epoll_fd < 0 || notifier->timer_fd < 0 ||
        !watch_fd(notifier, notifier->timer_fd, TIMER_EVENT))
        error_errno(error, PAWL_EINTERNAL, NULL, "cannot create descriptors for notifications");
    else
        result = redlock_connect(backend, deadline, &notifier->conn, error);
    if (result == OP_OK) result = subscribe(notifier, deadline, error);
    if (result != OP_OK) {
        free_notifier(notifier, true);
        return result;
    }

    arm_timer(notifier);
    redlock_notify_close(backend, false);
    backend->notifier = notifier;
    return OP_OK;
}

int redlock_notify_fd(struct backend *backend) {
    return backend->notifier ? backend->notifier->epoll_fd : -1;
}

void redlock_notify_close(struct backend *backend, bool forked) {
    if (backend->notifier) free_notifier(backend->notifier, forked);
    backend->notifier = NULL;
}

static bool parse_waiter(const char *message, unsigned char ret[OWNER_BYTES]) {
    if (strlen(message) != MESSAGE_LEN || message[0] != MESSAGE_RELEASED) return false;

    const char *hex = message + MESSAGE_WAITER_OFFSET + RESP_CLIENT_ID_LEN;
    for (int i = 0; i < OWNER_BYTES; i++) {
        char pair[3] = {hex[2 * i], hex[2 * i + 1], 0};
        if (!isxdigit((unsigned char)pair[0]) || !isxdigit((unsigned char)pair[1])) return false;
        ret[i] = (unsigned char)strtoul(pair, NULL, 16);
    }
    return true;
}

static void remove_old_wakeups(struct redlock_notifier *notifier, int64_t now) {
    for (size_t i = 0; i < notifier->count;) {
        struct wakeup *wakeup = &notifier->wakeups[i];
        if (wakeup->delivered && now - wakeup->due_ns > WAKEUP_RETENTION_MS * NS_PER_MS)
            *wakeup = notifier->wakeups[--notifier->count];
        else
            i++;
    }
}

/* Returns NULL if allocation fails. */
static struct wakeup *find_or_add_wakeup(struct redlock_notifier *notifier,
                                         const unsigned char waiter[OWNER_BYTES], int64_t now) {
    for (size_t i = 0; i < notifier->count; i++)
        if (memcmp(notifier->wakeups[i].waiter, waiter, OWNER_BYTES) == 0)
            return &notifier->wakeups[i];

    remove_old_wakeups(notifier, now);
    if (notifier->count == notifier->capacity) {
        size_t capacity = notifier->capacity ? 2 * notifier->capacity : INITIAL_CAPACITY;
        struct wakeup *wakeups = realloc(notifier->wakeups, capacity * sizeof *wakeups);
        if (!wakeups) return NULL;
        notifier->wakeups = wakeups;
        notifier->capacity = capacity;
    }

    struct wakeup *wakeup = &notifier->wakeups[notifier->count++];
    memset(wakeup, 0, sizeof *wakeup);
    memcpy(wakeup->waiter, waiter, OWNER_BYTES);
    return wakeup;
}

static void handle_message(struct redlock_notifier *notifier, int sender, const char *message,
                           notify_wake_fn *wake, void *data) {
    unsigned char waiter[OWNER_BYTES];
    if (!parse_waiter(message, waiter)) return;

    int64_t now = clock_now_ns();
    struct wakeup *wakeup = find_or_add_wakeup(notifier, waiter, now);
    if (!wakeup) {
        wake(waiter, data);
        return;
    }

    const char *released_owner = message + MESSAGE_RELEASED_OFFSET;
    if (memcmp(wakeup->released_owner, released_owner, RESP_OWNER_LEN) != 0) {
        memcpy(wakeup->released_owner, released_owner, RESP_OWNER_LEN);
        wakeup->senders = 0;
        wakeup->delivered = false;
        wakeup->due_ns = clock_after_ms(now, QUORUM_WAIT_MS);
    }
    if (node_set_has(wakeup->senders, sender)) return;

    wakeup->senders |= node_set_of(sender);
    if (node_set_count(wakeup->senders) == notifier->conn->backend->quorum) {
        wakeup->delivered = true;
        wake(waiter, data);
    }
}

static void deliver_due_wakeups(struct redlock_notifier *notifier, notify_wake_fn *wake,
                                void *data) {
    int64_t now = clock_now_ns();
    uint64_t ticks;
    if (read(notifier->timer_fd, &ticks, sizeof ticks) < 0) return;

    for (size_t i = 0; i < notifier->count; i++) {
        struct wakeup *wakeup = &notifier->wakeups[i];
        if (wakeup->delivered || wakeup->due_ns > now) continue;
        wakeup->delivered = true;
        wake(wakeup->waiter, data);
    }
}

static void read_messages(struct redlock_notifier *notifier, int i, notify_wake_fn *wake,
                          void *data) {
    struct redlock_node *node = &notifier->conn->nodes[i];

    while (node->resp.fd >= 0) {
        AUTO_REPLY reply = NULL;
        enum op_result result = resp_poll_reply(&node->resp, &reply, &node->error);
        if (result == OP_REJECTED) return;

        if (result == OP_FAILED) {
            node_close(node, true);
            notifier->reopen_at_ns = clock_after_ms(clock_now_ns(), REOPEN_DELAY_MS);
        } else if (reply->type == REDIS_REPLY_ARRAY && reply->elements == 3 &&
                   reply->element[2]->str) {
            handle_message(notifier, i, reply->element[2]->str, wake, data);
        }
    }
}

enum op_result redlock_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                   pawl_error *error) {
    struct redlock_notifier *notifier = backend->notifier;
    if (!notifier) return OP_OK;

    struct epoll_event events[NODES_MAX + 1];
    int n = epoll_wait(notifier->epoll_fd, events, NODES_MAX + 1, 0);
    for (int i = 0; i < n; i++) {
        if (events[i].data.u32 == TIMER_EVENT)
            deliver_due_wakeups(notifier, wake, data);
        else
            read_messages(notifier, (int)events[i].data.u32, wake, data);
    }

    int connected = 0;
    for (int i = 0; i < backend->node_count; i++)
        connected += notifier->conn->nodes[i].resp.fd >= 0;

    if (connected < backend->quorum) {
        redlock_report_no_quorum(notifier->conn, connected, error);
    } else if (clock_now_ns() >= notifier->reopen_at_ns) {
        error_set(error, PAWL_EUNREACHABLE, NULL, "an instance was unreachable; subscribing again");
    } else {
        arm_timer(notifier);
        return OP_OK;
    }
    redlock_notify_close(backend, false);
    return OP_FAILED;
}
