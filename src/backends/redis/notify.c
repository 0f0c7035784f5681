/* Wakes waiters when a script publishes to this client's channel. Notifications are only hints. A
 * waiter that misses one retries on its own timer.
 *
 * The notifier's epoll descriptor combines the subscribed socket, a timer for scheduled retries and
 * an eventfd that signals a change of primary. */
#include "backends/redis/conn.h"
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

struct scheduled_retry {
    int64_t at_ns;
    unsigned char owner[REQUEST_ID_BYTES];
};

struct notifier {
    struct resp_link link;
    int epoll_fd;
    int timer_fd;
    uint64_t server;  /* A hash of the server's run ID. */
    int64_t armed_ns; /* When the timer fires, or INT64_MAX. */
    /* An unsorted array with one entry for each lock that this client is next in line for. */
    struct scheduled_retry *retries;
    size_t n_retries;
    size_t capacity;
};

/* Computes FNV-1a. Never returns 0, which means that no server has been seen. */
static uint64_t hash_run_id(const char *run_id) {
    uint64_t value = UINT64_C(14695981039346656037);
    for (; *run_id; run_id++)
        value = (value ^ (unsigned char)*run_id) * UINT64_C(1099511628211);
    return value ? value : 1;
}

void redis_notify_set_server(struct backend *backend, const char *run_id) {
    uint64_t server = hash_run_id(run_id);
    int server_changed_fd = backend->server_changed_fd;
    if (atomic_exchange(&backend->latest_server, server) == server || server_changed_fd < 0) return;

    eventfd_write(server_changed_fd, 1);
    atomic_store(&backend->server_changed, true);
}

static bool watch_fd(struct notifier *notifier, int fd) {
    struct epoll_event event = {.events = EPOLLIN};
    return epoll_ctl(notifier->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

static void free_notifier(struct notifier *notifier, bool quiet) {
    resp_link_close(&notifier->link, quiet ? CLOSE_FORKED : CLOSE_NORMAL);
    if (notifier->epoll_fd >= 0) close(notifier->epoll_fd);
    if (notifier->timer_fd >= 0) close(notifier->timer_fd);
    free(notifier->retries);
    free(notifier);
}

/* The subscription must be active before a waiter joins a queue, or a message could be missed. */
static enum op_result subscribe(struct notifier *notifier, const char *channel,
                                struct deadline deadline, pawl_error *error) {
    AUTO_REPLY reply = NULL;
    notifier->link.resp.action = "subscribe to notifications";
    notifier->link.resp.name = "";
    resp_append_argv(&notifier->link.resp, (const char *const[]){"SUBSCRIBE", channel, NULL});
    if (resp_flush(&notifier->link.resp, deadline, error) != OP_OK) return OP_FAILED;
    if (resp_read_reply(&notifier->link.resp, deadline, &reply, error) != OP_OK) return OP_FAILED;
    if (reply->type == REDIS_REPLY_ERROR) {
        resp_map_error(&notifier->link.resp, reply->str, error);
        return OP_FAILED;
    }
    return OP_OK;
}

enum op_result redis_notify_open(struct backend *backend, struct deadline deadline,
                                 pawl_error *error) {
    struct notifier *notifier = calloc(1, sizeof *notifier);
    struct sentinel_watch watch = {.link.state = LINK_CLOSED};
    char channel[RESP_PREFIX_MAX + sizeof RESP_CHANNEL_TAG + RESP_CLIENT_ID_LEN];
    if (!notifier) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    snprintf(channel, sizeof channel, "%s%s%s", backend->config.prefix, RESP_CHANNEL_TAG,
             backend->client_id);
    notifier->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    notifier->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK);
    enum op_result result = OP_FAILED;
    if (backend->server_changed_fd < 0)
        backend->server_changed_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (notifier->epoll_fd < 0 || notifier->timer_fd < 0 || backend->server_changed_fd < 0)
        error_errno(error, PAWL_EINTERNAL, NULL,
                    "cannot create the file descriptors for notifications");
    else
        result = redis_connect_primary(backend, deadline, &notifier->link, &watch, error);
    resp_link_close(&watch.link, CLOSE_NORMAL);
    if (result == OP_OK) result = subscribe(notifier, channel, deadline, error);
    if (result == OP_OK &&
        (!watch_fd(notifier, notifier->link.resp.fd) || !watch_fd(notifier, notifier->timer_fd) ||
         !watch_fd(notifier, backend->server_changed_fd))) {
        error_errno(error, PAWL_EINTERNAL, NULL,
                    "cannot add the notification descriptors to epoll");
        result = OP_FAILED;
    }

    if (result != OP_OK) {
        free_notifier(notifier, true);
        return result;
    }

    redis_notify_close(backend, false);
    resp_enable_keepalive(&notifier->link.resp);
    notifier->server = hash_run_id(notifier->link.handshake.run_id);
    notifier->armed_ns = INT64_MAX;
    backend->notifier = notifier;
    return OP_OK;
}

int redis_notify_fd(struct backend *backend) {
    return backend->notifier ? backend->notifier->epoll_fd : -1;
}

void redis_notify_close(struct backend *backend, bool forked) {
    if (backend->notifier) free_notifier(backend->notifier, forked);
    backend->notifier = NULL;
}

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
    int64_t now = clock_now_ns(), next_ns = INT64_MAX;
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

enum op_result redis_notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                                 pawl_error *error) {
    struct notifier *notifier = backend->notifier;
    eventfd_t n_changes;
    if (!notifier) return OP_OK;
    if (atomic_exchange(&backend->server_changed, false) &&
        eventfd_read(backend->server_changed_fd, &n_changes) == 0 &&
        backend->latest_server != notifier->server) {
        error_set(error, PAWL_EUNREACHABLE, notifier->link.resp.node, "%s is no longer the primary",
                  notifier->link.resp.node);
        redis_notify_close(backend, false);
        return OP_FAILED;
    }

    run_due_retries(notifier, wake, data);
    do {
        AUTO_REPLY reply = NULL;
        enum op_result result = resp_poll_reply(&notifier->link.resp, &reply, error);
        if (result == OP_REJECTED) return OP_OK;
        if (result == OP_FAILED) {
            redis_notify_close(backend, false);
            return OP_FAILED;
        }
        if (reply->type == REDIS_REPLY_ARRAY && reply->elements == 3 && reply->element[2]->str)
            handle_message(notifier, reply->element[2]->str, wake, data);
    } while (resp_has_buffered(&notifier->link.resp));
    return OP_OK;
}
