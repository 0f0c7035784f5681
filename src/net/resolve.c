#include "net/resolve.h"
#include "net/drive.h"
#include <assert.h>
#include <string.h>

bool resolution_start(struct resolution *resolution, struct resolver *resolver, const char *host,
                      int port, pawl_error *error) {
    struct lookup *own = lookup_start(host, port);
    if (!own) {
        error_errno(error, PAWL_EINTERNAL, host, "cannot start resolving %s", host);
        return false;
    }

    *resolution = (struct resolution){resolver, own, resolver_join(resolver, own)};
    return true;
}

void resolution_end(struct resolution *resolution) {
    lookup_unref(resolution->own);
    lookup_unref(resolution->earlier);
    *resolution = (struct resolution){0};
}

static bool has_answer(const struct lookup *lookup) {
    return lookup && lookup->done_ns && lookup->status == 0;
}

bool resolution_is_done(const struct resolution *resolution) {
    return resolution->own->done_ns || has_answer(resolution->earlier);
}

void resolution_wait_set(const struct resolution *resolution, struct wait_set *set) {
    const struct lookup *earlier = resolution->earlier;
    wait_set_add(set, resolution->own->done_fd, POLLER_READ);
    if (earlier && (!earlier->done_ns || has_answer(earlier)))
        wait_set_add(set, earlier->done_fd, POLLER_READ);
}

void resolution_explain_timeout(const struct resolution *resolution, pawl_error *error) {
    const char *host = resolution->own->host;
    error_set(error, PAWL_EUNREACHABLE, host, "cannot resolve %s: " NO_DNS_REPLY, host);
}

enum op_result resolution_result(struct resolution *resolution, struct address_list *ret,
                                 pawl_error *error) {
    assert(resolution_is_done(resolution));
    const struct lookup *lookup = resolution->own->done_ns ? resolution->own : resolution->earlier;
    resolver_consume(resolution->resolver, lookup);
    if (lookup->status) {
        error_set(error, PAWL_EUNREACHABLE, lookup->host, "cannot resolve %s: %s%s", lookup->host,
                  gai_strerror(lookup->status),
                  lookup->status == EAI_AGAIN ? "; check the name servers (DNS)" : "");
        return OP_FAILED;
    }

    ret->n = 0;
    for (struct addrinfo *address = lookup->found; address && ret->n < RESOLVE_MAX;
         address = address->ai_next) {
        if (address->ai_addrlen > sizeof ret->address[0]) continue;
        memcpy(&ret->address[ret->n], address->ai_addr, address->ai_addrlen);
        ret->length[ret->n++] = (socklen_t)address->ai_addrlen;
    }

    return OP_OK;
}

static bool step_resolution(void *resolution, const struct wait_set *ready, struct wait_set *next) {
    (void)ready;
    resolution_wait_set(resolution, next);
    return resolution_is_done(resolution);
}

enum op_result resolve(struct resolver *resolver, const char *host, int port,
                       struct deadline deadline, struct address_list *ret, pawl_error *error) {
    struct resolution resolution;
    if (!resolution_start(&resolution, resolver, host, port, error)) return OP_FAILED;

    int code = drive(step_resolution, &resolution, deadline);
    enum op_result result = OP_FAILED;
    if (code == PAWL_OK)
        result = resolution_result(&resolution, ret, error);
    else if (code == PAWL_ECANCELLED)
        error_set(error, PAWL_ECANCELLED, host, "cancelled while resolving %s", host);
    else
        resolution_explain_timeout(&resolution, error);

    resolution_end(&resolution);
    return result;
}

static void *ip_of(struct sockaddr_storage *address) {
    return address->ss_family == AF_INET ? (void *)&((struct sockaddr_in *)address)->sin_addr
                                         : (void *)&((struct sockaddr_in6 *)address)->sin6_addr;
}

bool resolve_is_loopback(const char *host, struct deadline deadline) {
    struct address_list list;
    if (resolve(NULL, host, 0, deadline, &list, &(pawl_error)PAWL_ERROR_INIT) != OP_OK)
        return false;

    for (int i = 0; i < list.n; i++) {
        const void *ip = ip_of(&list.address[i]);
        if (list.address[i].ss_family == AF_INET
                ? *(const unsigned char *)ip != 127
                : !IN6_IS_ADDR_LOOPBACK((const struct in6_addr *)ip))
            return false;
    }
    return true;
}

void resolve_peer(int fd, char ret[64]) {
    struct sockaddr_storage remote;
    struct sockaddr_storage local;
    char local_ip[INET6_ADDRSTRLEN];

    *ret = 0;
    if (!socket_addresses(fd, &local, &remote)) return;
    if (remote.ss_family == AF_UNIX) strcpy(ret, THIS_MACHINE);
    if (remote.ss_family != AF_INET && remote.ss_family != AF_INET6) return;
    if (!inet_ntop(remote.ss_family, ip_of(&remote), ret, 64) ||
        !inet_ntop(local.ss_family, ip_of(&local), local_ip, sizeof local_ip))
        return;
    if (strcmp(ret, local_ip) == 0) strcpy(ret, THIS_MACHINE);
}
