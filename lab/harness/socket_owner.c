#include "lab/harness/socket_owner.h"
#include <arpa/inet.h>
#include <dirent.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

/* Returns the inode of the TCP socket with these addresses, or 0 if there is none. This uses
 * sock_diag(7), because reading /proc/net/tcp can stall the proxy for seconds on a busy machine. */
static unsigned long find_socket_inode(struct sockaddr_in local, struct sockaddr_in remote) {
    struct {
        struct nlmsghdr header;
        struct inet_diag_req_v2 body;
    } request = {
        .header.nlmsg_len = sizeof request,
        .header.nlmsg_type = SOCK_DIAG_BY_FAMILY,
        .header.nlmsg_flags = NLM_F_REQUEST,
        .body.sdiag_family = AF_INET,
        .body.sdiag_protocol = IPPROTO_TCP,
        .body.id.idiag_sport = local.sin_port,
        .body.id.idiag_dport = remote.sin_port,
        .body.id.idiag_src = {local.sin_addr.s_addr},
        .body.id.idiag_dst = {remote.sin_addr.s_addr},
        .body.id.idiag_cookie = {INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE},
    };
    struct {
        struct nlmsghdr header;
        struct inet_diag_msg body;
    } reply;

    int fd = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_SOCK_DIAG);
    if (fd < 0) return 0;

    bool found = send(fd, &request, sizeof request, 0) == (ssize_t)sizeof request &&
                 recv(fd, &reply, sizeof reply, 0) == (ssize_t)sizeof reply &&
                 reply.header.nlmsg_type == SOCK_DIAG_BY_FAMILY;
    close(fd);
    return found ? reply.body.idiag_inode : 0;
}

static bool has_socket(pid_t pid, unsigned long inode) {
    char path[320];
    char text[64];
    char expected[64];
    bool found = false;

    snprintf(path, sizeof path, "/proc/%d/fd", (int)pid);
    snprintf(expected, sizeof expected, "socket:[%lu]", inode);
    DIR *dir = opendir(path);
    for (struct dirent *entry; dir && !found && (entry = readdir(dir));) {
        snprintf(path, sizeof path, "/proc/%d/fd/%s", (int)pid, entry->d_name);
        ssize_t n = readlink(path, text, sizeof text - 1);
        text[n > 0 ? n : 0] = 0;
        found = strcmp(text, expected) == 0;
    }
    if (dir) closedir(dir);
    return found;
}

bool socket_peer_is_process(int fd, pid_t pid) {
    struct sockaddr_in local = {0};
    struct sockaddr_in peer = {0};
    socklen_t size = sizeof local;
    if (getsockname(fd, (struct sockaddr *)&local, &size) ||
        getpeername(fd, (struct sockaddr *)&peer, &size))
        return false;

    unsigned long inode = find_socket_inode(peer, local);
    return inode && has_socket(pid, inode);
}
