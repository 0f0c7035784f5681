#include "lab/harness/proxy.h"
#include "base/list.h"
#include "lab/harness/server.h"
#include "lab/harness/socket_owner.h"
#include "os/clock.h"
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#define MAX_PAIRS 512
#define MAX_REQUEST 8192

struct chunk {
    LIST_LINK(chunk) link;
    int64_t due_ns;
    size_t size;
    size_t sent;
    char data[];
};

/* One direction of a connection. */
struct stream {
    int from;
    int to;
    LIST_OF(chunk) chunks;
    bool ended; /* `from` has reached EOF */
};

struct pair {
    int client; /* -1: the slot is free */
    int server; /* -1: the connection is half-open */
    bool frozen;
    struct stream streams[2];
};

struct proxy {
    pthread_t thread;
    pthread_mutex_t mutex;
    int listener;
    int wake_fd;
    int port;
    int server_port;
    bool stop;
    bool frozen;
    bool refuse;
    bool drop[2];
    int64_t latency_ns[2];
    int64_t delay_ms[2];
    int64_t bytes[2];
    int connections;
    pid_t frozen_pid;
    uint32_t frozen_source;
    char request[MAX_REQUEST];
    size_t request_size;
    int used_pairs; /* all slots from this index on are free */
    struct pair pairs[MAX_PAIRS];
};

static bool is_frozen_client(const struct proxy *proxy, int fd) {
    if (proxy->frozen_pid) return socket_peer_is_process(fd, proxy->frozen_pid);

    struct sockaddr_in peer = {0};
    socklen_t size = sizeof peer;
    return proxy->frozen_source && getpeername(fd, (struct sockaddr *)&peer, &size) == 0 &&
           ntohl(peer.sin_addr.s_addr) == proxy->frozen_source;
}

static void fail(const char *message) {
    fprintf(stderr, "proxy: %s: %s\n", message, strerror(errno));
    exit(1);
}

static void wake_thread(struct proxy *proxy) {
    eventfd_write(proxy->wake_fd, 1);
}

static int open_connection(const struct proxy *proxy) {
    int fd = server_connect(proxy->server_port);
    int on = 1;
    if (fd < 0) return -1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    fcntl(fd, F_SETFL, O_NONBLOCK);
    return fd;
}

static void free_chunks(struct stream *stream) {
    list_for_each_safe (chunk, &stream->chunks, link)
        free(chunk);
    list_reset(&stream->chunks);
}

static void reset_socket(int fd) {
    struct linger now = {.l_onoff = 1, .l_linger = 0};
    if (fd < 0) return;
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &now, sizeof now);
    close(fd);
}

static void close_pair(struct pair *pair, bool with_reset) {
    free_chunks(&pair->streams[0]);
    free_chunks(&pair->streams[1]);
    if (with_reset) {
        reset_socket(pair->client);
        reset_socket(pair->server);
    } else {
        close(pair->client);
        if (pair->server >= 0) close(pair->server);
    }
    pair->client = pair->server = -1;
}

