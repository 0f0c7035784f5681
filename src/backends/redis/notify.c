/* Wakes waiters when a script publishes to this client's channel. Notifications are only hints. A
 * waiter that misses one retries on its own timer.
 *
 * The notifier subscribes on every primary that serves locks. PUBLISH counts only the subscribers
 * of its own node, and the scripts use that count to detect dead waiters. A cluster also forwards
 * each message to its other nodes, so a waiter is still woken after its slot has moved.
 *
 * The notifier's epoll descriptor combines the subscribed sockets, a timer for scheduled retries
 * and an eventfd that signals a change of primaries. */
#include "backends/redis/conn.h"
#include "backends/redis/race.h"
#include "base/map.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/timerfd.h>
#include <unistd.h>

#define INITIAL_RETRY_CAPACITY 16
#define MAX_EVENTS 16
#define RECENT_MESSAGES 1024
#define RESUBSCRIBE_NS (5 * NS_PER_S)

/* Tags of epoll events. Any other tag is the index of a link. */
enum { EVENT_TIMER = -1, EVENT_TOPOLOGY = -2 };

struct recent_message {
    uint64_t hash;
    const struct resp_link *first_link;
};

struct scheduled_retry {
    int64_t at_ns;
    unsigned char owner[REQUEST_ID_BYTES];
};

struct notifier {
    char channel[RESP_PREFIX_MAX + sizeof RESP_CHANNEL_TAG + RESP_CLIENT_ID_LEN];
    struct resp_link *links;
    size_t n_links;
    const struct resp_link *missing; /* A link that could not subscribe, or NULL. */
    int64_t resubscribe_ns;          /* When to start over because of it, or INT64_MAX. */
    struct recent_message recent[RECENT_MESSAGES]; /* A ring buffer. */
    size_t n_messages;
    notify_wake_fn *wake; /* Set during redis_notify_read(). */
    void *wake_data;
    int epoll_fd;
    int timer_fd;
    uint64_t primaries; /* See struct redis_topology. */
    int64_t armed_ns;   /* When the timer fires, or INT64_MAX. */
    /* An unsorted array with one entry for each lock that this client is next in line for. */
    struct scheduled_retry *retries;
    size_t n_retries;
    size_t capacity;
};

static void arm_timer(struct notifier *notifier, int64_t at_ns) {
    clock_arm_timer(notifier->timer_fd, at_ns);
    notifier->armed_ns = at_ns;
}

/* Leaves the timer armed, which saves a system call. */
static void cancel_retry(struct notifier *notifier, const unsigned char owner[REQUEST_ID_BYTES]) {
    for (size_t i = 0; i < notifier->n_retries; i++) {
        if (memcmp(notifier->retries[i].owner, owner, REQUEST_ID_BYTES) != 0) continue;

        notifier->retries[i] = notifier->retries[--notifier->n_retries];
        return;
    }
}

/* An allocation failure only delays the waiter until its periodic retry. */
static void schedule_retry(struct notifier *notifier, const unsigned char owner[REQUEST_ID_BYTES],
                           int64_t delay_ms) {
    cancel_retry(notifier, owner);
    if (notifier->n_retries == notifier->capacity) {
        size_t capacity = notifier->capacity ? notifier->capacity * 2 : INITIAL_RETRY_CAPACITY;
        struct scheduled_retry *retries = realloc(notifier->retries, capacity * sizeof *retries);
        if (!retries) return;

        notifier->retries = retries;
        notifier->capacity = capacity;
    }

    struct scheduled_retry *retry = &notifier->retries[notifier->n_retries++];
    retry->at_ns = clock_after_ms(clock_now_ns(), delay_ms + EXPIRY_MARGIN_MS);
    memcpy(retry->owner, owner, REQUEST_ID_BYTES);
    if (retry->at_ns < notifier->armed_ns) arm_timer(notifier, retry->at_ns);
}

static void run_due_retries(struct notifier *notifier, notify_wake_fn *wake, void *data) {
    int64_t now = clock_now_ns(), next_ns = notifier->resubscribe_ns;
    if (now < notifier->armed_ns) return;

    for (size_t i = 0; i < notifier->n_retries;) {
        if (notifier->retries[i].at_ns <= now) {
            struct scheduled_retry due = notifier->retries[i];
            notifier->retries[i] = notifier->retries[--notifier->n_retries];
            wake(due.owner, data);
            continue;
        }
        if (notifier->retries[i].at_ns < next_ns) next_ns = notifier->retries[i].at_ns;
        i++;
    }

    arm_timer(notifier, next_ns); /* Rearming also clears the timer's readable state. */
}

/* Decodes the request ID, which follows the client ID in an owner string. */
static bool parse_owner(const char *text, unsigned char ret[REQUEST_ID_BYTES]) {
    if (strlen(text) != RESP_OWNER_LEN) return false;

    for (int i = 0; i < REQUEST_ID_BYTES; i++) {
        const char *digits = text + RESP_CLIENT_ID_LEN + 2 * i;
        char pair[] = {digits[0], digits[1], '\0'};
        if (!isxdigit((unsigned char)pair[0]) || !isxdigit((unsigned char)pair[1])) return false;

        ret[i] = (unsigned char)strtoul(pair, NULL, 16);
    }
    return true;
}

