#include "net/drive.h"
#include "os/clock.h"
#include <assert.h>
#include <errno.h>
#include <string.h>

#define UNPOLLED_INTERVAL_MS 1 /* how often to try descriptors that cannot be polled */
#define FIRST_ROUND_MS 5000

/* Fills in the revents of the set. Returns false if the wait was cancelled. */
static bool poll_set(struct wait_set *set, struct deadline deadline) {
    int n = set->n_fds;
    int64_t until_ns = min_i64(set->wake_at_ns, deadline.at_ns);
    assert(n >= 0 && n <= WAIT_SET_MAX_FDS);
    assert(n > 0 || set->wake_at_ns != INT64_MAX); /* an unfinished step waits for something */

    struct poll_entry fds[WAIT_SET_MAX_FDS + 1];
    memcpy(fds, set->fds, (size_t)n * sizeof *fds);
    fds[n] = (struct poll_entry){.fd = deadline.cancel_fd, .events = POLLER_READ};
    if (poller_wait(fds, (size_t)n + 1, clock_poll_ms(clock_now_ns(), until_ns)) >= 0) {
        memcpy(set->fds, fds, (size_t)n * sizeof *fds);
        return !fds[n].revents;
    }
    if (errno == EINTR) return true;

    /* The poll failed because the kernel is out of memory or the set exceeds RLIMIT_NOFILE. Report
     * every descriptor as ready, and sleep briefly to avoid a busy loop. */
    for (int i = 0; i < n; i++)
        set->fds[i].revents = set->fds[i].events;
    until_ns = clock_after_ms(clock_now_ns(), UNPOLLED_INTERVAL_MS);
    return clock_wait_fd(-1, 0, until_ns, deadline.cancel_fd) != -1;
}

int drive(drive_step_fn *step, void *data, struct deadline deadline) {
    struct wait_set next = WAIT_SET_INIT;
    if (step(data, NULL, &next)) return PAWL_OK;

    do {
        struct wait_set ready = next;
        if (!poll_set(&ready, deadline)) return PAWL_ECANCELLED;

        next = (struct wait_set)WAIT_SET_INIT;
        if (step(data, &ready, &next)) return PAWL_OK;
    } while (clock_now_ns() < deadline.at_ns);
    return PAWL_ETIMEOUT;
}

struct conn_wait {
    const struct conn_ops *ops;
    struct backend_conn *conn;
    drive_condition_fn *is_done;
    const void *data;
    pawl_error *error;
    bool broken;
};

static bool step_conn(void *data, const struct wait_set *ready, struct wait_set *next) {
    struct conn_wait *wait = data;
    enum conn_status status = ready ? wait->ops->process(wait->conn, ready, wait->error)
                                    : wait->ops->flush(wait->conn, wait->error);
    if (wait->is_done(wait->data)) return true;

    wait->broken = status == CONN_BROKEN;
    if (!wait->broken) wait->ops->wait_set(wait->conn, next);
    return wait->broken;
}

int drive_conn(const struct conn_ops *ops, struct backend_conn *conn, drive_condition_fn *is_done,
               const void *data, struct deadline deadline, pawl_error *error) {
    assert(ops->flush && ops->wait_set && ops->process);
    struct conn_wait wait = {
        .ops = ops, .conn = conn, .is_done = is_done, .data = data, .error = error};

    int code = drive(step_conn, &wait, deadline);
    return wait.broken ? PAWL_EUNREACHABLE : code;
}

void wait_set_add(struct wait_set *set, int fd, short events) {
    if (set->n_fds < WAIT_SET_MAX_FDS)
        set->fds[set->n_fds++] = (struct poll_entry){.fd = fd, .events = events};
    else if (fd >= 0)
        wait_set_wake_at(set, clock_after_ms(clock_now_ns(), UNPOLLED_INTERVAL_MS));
}

void wait_set_wake_at(struct wait_set *set, int64_t at_ns) {
    set->wake_at_ns = min_i64(set->wake_at_ns, at_ns);
}

const struct poll_entry *wait_set_find(const struct wait_set *set, int fd) {
    for (int i = 0; i < set->n_fds; i++)
        if (set->fds[i].fd == fd) return &set->fds[i];
    return NULL;
}

struct deadline deadline_share(struct deadline deadline, int n) {
    int64_t now = clock_now_ns();
    assert(n > 0);
    if (deadline.at_ns > now && deadline.at_ns != INT64_MAX)
        deadline.at_ns = now + (deadline.at_ns - now) / n;
    return deadline;
}

struct deadline deadline_within_ms(struct deadline deadline, int64_t ms) {
    deadline.at_ns = min_i64(deadline.at_ns, clock_after_ms(clock_now_ns(), ms));
    return deadline;
}

struct turns turns_start(int n, struct deadline deadline) {
    return (struct turns){
        .index = -1,
        .round = 1,
        .n = n,
        .first_round_ends_ns = deadline_within_ms(deadline, FIRST_ROUND_MS).at_ns,
        .overall = deadline,
    };
}

bool turns_next(struct turns *turns) {
    int64_t now = clock_now_ns();
    if (turns->round == 1 && turns->index >= 0 && turns->index < 64 && now >= turns->deadline.at_ns)
        turns->timed_out |= UINT64_C(1) << turns->index;

    turns->deadline = turns->overall;
    if (turns->round == 1 && ++turns->index < turns->n) {
        int n_left = turns->n - turns->index;
        if (n_left > 1 || turns->timed_out) turns->deadline.at_ns = turns->first_round_ends_ns;
        turns->deadline = deadline_share(turns->deadline, n_left);
        return true;
    }

    if (!turns->timed_out || now >= turns->overall.at_ns) return false;
    turns->round = 2;
    turns->index = __builtin_ctzll(turns->timed_out);
    turns->deadline = deadline_share(turns->overall, __builtin_popcountll(turns->timed_out));
    turns->timed_out &= turns->timed_out - 1;
    return true;
}
