#include "lab/harness/socket_owner.h"
#include <arpa/inet.h>
#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

/* Returns the inode of the TCP socket with these ports, or 0 if there is none. */
static unsigned long find_socket_inode(int local_port, int remote_port) {
    char line[256];
    unsigned long found = 0;
    FILE *file = fopen("/proc/net/tcp", "re");

    while (file && !found && fgets(line, sizeof line, file)) {
        unsigned local;
        unsigned remote;
        unsigned long inode;
        if (sscanf(line, "%*d: %*x:%x %*x:%x %*x %*x:%*x %*x:%*x %*x %*u %*u %lu", &local, &remote,
                   &inode) == 3 &&
            (int)local == local_port && (int)remote == remote_port)
            found = inode;
    }
    if (file) fclose(file);
    return found;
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

    unsigned long inode = find_socket_inode(ntohs(peer.sin_port), ntohs(local.sin_port));
    return inode && has_socket(pid, inode);
}