static void handle_message(struct notifier *notifier, const char *text, notify_wake_fn *wake,
                           void *data) {
    unsigned char owner[REQUEST_ID_BYTES];
    const char *space = strrchr(text, ' ');
    if (!space || !parse_owner(space + 1, owner)) return;
    if (text[0] == MESSAGE_RETRY_NOW) {
        cancel_retry(notifier, owner);
        wake(owner, data);
    } else if (text[0] == MESSAGE_RETRY_AFTER) {
        long delay_ms = strtol(text + 1, NULL, 10);
        /* With a longer delay, the waiter's periodic retry comes first. */
        if (delay_ms >= 0 && delay_ms < MAX_RETRY_MS) schedule_retry(notifier, owner, delay_ms);
    }
}

/* Every link receives a copy of each message. Only the link that was first delivers it. */
static bool is_copy(struct notifier *notifier, const struct resp_link *link, const char *text) {
    if (notifier->n_links == 1) return false;

    uint64_t hash = map_hash(text, strlen(text));
    for (size_t i = 0; i < RECENT_MESSAGES; i++)
        if (notifier->recent[i].hash == hash) return notifier->recent[i].first_link != link;

    notifier->recent[notifier->n_messages++ % RECENT_MESSAGES] =
        (struct recent_message){hash, link};
    return false;
}

static void on_message(struct resp_outcome *outcome, void *data) {
    struct notifier *notifier = data;
    const char *text = outcome->reply->element[2]->str;
    if (notifier->wake && !is_copy(notifier, outcome->link, text))
        handle_message(notifier, text, notifier->wake, notifier->wake_data);
}

/* --- subscribing --- */

static void free_notifier(struct notifier *notifier, enum close_mode mode) {
    for (size_t i = 0; i < notifier->n_links; i++)
        resp_link_close(&notifier->links[i], mode);
    if (notifier->epoll_fd >= 0) close(notifier->epoll_fd);
    if (notifier->timer_fd >= 0) close(notifier->timer_fd);
    free(notifier->links);
    free(notifier->retries);
    free(notifier);
}

static void on_subscribed(struct resp_outcome *outcome, void *data) {
    (void)data;
    struct resp_link *link = outcome->link;
    if (!outcome->reply || outcome->reply->type != REDIS_REPLY_ERROR) return;

    link->resp.action = "subscribe to notifications";
    link->resp.name = "";
    resp_map_error(&link->resp, outcome->reply->str, &link->error);
    resp_link_close(link, CLOSE_NORMAL);
}

static void send_subscribe(struct resp_link *link, size_t index, void *data) {
    (void)index;
    struct notifier *notifier = data;
    const char *const argv[] = {"SUBSCRIBE", notifier->channel, NULL};

    link->on_message = on_message;
    link->message_data = notifier;
    resp_link_send_argv(link, argv, on_subscribed, NULL);
}

static bool out_of_memory(pawl_error *error) {
    error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return false;
}

/* Takes over the link of `conn`. */
static bool subscribe_on_primary(struct notifier *notifier, struct backend_conn *conn,
                                 struct deadline deadline, pawl_error *error) {
    struct resp_link *link = malloc(sizeof *link);
    if (!link) return out_of_memory(error);

    *link = conn->node->link;
    conn->node->link.state = LINK_CLOSED;
    notifier->links = link;
    notifier->n_links = 1;

    send_subscribe(link, 0, notifier);
    if (resp_link_wait(link, deadline)) return true;

    error_copy(error, &link->error);
    return false;
}

/* Succeeds if any node does, so that a dead node does not affect the waiters on the others. */
static bool subscribe_in_cluster(struct notifier *notifier, struct backend_conn *conn,
                                 struct deadline deadline, pawl_error *error) {
    struct redis_node **nodes;
    int n_nodes = redis_conn_nodes(conn, &nodes);
    struct url_host *hosts = calloc((size_t)n_nodes, sizeof *hosts);
    if (!hosts) return out_of_memory(error);

    size_t n = 0;
    for (int i = 0; i < n_nodes; i++) {
        struct redis_address *address = &nodes[i]->address;
        if (nodes[i]->serves_locks)
            hosts[n++] = (struct url_host){.host = address->host, .port = address->port};
    }

    const struct redis_race race = {
        .config = conn->config,
        .hosts = hosts,
        .n_hosts = n,
        .role = RESP_CLUSTER_NODE,
        .n_wanted = n,
        .prepare = send_subscribe,
        .data = notifier,
    };
    if (n > 0)
        notifier->links = redis_race_run(&race, deadline, error);
    else
        error_set(error, PAWL_EUNREACHABLE, NULL, "no cluster node owns the slot of '%s'",
                  conn->config->prefix);
    free(hosts);
    notifier->n_links = notifier->links ? n : 0;
    return notifier->links != NULL;
}

