/* Orders the writers that poll for the lock of a fence (fence_file.h).
 *
 * Polling alone is unfair: a busy writer locks again microseconds after it unlocks. So a waiter
 * publishes a ticket, and tries the lock only when no earlier ticket exists. A ticket is the
 * arrival time, plus an hour for anything but a seal. A new holder's seal thus overtakes the writes
 * that the previous holder has queued, and they are refused.
 *
 * A ticket is a shared lock on one byte of the file, so it disappears with its process. It must be
 * renewed, so a stopped waiter delays the others for one second at most. The queue affects only
 * the order of writers. Mutual exclusion never depends on it, and its errors are ignored. */
#ifndef PAWL_BACKENDS_FILE_WAIT_QUEUE_H
#define PAWL_BACKENDS_FILE_WAIT_QUEUE_H
#include <stdbool.h>
#include <stdint.h>

struct waiter {
    int64_t ticket; /* lower goes first */
    int64_t deadline_ns;
    int64_t offset; /* the byte that is locked; 0 if the ticket is not published */
};

struct waiter wait_queue_arrive(bool is_seal, int64_t deadline_ns);

/* `fd` is the file that carries the tickets. */
bool wait_queue_is_first(const struct waiter *waiter, int fd);

/* Publishes the ticket, and sleeps until the caller should try the lock again. Returns false if
 * the deadline has passed. */
bool wait_queue_wait(struct waiter *waiter, int fd);

void wait_queue_leave(struct waiter *waiter, int fd);
#endif
