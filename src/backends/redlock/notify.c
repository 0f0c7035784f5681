/* Each client subscribes to its own channel on every instance. On a release, each instance notifies
 * the first waiter in its queue. The waiter retries as soon as a quorum has notified it, or shortly
 * after the first notification. Waiters also poll, so a lost notification only causes a delay.
 *
 * If an instance is missing, the notifier closes itself after a few seconds. The core then reopens
 * it, which subscribes on all instances that are reachable at that time. */
#include "backends/redlock/notify.h"
#include "backends/redlock/conn.h"
#include "backends/redlock/errors.h"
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
    notify_wake_fn *wake; /* NULL until the first read */
    void *wake_data;
};

static resp_handler_fn on_message;

static void free_notifier(struct redlock_notifier *notifier, bool forked) {
    if (notifier->conn) redlock_disconnect(notifier->conn, forked ? CLOSE_FORKED : CLOSE_NORMAL);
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
    redisReply *replies[NODES_MAX] = {0};
    char channel[INTERNAL_KEY_SIZE + RESP_CLIENT_ID_LEN];

    for (int i = 0; i < backend->node_count; i++) {
        conn->nodes[i].link.on_message = on_message;
        conn->nodes[i].link.message_data = notifier;
    }

    redlock_set_action(conn, "subscribe to lock notifications", "");
    resp_arg_string(&call.args, "SUBSCRIBE");
    strcpy(stpcpy(channel, backend->channel_prefix), backend->client_id);
    resp_arg_string(&call.args, channel);
    redlock_run(conn, &call, redlock_all_nodes(conn), backend->quorum, deadline, replies);

    int subscribed = 0;
    for (int i = 0; i < backend->node_count; i++) {
        struct redlock_node *node = &conn->nodes[i];
        redisReply *reply = replies[i];
        if (!reply) continue;

        if (reply->type == REDIS_REPLY_ERROR) {
            fanout_record_bad_reply(&conn->fanout, i, reply);
        } else if (watch_fd(notifier, node->link.resp.fd, i)) {
            resp_enable_keepalive(&node->link.resp);
            subscribed++;
        }
        freeReplyObject(reply);
    }

    if (subscribed < backend->node_count)
        notifier->reopen_at_ns = clock_after_ms(clock_now_ns(), REOPEN_DELAY_MS);
    if (subscribed >= backend->quorum) return OP_OK;
    redlock_report_failure(conn, subscribed, error);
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
        free_notifier(notifier, false);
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

static void handle_message(struct redlock_notifier *notifier, int sender, const char *message) {
    unsigned char waiter[OWNER_BYTES];
    if (!parse_waiter(message, waiter)) return;

    int64_t now = clock_now_ns();
    struct wakeup *wakeup = find_or_add_wakeup(notifier, waiter, now);
    if (!wakeup) {
        notifier->wake(waiter, notifier->wake_data);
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
        notifier->wake(waiter, notifier->wake_data);
    }
}

static void deliver_due_wakeups(struct redlock_notifier *notifier) {
    int64_t now = clock_now_ns();
    uint64_t ticks;
    if (read(notifier->timer_fd, &ticks, sizeof ticks) < 0) return;

    for (size_t i = 0; i < notifier->count; i++) {
        struct wakeup *wakeup = &notifier->wakeups[i];
        if (wakeup->delivered || wakeup->due_ns > now) continue;
        wakeup->delivered = true;
        notifier->wake(wakeup->waiter, notifier->wake_data);
    }
}

static void on_message(struct resp_outcome *outcome, void *data) {
    struct redlock_notifier *notifier = data;

    if (notifier->wake)
        handle_message(notifier, redlock_node_index(notifier->conn, outcome->link),
                       outcome->reply->element[2]->str);
}

static void read_messages(struct redlock_notifier *notifier, int i) {
    struct resp_link *link = &notifier->conn->nodes[i].link;
    if (resp_link_process(link)) return;

    error_copy(fanout_error(&notifier->conn->fanout, i), &link->error);
    notifier->reopen_at_ns = clock_after_ms(clock_now_ns(), REOPEN_DELAY_MS);
}

enum op_result redlock_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                   pawl_error *error) {
    struct redlock_notifier *notifier = backend->notifier;
    if (!notifier) return OP_OK;

    notifier->wake = wake;
    notifier->wake_data = data;

    struct epoll_event events[NODES_MAX + 1];
    int n = epoll_wait(notifier->epoll_fd, events, NODES_MAX + 1, 0);
    for (int i = 0; i < n; i++) {
        if (events[i].data.u32 == TIMER_EVENT)
            deliver_due_wakeups(notifier);
        else
            read_messages(notifier, (int)events[i].data.u32);
    }

    int connected = 0;
    for (int i = 0; i < backend->node_count; i++)
        connected += node_is_ready(&notifier->conn->nodes[i]);

    if (connected < backend->quorum) {
        redlock_report_failure(notifier->conn, connected, error);
    } else if (clock_now_ns() >= notifier->reopen_at_ns) {
        error_set(error, PAWL_EUNREACHABLE, NULL, "an instance was unreachable; subscribing again");
    } else {
        arm_timer(notifier);
        return OP_OK;
    }
    redlock_notify_close(backend, false);
    return OP_FAILED;
}
