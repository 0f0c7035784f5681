#include "base/lookup.h"
#include "os/clock.h"
#include "os/poller.h"
#include "os/thread.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_SHARED 16 /* the lookups of further hosts are not shared */
#define FRESH_MS 2000 /* covers the longest pause between two attempts */
#define SLOW_MS 500

/* --- lookups --- */

void lookup_unref(struct lookup *lookup) {
    if (!lookup || atomic_fetch_sub(&lookup->refcount, 1) > 1) return;
    if (lookup->found) freeaddrinfo(lookup->found);
    poller_close(&lookup->done_fd);
    free(lookup);
}

static void run_getaddrinfo(struct lookup *lookup, int flags) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICSERV | flags};
    char port[12];
    snprintf(port, sizeof port, "%d", lookup->port);
    lookup->status = getaddrinfo(lookup->host, port, &hints, &lookup->found);
}

static void *lookup_main(void *data) {
    struct lookup *lookup = data;
    pthread_detach(pthread_self());
    run_getaddrinfo(lookup, AI_ADDRCONFIG);
    if (lookup->status) run_getaddrinfo(lookup, 0);

    lookup->done_ns = clock_now_ns();
    poller_signal(lookup->done_fd);
    lookup_unref(lookup);
    return NULL;
}

struct lookup *lookup_start(const char *host, int port) {
    struct lookup *lookup = calloc(1, sizeof *lookup + strlen(host) + 1);
    if (!lookup) return NULL;

    lookup->refcount = 1;
    lookup->done_fd = -1;
    lookup->started_ns = clock_now_ns();
    lookup->port = port;
    strcpy(lookup->host, host);
    socket_init();
    run_getaddrinfo(lookup, AI_NUMERICHOST);
    if (lookup->status == 0) {
        lookup->done_ns = max_i64(lookup->started_ns, 1);
        return lookup;
    }

    pthread_t thread;
    lookup->done_fd = poller_open_wakeup();
    lookup->refcount = 2; /* the caller and the thread */
    if (lookup->done_fd >= 0 && thread_start(&thread, lookup_main, lookup)) return lookup;

    lookup->refcount = 1;
    lookup_unref(lookup);
    return NULL;
}

/* --- sharing --- */

struct resolver {
    pthread_mutex_t mutex;
    struct lookup *shared[MAX_SHARED]; /* at most one for each host and port */
    int64_t slow_answer_ns;            /* when a slow lookup last finished */
};

struct resolver *resolver_new(void) {
    struct resolver *resolver = malloc(sizeof *resolver);
    if (resolver) *resolver = (struct resolver){.mutex = PTHREAD_MUTEX_INITIALIZER};
    return resolver;
}

static void forget(struct resolver *resolver, int i) {
    struct lookup *lookup = resolver->shared[i];
    resolver->shared[i] = NULL;
    lookup_unref(lookup);
}

void resolver_free(struct resolver *resolver) {
    for (int i = 0; resolver && i < MAX_SHARED; i++)
        forget(resolver, i);
    free(resolver);
}

static bool is_same_query(const struct lookup *a, const struct lookup *b) {
    return a && a->port == b->port && strcmp(a->host, b->host) == 0;
}

static bool is_usable(const struct lookup *lookup, int64_t now_ns) {
    int64_t done_ns = lookup->done_ns;
    return !done_ns || (lookup->status == 0 && now_ns < clock_after_ms(done_ns, FRESH_MS));
}

struct lookup *resolver_join(struct resolver *resolver, struct lookup *lookup) {
    if (!resolver || lookup->done_fd < 0) return NULL;

    struct lookup *earlier = NULL;
    int unused = -1;
    pthread_mutex_lock(&resolver->mutex);
    for (int i = 0; i < MAX_SHARED; i++) {
        if (resolver->shared[i] && !is_usable(resolver->shared[i], lookup->started_ns))
            forget(resolver, i);
        if (is_same_query(resolver->shared[i], lookup)) earlier = resolver->shared[i];
        if (!resolver->shared[i]) unused = i;
    }

    if (earlier) {
        earlier->refcount++;
    } else if (unused >= 0) {
        lookup->refcount++;
        resolver->shared[unused] = lookup;
    }
    pthread_mutex_unlock(&resolver->mutex);
    return earlier;
}

/* Returns when the lookup was last in progress, or 0 if it was not slow. */
static int64_t busy_ns(const struct lookup *lookup, int64_t now_ns) {
    int64_t done_ns = lookup->done_ns;
    int64_t until_ns = done_ns ? done_ns : now_ns;
    return until_ns >= clock_after_ms(lookup->started_ns, SLOW_MS) ? until_ns : 0;
}

void resolver_consume(struct resolver *resolver, const struct lookup *lookup) {
    /* A lookup that no name server has answered stays, for resolver_find_unanswered. */
    if (!resolver || lookup->done_fd < 0 || lookup->status == EAI_AGAIN) return;

    pthread_mutex_lock(&resolver->mutex);
    resolver->slow_answer_ns = max_i64(resolver->slow_answer_ns, busy_ns(lookup, 0));
    for (int i = 0; i < MAX_SHARED; i++)
        if (is_same_query(resolver->shared[i], lookup)) forget(resolver, i);
    pthread_mutex_unlock(&resolver->mutex);
}

int64_t resolver_busy_ns(struct resolver *resolver, int64_t now_ns) {
    if (!resolver) return 0;

    pthread_mutex_lock(&resolver->mutex);
    int64_t latest_ns = resolver->slow_answer_ns;
    for (int i = 0; i < MAX_SHARED; i++)
        if (resolver->shared[i])
            latest_ns = max_i64(latest_ns, busy_ns(resolver->shared[i], now_ns));
    pthread_mutex_unlock(&resolver->mutex);
    return latest_ns;
}

bool resolver_find_unanswered(struct resolver *resolver, int64_t now_ns, char ret_host[256]) {
    if (!resolver) return false;

    bool found = false;
    pthread_mutex_lock(&resolver->mutex);
    for (int i = 0; i < MAX_SHARED && !found; i++) {
        const struct lookup *lookup = resolver->shared[i];
        if (!lookup) continue;

        found = lookup->done_ns ? lookup->status == EAI_AGAIN : busy_ns(lookup, now_ns) > 0;
        if (found) snprintf(ret_host, 256, "%s", lookup->host);
    }
    pthread_mutex_unlock(&resolver->mutex);
    return found;
}
