/* The socket functions of POSIX, for posix/socket.c and libpq. */
#include "os/socket.h"
#include "os/wasm/host.h"
#include <stdio.h>
#include <string.h>
#include <sys/un.h>

int socket_open(int family) {
    return socket(family, SOCK_STREAM | SOCK_NONBLOCK, 0);
}

int64_t socket_keepalive_silence_ms(int fd) {
    return host_keepalive_silence_ms(fd);
}

short socket_hangup_events(void) {
    return HOST_PEER_CLOSED;
}

/* --- addresses --- */

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* Returns the size of the address, or 0 if `text` is none. */
static socklen_t parse_address(const char *text, int port, union address *ret) {
    *ret = (union address){.v4 = {AF_INET, htons((uint16_t)port)}};
    if (inet_pton(AF_INET, text, &ret->v4.sin_addr) == 1) return sizeof ret->v4;

    ret->v6 = (struct sockaddr_in6){AF_INET6, htons((uint16_t)port)};
    return inet_pton(AF_INET6, text, &ret->v6.sin6_addr) == 1 ? sizeof ret->v6 : 0;
}

/* Returns the port. */
static int format_address(const struct sockaddr *any, char ret[INET6_ADDRSTRLEN]) {
    const union address *address = (const union address *)any;
    bool is_v4 = any->sa_family == AF_INET;
    const void *ip = is_v4 ? (const void *)&address->v4.sin_addr : &address->v6.sin6_addr;
    if (!inet_ntop(any->sa_family, ip, ret, INET6_ADDRSTRLEN)) *ret = 0;
    return ntohs(is_v4 ? address->v4.sin_port : address->v6.sin6_port);
}

int getnameinfo(const struct sockaddr *address, socklen_t size, char *host, socklen_t host_size,
                char *service, socklen_t service_size, int flags) {
    char text[INET6_ADDRSTRLEN];
    int port = format_address(address, text);
    if (host) snprintf(host, host_size, "%s", text);
    if (service) snprintf(service, service_size, "%d", port);
    return *text ? 0 : EAI_FAMILY;
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **ret) {
    char list[2048];
    union address address;
    *ret = NULL;
    if (parse_address(name, 0, &address)) {
        snprintf(list, sizeof list, "%s", name);
    } else {
        int result =
            hints->ai_flags & AI_NUMERICHOST ? -ENOENT : host_resolve(name, list, sizeof list);
        if (result < 0) return result == -ENOENT ? EAI_NONAME : EAI_AGAIN;
    }

    struct addrinfo **end = ret;
    for (char *rest = list, *text; (text = strsep(&rest, " "));) {
        socklen_t size = parse_address(text, service ? atoi(service) : 0, &address);
        struct entry {
            struct addrinfo info;
            union address address;
        } *entry = size ? malloc(sizeof *entry) : NULL;
        if (!entry) continue;

        entry->address = address;
        entry->info = (struct addrinfo){.ai_family = address.any.sa_family,
                                        .ai_socktype = SOCK_STREAM,
                                        .ai_addrlen = size,
                                        .ai_addr = &entry->address.any};
        *end = &entry->info;
        end = &entry->info.ai_next;
    }
    return *ret ? 0 : EAI_NONAME;
}

void freeaddrinfo(struct addrinfo *list) {
    for (struct addrinfo *next; list; list = next) {
        next = list->ai_next;
        free(list);
    }
}

const char *gai_strerror(int code) {
    return code == EAI_AGAIN ? "Temporary failure in name resolution" : "Name or service not known";
}

static int get_address(int fd, bool remote, struct sockaddr *ret, socklen_t *size) {
    char text[INET6_ADDRSTRLEN];
    union address address;
    int port = host_result(host_address(fd, remote, text, sizeof text));
    if (port < 0) return -1;

    socklen_t needed = parse_address(text, port, &address);
    if (!needed) {
        address.any.sa_family = AF_UNIX;
        needed = sizeof address.any.sa_family;
    }
    memcpy(ret, &address, needed < *size ? needed : *size);
    *size = needed;
    return 0;
}

int getpeername(int fd, struct sockaddr *ret, socklen_t *size) {
    return get_address(fd, true, ret, size);
}

int getsockname(int fd, struct sockaddr *ret, socklen_t *size) {
    return get_address(fd, false, ret, size);
}

/* --- connections --- */

int socket(int family, int type, int protocol) {
    int fd = host_socket();
    host_set_option(fd, HOST_NONBLOCKING, type & SOCK_NONBLOCK);
    return fd;
}

int connect(int fd, const struct sockaddr *address, socklen_t size) {
    if (address->sa_family == AF_UNIX)
        return host_result(host_connect(fd, ((const struct sockaddr_un *)address)->sun_path, -1));

    char text[INET6_ADDRSTRLEN];
    int port = format_address(address, text);
    return host_result(host_connect(fd, text, port));
}

/* No caller passes a flag that changes the result. */
ssize_t recv(int fd, void *ret, size_t size, int flags) {
    return host_result(host_recv(fd, ret, size));
}

ssize_t send(int fd, const void *data, size_t size, int flags) {
    return host_result(host_send(fd, data, size));
}

int shutdown(int fd, int how) {
    host_shutdown(fd);
    return 0;
}

int setsockopt(int fd, int level, int option, const void *value, socklen_t size) {
    static const struct {
        int level, option;
        enum host_option host_option;
    } options[] = {
        {SOL_SOCKET, SO_KEEPALIVE, HOST_KEEPALIVE},
        {SOL_SOCKET, SO_LINGER, HOST_ABORT_ON_CLOSE},
        {IPPROTO_TCP, TCP_KEEPIDLE, HOST_KEEPALIVE_IDLE},
        {IPPROTO_TCP, TCP_KEEPINTVL, HOST_KEEPALIVE_INTERVAL},
        {IPPROTO_TCP, TCP_KEEPCNT, HOST_KEEPALIVE_COUNT},
        {IPPROTO_TCP, TCP_USER_TIMEOUT, HOST_USER_TIMEOUT},
    };

    if (level == IPPROTO_TCP && option == TCP_NODELAY) return 0; /* Go always sets it */
    for (size_t i = 0; i < sizeof options / sizeof *options; i++) {
        if (options[i].level != level || options[i].option != option) continue;
        host_set_option(fd, options[i].host_option, *(const int *)value);
        return 0;
    }
    return host_result(-ENOPROTOOPT);
}

int getsockopt(int fd, int level, int option, void *ret, socklen_t *size) {
    if (level != SOL_SOCKET || option != SO_ERROR) return host_result(-ENOPROTOOPT);

    *(int *)ret = -host_connect_result(fd);
    return 0;
}