static void accept_one(struct proxy *proxy) {
    int on = 1;
    int fd = accept4(proxy->listener, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
    if (fd < 0) return;
    if (proxy->refuse) {
        reset_socket(fd);
        return;
    }

    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    for (int i = 0; i < MAX_PAIRS; i++) {
        struct pair *pair = &proxy->pairs[i];
        if (pair->client >= 0) continue;
        int server = open_connection(proxy);
        if (server < 0) break;
        pair->client = fd;
        pair->server = server;
        pair->frozen = is_frozen_client(proxy, fd);
        pair->streams[PROXY_TO_SERVER] = (struct stream){.from = fd, .to = server};
        pair->streams[PROXY_TO_CLIENT] = (struct stream){.from = server, .to = fd};
        proxy->connections++;
        if (i >= proxy->used_pairs) proxy->used_pairs = i + 1;
        return;
    }
    reset_socket(fd);
}

/* Reads available data into the stream's queue. Returns false if the connection failed. */
static bool receive_data(struct proxy *proxy, struct stream *stream,
                         enum proxy_direction direction) {
    char data[65536];
    ssize_t n = recv(stream->from, data, sizeof data, 0);
    if (n < 0) return errno == EAGAIN || errno == EINTR;
    if (n == 0) {
        stream->ended = true;
        return true;
    }

    proxy->bytes[direction] += n;
    if (direction == PROXY_TO_SERVER && n <= MAX_REQUEST) {
        memcpy(proxy->request, data, (size_t)n);
        proxy->request_size = (size_t)n;
    }
    if (proxy->drop[direction]) return true;

    struct chunk *chunk = malloc(sizeof *chunk + (size_t)n);
    if (!chunk) fail("out of memory");

    int64_t due_ns =
        clock_after_ms(clock_now_ns() + proxy->latency_ns[direction], proxy->delay_ms[direction]);
    *chunk = (struct chunk){.due_ns = due_ns, .size = (size_t)n};
    memcpy(chunk->data, data, (size_t)n);
    list_append(&stream->chunks, chunk, link);
    return true;
}

/* Sends the queued data that is due. Returns false if the connection should be closed. */
static bool send_due_data(struct stream *stream) {
    int64_t now = clock_now_ns();
    for (struct chunk *chunk; (chunk = list_first(&stream->chunks)) && chunk->due_ns <= now;) {
        ssize_t n =
            send(stream->to, chunk->data + chunk->sent, chunk->size - chunk->sent, MSG_NOSIGNAL);
        if (n < 0 && errno != EAGAIN && errno != EINTR) return false;
        if (n > 0) chunk->sent += (size_t)n;
        if (chunk->sent < chunk->size) {
            chunk->due_ns = now + NS_PER_MS; /* the receiver's buffer is full */
            return true;
        }
        list_remove(&stream->chunks, chunk, link);
        free(chunk);
    }
    return !stream->ended || !list_is_empty(&stream->chunks);
}

static void serve(struct proxy *proxy, struct pair *pair, short client_events,
                  short server_events) {
    short events[2] = {client_events, server_events};

    /* On a half-open connection, discard the client's data until the client disconnects. */
    if (pair->server < 0) {
        char data[4096];
        ssize_t n = client_events ? recv(pair->client, data, sizeof data, 0) : 1;
        if (n == 0 || (n < 0 && errno != EAGAIN)) close_pair(pair, false);
        return;
    }

    for (enum proxy_direction direction = 0; direction < 2; direction++) {
        struct stream *stream = &pair->streams[direction];
        if ((events[direction] && !stream->ended && !receive_data(proxy, stream, direction)) ||
            !send_due_data(stream)) {
            close_pair(pair, false);
            return;
        }
    }
}

/* Fills the poll set and returns the time at which the next delayed chunk is due. */
static int64_t prepare_poll(struct proxy *proxy, struct pollfd *fds) {
    int64_t due = INT64_MAX;
    fds[0] = (struct pollfd){.fd = proxy->wake_fd, .events = POLLIN};
    fds[1] = (struct pollfd){.fd = proxy->listener, .events = POLLIN};

    for (int i = 0; i < proxy->used_pairs; i++) {
        struct pair *pair = &proxy->pairs[i];
        fds[2 + 2 * i] = fds[3 + 2 * i] = (struct pollfd){.fd = -1};
        if (pair->client < 0 || pair->frozen || proxy->frozen) continue;
        fds[2 + 2 * i] =
            (struct pollfd){.fd = pair->streams[0].ended ? -1 : pair->client, .events = POLLIN};
        if (pair->server < 0) continue;
        fds[3 + 2 * i] =
            (struct pollfd){.fd = pair->streams[1].ended ? -1 : pair->server, .events = POLLIN};
        for (int direction = 0; direction < 2; direction++) {
            const struct chunk *first = list_first(&pair->streams[direction].chunks);
            if (first && first->due_ns < due) due = first->due_ns;
        }
    }
    return due;
}

static void poll_precisely(struct pollfd *fds, int n, int64_t deadline_ns) {
    int64_t remaining_ns = max_i64(deadline_ns - clock_now_ns(), 0);
    struct timespec timeout = {remaining_ns / NS_PER_S, remaining_ns % NS_PER_S};
    ppoll(fds, (nfds_t)n, deadline_ns == INT64_MAX ? NULL : &timeout, NULL);
}

static void *proxy_main(void *data) {
    struct proxy *proxy = data;
    static _Thread_local struct pollfd fds[2 + 2 * MAX_PAIRS];
    prctl(PR_SET_TIMERSLACK, 1000UL); /* 1 us instead of 50 us */
    pthread_mutex_lock(&proxy->mutex);

    while (!proxy->stop) {
        eventfd_t drained;
        int64_t due = prepare_poll(proxy, fds);
        pthread_mutex_unlock(&proxy->mutex);
        poll_precisely(fds, 2 + 2 * proxy->used_pairs, due);
        pthread_mutex_lock(&proxy->mutex);
        if (fds[0].revents) eventfd_read(proxy->wake_fd, &drained);
        for (int i = 0; i < proxy->used_pairs && !proxy->frozen; i++)
            if (proxy->pairs[i].client >= 0 && !proxy->pairs[i].frozen)
                serve(proxy, &proxy->pairs[i], fds[2 + 2 * i].revents, fds[3 + 2 * i].revents);
        if (fds[1].revents) accept_one(proxy);
    }
    pthread_mutex_unlock(&proxy->mutex);
    return NULL;
}

struct proxy *proxy_start(int port) {
    struct proxy *proxy = calloc(1, sizeof *proxy);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    if (!proxy) fail("out of memory");

    for (int i = 0; i < MAX_PAIRS; i++)
        proxy->pairs[i].client = proxy->pairs[i].server = -1;
    proxy->server_port = port;
    proxy->wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    proxy->listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (proxy->wake_fd < 0 || proxy->listener < 0 ||
        bind(proxy->listener, (struct sockaddr *)&address, size) || listen(proxy->listener, 512) ||
        getsockname(proxy->listener, (struct sockaddr *)&address, &size))
        fail("cannot listen");

    proxy->port = ntohs(address.sin_port);
    pthread_mutex_init(&proxy->mutex, NULL);
    if (pthread_create(&proxy->thread, NULL, proxy_main, proxy)) fail("cannot start a thread");
    return proxy;
}

void proxy_stop(struct proxy *proxy) {
    if (!proxy) return;
    pthread_mutex_lock(&proxy->mutex);
    proxy->stop = true;
    wake_thread(proxy);
    pthread_mutex_unlock(&proxy->mutex);
    pthread_join(proxy->thread, NULL);
    for (int i = 0; i < MAX_PAIRS; i++)
        if (proxy->pairs[i].client >= 0) close_pair(&proxy->pairs[i], true);

    close(proxy->listener);
    close(proxy->wake_fd);
    free(proxy);
}

int proxy_port(const struct proxy *proxy) {
    return proxy->port;
}

#define LOCKED(statement)                                                                          \
    do {                                                                                           \
        pthread_mutex_lock(&proxy->mutex);                                                         \
        statement;                                                                                 \
        wake_thread(proxy);                                                                        \
        pthread_mutex_unlock(&proxy->mutex);                                                       \
    } while (0)

void proxy_set_latency(struct proxy *proxy, enum proxy_direction direction, int64_t ns) {
    LOCKED(proxy->latency_ns[direction] = ns);
}

void proxy_delay(struct proxy *proxy, enum proxy_direction direction, int64_t ms) {
    LOCKED(proxy->delay_ms[direction] = ms);
}

void proxy_drop(struct proxy *proxy, enum proxy_direction direction, bool on) {
    LOCKED(proxy->drop[direction] = on);
}

void proxy_freeze(struct proxy *proxy, bool on) {
    LOCKED(proxy->frozen = on);
}

static void freeze_clients(struct proxy *proxy, pid_t pid, uint32_t source) {
    proxy->frozen_pid = pid;
    proxy->frozen_source = source;
    for (struct pair *pair = proxy->pairs; pair < proxy->pairs + MAX_PAIRS; pair++)
        pair->frozen = pair->client >= 0 && is_frozen_client(proxy, pair->client);
}

static void half_open(struct proxy *proxy) {
    for (int i = 0; i < MAX_PAIRS; i++) {
        struct pair *pair = &proxy->pairs[i];
        if (pair->client < 0 || pair->server < 0) continue;
        free_chunks(&pair->streams[0]);
        free_chunks(&pair->streams[1]);
        close(pair->server);
        pair->server = -1;
    }
}

static void cut(struct proxy *proxy, bool refuse) {
    proxy->refuse = refuse;
    for (int i = 0; i < MAX_PAIRS; i++)
        if (proxy->pairs[i].client >= 0) close_pair(&proxy->pairs[i], true);
}

void proxy_freeze_process(struct proxy *proxy, pid_t pid) {
    LOCKED(freeze_clients(proxy, pid, 0));
}

void proxy_freeze_source(struct proxy *proxy, uint32_t address) {
    LOCKED(freeze_clients(proxy, 0, address));
}

void proxy_half_open(struct proxy *proxy) {
    LOCKED(half_open(proxy));
}

void proxy_cut(struct proxy *proxy, bool refuse) {
    LOCKED(cut(proxy, refuse));
}

void proxy_refuse(struct proxy *proxy, bool on) {
    LOCKED(proxy->refuse = on);
}

bool proxy_replay(struct proxy *proxy) {
    char request[MAX_REQUEST];
    char reply[4096];

    pthread_mutex_lock(&proxy->mutex);
    size_t size = proxy->request_size;
    memcpy(request, proxy->request, size);
    pthread_mutex_unlock(&proxy->mutex);

    int fd = size ? server_connect(proxy->server_port) : -1;
    if (fd < 0) return false;

    bool done = send(fd, request, size, MSG_NOSIGNAL) == (ssize_t)size &&
                recv(fd, reply, sizeof reply, 0) > 0;
    close(fd);
    return done;
}

int64_t proxy_bytes(struct proxy *proxy, enum proxy_direction direction) {
    int64_t n;
    LOCKED(n = proxy->bytes[direction]);
    return n;
}

int proxy_connections(struct proxy *proxy) {
    int n;
    LOCKED(n = proxy->connections);
    return n;
}
