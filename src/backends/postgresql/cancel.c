#include "backends/postgresql/cancel.h"
#include "os/poller.h"
#include "os/process.h"
#include "os/thread.h"
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>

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
        .pid = process_id(),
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
    return poller_is_ready(cancel->done_fd, POLLER_READ);
}

void pg_cancel_free(struct pg_cancel *cancel) {
    if (!cancel) return;

    if (cancel->pid != process_id())
        atomic_store(&cancel->refcount, 1);
    else if (pg_cancel_is_done(cancel))
        thread_join(cancel->thread);
    else
        pthread_detach(cancel->thread);
    unref(cancel);
}
