#include "core/connector.h"
#include "os/poller.h"
#include "os/thread.h"

static void finish(struct connector *connector, enum op_result result) {
    connector->result = result;
    connector->finished = true;
    poller_signal(connector->scheduler->worker_fd);
}

static void *connector_main(void *data) {
    struct connector *connector = data;
    finish(connector, connector->connect(connector, connector->deadline, &connector->error));
    return NULL;
}

void connector_start(struct connector *connector, struct scheduler *scheduler,
                     connector_fn *connect, int64_t deadline_ns) {
    *connector = (struct connector){
        .connect = connect,
        .deadline = {.at_ns = deadline_ns, .cancel_fd = poller_open_wakeup()},
        .scheduler = scheduler,
        .error = PAWL_ERROR_INIT,
    };
    connector->has_thread = connector->deadline.cancel_fd >= 0 &&
                            thread_start(&connector->thread, connector_main, connector);
    if (connector->has_thread) return;

    error_errno(&connector->error, PAWL_EINTERNAL, NULL, "cannot start a thread to connect");
    finish(connector, OP_FAILED);
}

void connector_cancel(struct connector *connector) {
    if (connector->has_thread) poller_signal(connector->deadline.cancel_fd);
}

bool connector_join(struct connector *connector) {
    if (connector->has_thread) {
        scheduler_unlock(connector->scheduler);
        thread_join(connector->thread);
        scheduler_lock(connector->scheduler);
    }

    connector->has_thread = false;
    poller_close(&connector->deadline.cancel_fd);
    return connector->result == OP_OK;
}

void connector_close_after_fork(struct connector *connector) {
    poller_close(&connector->deadline.cancel_fd);
}
