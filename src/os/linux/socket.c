#include "os/socket.h"
#include "os/clock.h"
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

int socket_open(int family) {
    return socket(family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
}

int64_t socket_keepalive_silence_ms(int fd) {
    struct tcp_info info = {0};
    socklen_t size = sizeof info;
    if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0 || info.tcpi_probes == 0) return 0;
    return min_i64(info.tcpi_last_ack_recv, info.tcpi_last_data_recv);
}

short socket_hangup_events(void) {
    return POLLRDHUP;
}
