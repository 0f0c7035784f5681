#include "backends/postgresql/cancel.h"
#include "os/poller.h"
#include "os/thread.h"
#include <poll.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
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

    poller_close(&cancel->done_fd);
    PQfreeCancel(cancel->handle);
    free(cancel);
}

static void *cancel_in_thread(void *data) {
    struct pg_cancel *cancel = data;
    char message[256];
    PQcancel(cancel->handle, message, sizeof message);
    poller_signal(cancel->done_fd);
    unref(cancel);
    return NULL;
}

struct pg_cancel *pg_cancel_start(PGconn *conn) {
    struct pg_cancel *cancel = malloc(sizeof *cancel);
    if (!cancel) return NULL;

    *cancel = (struct pg_cancel){
        .refcount = 2, /* the caller and the thread */
        .done_fd = poller_open_wakeup(),
        .handle = PQgetCancel(conn),
        .pid = getpid(),
    };
    if (cancel->handle && cancel->done_fd >= 0 &&
        thread_start(&cancel->thread, cancel_in_thread, cancel))
        return cancel;

    cancel->refcount = 1;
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
