/* Identifies the process at the other end of a loopback connection. */
#ifndef PAWL_LAB_HARNESS_SOCKET_OWNER_H
#define PAWL_LAB_HARNESS_SOCKET_OWNER_H
#include <stdbool.h>
#include <sys/types.h>

bool socket_peer_is_process(int fd, pid_t pid);
#endif
