/* PQcancel blocks without a timeout, and libpq has no alternative before version 17. So it runs in
 * a thread that can outlive the connection. */
#include "backends/postgresql/cancel.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

struct pg_cancel {
    atomic_int refcount;
    int done_fd;
    PGcancel *handle;
    pthread_t thread;
    pid_t pid; /* a forked child does not have the thread */
};

static void unref(struct pg_cancel *cancel) {
    if (atomic_fetch_sub(&cancel->refcount, 1) > 1) return;

    if (cancel->done_fd >= 0) close(cancel->done_fd);
    PQfreeCancel(cancel->handle);
    free(cancel);
}

static void *cancel_in_thread(void *data) {
    struct pg_cancel *cancel = data;
    char message[256];
    PQcancel(cancel->handle, message, sizeof message);
    eventfd_write(cancel->done_fd, 1);
    unref(cancel);
    return NULL;
}

static bool start_thread(struct pg_cancel *cancel) {
    sigset_t all_signals;
    sigset_t old_mask;
    sigfillset(&all_signals);
    pthread_sigmask(SIG_SETMASK, &all_signals, &old_mask);

    atomic_fetch_add(&cancel->refcount, 1);
    bool started = pthread_create(&cancel->thread, NULL, cancel_in_thread, cancel) == 0;
    if (!started) atomic_fetch_sub(&cancel->refcount, 1);

    pthread_sigmask(SIG_SETMASK, &old_mask, NULL);
    return started;
}

struct pg_cancel *pg_cancel_start(PGconn *conn) {
    struct pg_cancel *cancel = malloc(sizeof *cancel);
    if (!cancel) return NULL;

    *cancel = (struct pg_cancel){
        .refcount = 1,
        .done_fd = eventfd(0, EFD_CLOEXEC),
        .handle = PQgetCancel(conn),
        .pid = getpid(),
    };
    if (cancel->handle && cancel->done_fd >= 0 && start_thread(cancel)) return cancel;

    unref(cancel);
    return NULL;
}

int pg_cancel_fd(const struct pg_cancel *cancel) {
    return cancel->done_fd;
}

bool pg_cancel_is_done(const struct pg_cancel *cancel) {
    struct pollfd pollfd = {.fd = cancel->done_fd, .events = POLLIN};
    return poll(&pollfd, 1, 0) > 0;
}

void pg_cancel_free(struct pg_cancel *cancel) {
    if (!cancel) return;

    if (cancel->pid != getpid())
        atomic_store(&cancel->refcount, 1);
    else if (pg_cancel_is_done(cancel))
        pthread_join(cancel->thread, NULL);
    else
        pthread_detach(cancel->thread);
    unref(cancel);
}
