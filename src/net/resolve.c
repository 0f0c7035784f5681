#include "net/resolve.h"
#include "net/drive.h"
#include "os/poller.h"
#include "os/thread.h"
#include <arpa/inet.h>
#include <assert.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The calling thread and the resolver thread each hold a reference to the lookup. */
struct lookup {
    atomic_int refcount;
    atomic_bool done;
    int done_fd; /* -1 if there is no thread */
    int status;
    char *host;
    char port[8];
    struct addrinfo *found;
};

void lookup_unref(struct lookup *lookup) {
    if (atomic_fetch_sub(&lookup->refcount, 1) > 1) return;
    if (lookup->found) freeaddrinfo(lookup->found);
    poller_close(&lookup->done_fd);
    free(lookup->host);
    free(lookup);
}

static void run_getaddrinfo(struct lookup *lookup, int flags) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICSERV | flags};
    lookup->status = getaddrinfo(lookup->host, lookup->port, &hints, &lookup->found);
}

static void *resolver_main(void *data) {
    struct lookup *lookup = data;
    pthread_detach(pthread_self());
    run_getaddrinfo(lookup, AI_ADDRCONFIG);
    if (lookup->status) run_getaddrinfo(lookup, 0);

    lookup->done = true;
    poller_signal(lookup->done_fd);
    lookup_unref(lookup);
    return NULL;
}

static bool start_resolver(struct lookup *lookup) {
    pthread_t thread;
    lookup->done_fd = poller_open_wakeup();
    lookup->refcount = 2;
    if (lookup->done_fd >= 0 && thread_start(&thread, resolver_main, lookup)) return true;

    lookup->refcount = 1;
    return false;
}

struct lookup *lookup_start(const char *host, int port, pawl_error *error) {
    struct lookup *lookup = calloc(1, sizeof *lookup);
    if (lookup) *lookup = (struct lookup){.refcount = 1, .done_fd = -1, .host = strdup(host)};
    if (!lookup || !lookup->host) {
        free(lookup);
        error_set(error, PAWL_EINTERNAL, host, "out of memory");
        return NULL;
    }

    snprintf(lookup->port, sizeof lookup->port, "%d", port);
    run_getaddrinfo(lookup, AI_NUMERICHOST);
    lookup->done = lookup->status == 0;
    if (lookup->done || start_resolver(lookup)) return lookup;

    error_errno(error, PAWL_EINTERNAL, host, "cannot start resolving %s", host);
    lookup_unref(lookup);
    return NULL;
}

bool lookup_is_done(const struct lookup *lookup) {
    return lookup->done;
}

void lookup_wait_set(const struct lookup *lookup, struct wait_set *set) {
    wait_set_add(set, lookup->done_fd, POLLIN);
}

void lookup_explain_timeout(const struct lookup *lookup, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, lookup->host,
              "cannot resolve %s: no name server replied in time", lookup->host);
}

enum op_result lookup_result(struct lookup *lookup, struct address_list *ret, pawl_error *error) {
    assert(lookup_is_done(lookup));
    if (lookup->status) {
        error_set(error, PAWL_EUNREACHABLE, lookup->host, "cannot resolve %s: %s", lookup->host,
                  gai_strerror(lookup->status));
        return OP_FAILED;
    }

    ret->n = 0;
    for (struct addrinfo *address = lookup->found; address && ret->n < RESOLVE_MAX;
         address = address->ai_next) {
        if (address->ai_addrlen > sizeof ret->address[0]) continue;
        memcpy(&ret->address[ret->n], address->ai_addr, address->ai_addrlen);
        ret->length[ret->n++] = address->ai_addrlen;
    }

    return OP_OK;
}

static bool step_lookup(void *lookup, const struct wait_set *ready, struct wait_set *next) {
    (void)ready;
    lookup_wait_set(lookup, next);
    return lookup_is_done(lookup);
}

enum op_result resolve(const char *host, int port, struct deadline deadline,
                       struct address_list *ret, pawl_error *error) {
    struct lookup *lookup = lookup_start(host, port, error);
    if (!lookup) return OP_FAILED;

    int code = drive(step_lookup, lookup, deadline);
    enum op_result result = OP_FAILED;
    if (code == PAWL_OK)
        result = lookup_result(lookup, ret, error);
    else if (code == PAWL_ECANCELLED)
        error_set(error, PAWL_ECANCELLED, host, "cancelled while resolving %s", host);
    else
        lookup_explain_timeout(lookup, error);

    lookup_unref(lookup);
    return result;
}

static void *ip_of(struct sockaddr_storage *address) {
    return address->ss_family == AF_INET ? (void *)&((struct sockaddr_in *)address)->sin_addr
                                         : (void *)&((struct sockaddr_in6 *)address)->sin6_addr;
}

void resolve_peer(int fd, char ret[64]) {
    struct sockaddr_storage remote;
    struct sockaddr_storage local;
    socklen_t remote_size = sizeof remote;
    socklen_t local_size = sizeof local;
    char local_ip[INET6_ADDRSTRLEN];

    *ret = 0;
    if (getpeername(fd, (struct sockaddr *)&remote, &remote_size) ||
        getsockname(fd, (struct sockaddr *)&local, &local_size))
        return;
    if (remote.ss_family == AF_UNIX) strcpy(ret, THIS_MACHINE);
    if (remote.ss_family != AF_INET && remote.ss_family != AF_INET6) return;
    if (!inet_ntop(remote.ss_family, ip_of(&remote), ret, 64) ||
        !inet_ntop(local.ss_family, ip_of(&local), local_ip, sizeof local_ip))
        return;
    if (strcmp(ret, local_ip) == 0) strcpy(ret, THIS_MACHINE);
}
