#include "bench/c/proxy.h"
#include "base/list.h"
#include "bench/c/service.h"
#include "os/clock.h"
#include <err.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

enum { MAX_STREAMS = 4096 };

struct chunk {
    LIST_LINK(chunk) link;
    int64_t due_ns;
    size_t size;
    size_t sent;
    char data[];
};

/* One direction of a connection. Stream i has the requests if i is even, and i ^ 1 is its reverse.
 */
struct stream {
    int from; /* -1: unused */
    LIST_OF(chunk) chunks;
    bool ended; /* `from` has reached EOF */
};

struct proxy {
    int listener;
    struct sockaddr_in server;
    int64_t rtt_ns;
    int n_streams; /* all streams from this index on are unused */
    struct stream streams[MAX_STREAMS];
    struct pollfd fds[MAX_STREAMS + 1]; /* one for each stream, and then the listener */
};

static void accept_connection(struct proxy *proxy) {
    int client = accept4(proxy->listener, NULL, NULL, SOCK_CLOEXEC);
    int server = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int i = 0;
    while (i < proxy->n_streams && proxy->streams[i].from >= 0)
        i += 2;

    if (client < 0 || i == MAX_STREAMS ||
        connect(server, (struct sockaddr *)&proxy->server, sizeof proxy->server)) {
        close(client);
        close(server);
        return;
    }

    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    setsockopt(server, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    proxy->streams[i] = (struct stream){.from = client};
    proxy->streams[i + 1] = (struct stream){.from = server};
    if (i == proxy->n_streams) proxy->n_streams += 2;
}

static void close_stream(struct stream *stream) {
    list_for_each_safe (chunk, &stream->chunks, link)
        free(chunk);
    close(stream->from);
    *stream = (struct stream){.from = -1};
}

static void receive_data(struct stream *stream, int64_t delay_ns) {
    char data[65536];
    ssize_t n = recv(stream->from, data, sizeof data, MSG_DONTWAIT);
    stream->ended = n == 0 || (n < 0 && errno != EAGAIN);
    if (n <= 0) return;

    struct chunk *chunk = malloc(sizeof *chunk + (size_t)n);
    if (!chunk) abort();

    *chunk = (struct chunk){.due_ns = clock_now_ns() + delay_ns, .size = (size_t)n};
    memcpy(chunk->data, data, (size_t)n);
    list_append(&stream->chunks, chunk, link);
}

/* Sends the queued data that is due. Returns false if the connection should be closed. */
static bool send_due_data(struct stream *stream, int to) {
    int64_t now = clock_now_ns();
    for (struct chunk *chunk; (chunk = list_first(&stream->chunks)) && chunk->due_ns <= now;) {
        ssize_t n = send(to, chunk->data + chunk->sent, chunk->size - chunk->sent,
                         MSG_NOSIGNAL | MSG_DONTWAIT);
        if (n < 0 && errno != EAGAIN) return false;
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

/* Waits until a socket is readable or a chunk is due. */
static void wait_for_work(struct proxy *proxy) {
    int64_t now = clock_now_ns();
    int64_t wait_ns = NS_PER_S;

    for (int i = 0; i < proxy->n_streams; i++) {
        struct stream *stream = &proxy->streams[i];
        const struct chunk *first = list_first(&stream->chunks);
        proxy->fds[i] = (struct pollfd){.fd = stream->ended ? -1 : stream->from, .events = POLLIN};
        if (first) wait_ns = min_i64(wait_ns, max_i64(first->due_ns - now, 0));
    }
    proxy->fds[proxy->n_streams] = (struct pollfd){.fd = proxy->listener, .events = POLLIN};

    struct timespec timeout = {wait_ns / NS_PER_S, wait_ns % NS_PER_S};
    ppoll(proxy->fds, (nfds_t)proxy->n_streams + 1, &timeout, NULL);
}

static _Noreturn void *proxy_main(void *data) {
    struct proxy *proxy = data;
    prctl(PR_SET_TIMERSLACK, 1000UL); /* 1 us instead of 50 us */

    for (;;) {
        wait_for_work(proxy);
        for (int i = 0; i < proxy->n_streams; i++) {
            struct stream *stream = &proxy->streams[i];
            struct stream *reverse = &proxy->streams[i ^ 1];
            if (stream->from < 0) continue;
            if (proxy->fds[i].revents) receive_data(stream, i % 2 ? 0 : proxy->rtt_ns);
            if (send_due_data(stream, reverse->from)) continue;

            close_stream(stream);
            close_stream(reverse);
        }
        if (proxy->fds[proxy->n_streams].revents) accept_connection(proxy);
    }
}

int proxy_start(int port, int64_t rtt_ns) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    pthread_t thread;
    struct proxy *proxy = calloc(1, sizeof *proxy);
    if (!proxy) abort();

    proxy->rtt_ns = rtt_ns;
    proxy->server = address;
    proxy->server.sin_port = htons((uint16_t)port);
    proxy->listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (bind(proxy->listener, (struct sockaddr *)&address, size) || listen(proxy->listener, 512) ||
        getsockname(proxy->listener, (struct sockaddr *)&address, &size) ||
        (errno = pthread_create(&thread, NULL, proxy_main, proxy)))
        err(BENCH_FAILED, "cannot start a proxy");
    return ntohs(address.sin_port);
}