/* The subscription must be active before a waiter joins a queue, or a message could be missed. */
static bool subscribe(struct notifier *notifier, struct backend *backend, struct deadline deadline,
                      pawl_error *error) {
    struct backend_conn *conn;
    if (redis_connect(backend, deadline, &conn, error) != OP_OK) return false;

    struct redis_node **nodes;
    int n_nodes = redis_conn_nodes(conn, &nodes);
    notifier->primaries = redis_topology_hash(nodes, n_nodes);
    snprintf(notifier->channel, sizeof notifier->channel, "%s%s%s", conn->config->prefix,
             RESP_CHANNEL_TAG, backend->client_id);

    bool subscribed = conn->cluster ? subscribe_in_cluster(notifier, conn, deadline, error)
                                    : subscribe_on_primary(notifier, conn, deadline, error);
    redis_disconnect(conn, CLOSE_NORMAL);
    return subscribed;
}

static bool watch_fd(struct notifier *notifier, int fd, int tag, pawl_error *error) {
    struct epoll_event event = {.events = EPOLLIN, .data.u32 = (uint32_t)tag};
    bool created = notifier->epoll_fd >= 0 && fd >= 0;
    if (created && epoll_ctl(notifier->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0) return true;

    error_errno(error, PAWL_EINTERNAL, NULL,
                "cannot create the file descriptors for notifications");
    return false;
}

static bool create_descriptors(struct notifier *notifier, struct redis_topology *topology,
                               pawl_error *error) {
    notifier->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    notifier->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    if (topology->changed_fd < 0) topology->changed_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    return watch_fd(notifier, notifier->timer_fd, EVENT_TIMER, error) &&
           watch_fd(notifier, topology->changed_fd, EVENT_TOPOLOGY, error);
}

static bool watch_links(struct notifier *notifier, pawl_error *error) {
    for (size_t i = 0; i < notifier->n_links; i++) {
        struct resp_link *link = &notifier->links[i];
        if (link->state == LINK_CLOSED) {
            notifier->missing = link;
            continue;
        }

        resp_enable_keepalive(&link->resp);
        if (!watch_fd(notifier, link->resp.fd, (int)i, error)) return false;
    }

    notifier->resubscribe_ns = notifier->missing ? clock_now_ns() + RESUBSCRIBE_NS : INT64_MAX;
    arm_timer(notifier, notifier->resubscribe_ns);
    return true;
}

enum op_result redis_notify_open(struct backend *backend, struct deadline deadline,
                                 pawl_error *error) {
    struct notifier *notifier = calloc(1, sizeof *notifier);
    if (!notifier) {
        out_of_memory(error);
        return OP_FAILED;
    }

    if (!create_descriptors(notifier, &backend->topology, error) ||
        !subscribe(notifier, backend, deadline, error) || !watch_links(notifier, error)) {
        free_notifier(notifier, CLOSE_ABORT);
        return OP_FAILED;
    }

    redis_notify_close(backend, false);
    backend->notifier = notifier;
    return OP_OK;
}

int redis_notify_fd(struct backend *backend) {
    return backend->notifier ? backend->notifier->epoll_fd : -1;
}

void redis_notify_close(struct backend *backend, bool forked) {
    if (backend->notifier) free_notifier(backend->notifier, forked ? CLOSE_FORKED : CLOSE_NORMAL);
    backend->notifier = NULL;
}

/* --- reading --- */

/* Returns false if the notifier must subscribe again. */
static bool handle_event(struct notifier *notifier, struct redis_topology *topology, int tag,
                         pawl_error *error) {
    if (tag == EVENT_TIMER) {
        run_due_retries(notifier, notifier->wake, notifier->wake_data);
        if (clock_now_ns() < notifier->resubscribe_ns) return true;
        error_copy(error, &notifier->missing->error);
    } else if (tag == EVENT_TOPOLOGY) {
        eventfd_t n_changes;
        eventfd_read(topology->changed_fd, &n_changes);
        if (topology->primaries == notifier->primaries) return true;
        error_set(error, PAWL_EUNREACHABLE, NULL, "the locks have moved to another primary");
    } else {
        if (resp_link_process(&notifier->links[tag])) return true;
        error_copy(error, &notifier->links[tag].error);
    }
    return false;
}

enum op_result redis_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                 pawl_error *error) {
    struct notifier *notifier = backend->notifier;
    if (!notifier) return OP_OK;
    notifier->wake = wake;
    notifier->wake_data = data;

    struct epoll_event events[MAX_EVENTS];
    int n_events = epoll_wait(notifier->epoll_fd, events, MAX_EVENTS, 0);
    for (int i = 0; i < n_events; i++) {
        if (handle_event(notifier, &backend->topology, (int)events[i].data.u32, error)) continue;

        redis_notify_close(backend, false);
        return OP_FAILED;
    }
    return OP_OK;
}
