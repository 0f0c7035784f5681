/* Each half-second period has its own range of bytes, with one byte per ticket.
 * Waiters move their lock into the current range. The wall clock is used because hosts share it. */
#include "backends/file/wait_queue.h"
#include "os/clock.h"
#include <fcntl.h>

enum {
    FIRST_BYTE = 8,   /* the bytes before it belong to the caller */
    TICKET_BITS = 43, /* milliseconds since 1970 */
    PERIODS = 1 << 19,
    PERIOD_US = 500000,
    SEAL_HEAD_START_MS = 3600000,
    POLL_MS = 4,
};

static int64_t range_start(int64_t period) {
    return FIRST_BYTE + ((period & (PERIODS - 1)) << TICKET_BITS);
}

static bool is_locked(int fd, int64_t start, int64_t length) {
    struct flock range = {.l_type = F_WRLCK, .l_start = start, .l_len = length};
    return length > 0 && fcntl(fd, F_OFD_GETLK, &range) == 0 && range.l_type != F_UNLCK;
}

static bool set_byte(int fd, int64_t offset, short type) {
    struct flock byte = {.l_type = type, .l_start = offset, .l_len = 1};
    return fcntl(fd, F_OFD_SETLK, &byte) == 0;
}

struct waiter wait_queue_arrive(bool is_seal, int64_t deadline_ns) {
    int64_t ticket = clock_wall_us() / 1000 + (is_seal ? 0 : SEAL_HEAD_START_MS);
    return (struct waiter){.ticket = ticket, .deadline_ns = deadline_ns};
}

bool wait_queue_is_first(const struct waiter *waiter, int fd) {
    /* Check the older period first. A waiter moves its ticket to a newer period, so the other order
     * could miss it. */
    int64_t now = clock_wall_us() / PERIOD_US;
    for (int64_t period = now - 1; period <= now + 1; period++)
        if (is_locked(fd, range_start(period), waiter->ticket)) return false;
    return true;
}

static void publish(struct waiter *waiter, int fd) {
    int64_t offset = range_start(clock_wall_us() / PERIOD_US) + waiter->ticket;
    if (offset == waiter->offset || !set_byte(fd, offset, F_RDLCK)) return;

    wait_queue_leave(waiter, fd);
    waiter->offset = offset;
}

bool wait_queue_wait(struct waiter *waiter, int fd) {
    do {
        if (clock_now_ns() >= waiter->deadline_ns) return false;
        publish(waiter, fd);
        clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), POLL_MS), -1);
    } while (!wait_queue_is_first(waiter, fd));
    return true;
}

void wait_queue_leave(struct waiter *waiter, int fd) {
    if (waiter->offset) set_byte(fd, waiter->offset, F_UNLCK);
    waiter->offset = 0;
}
