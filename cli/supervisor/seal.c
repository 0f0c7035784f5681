#include "cli/supervisor/seal.h"
#include "base/url_alias.h"
#include "cli/common/open.h"
#include "os/clock.h"
#include "os/poller.h"
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct seal {
    pawl_store *store;
    char service[32]; /* scheme of the lock's service */
};

int seal_open(const char *text, const char *name, const char *lock_url, struct seal **ret) {
    struct seal *seal = calloc(1, sizeof *seal);
    if (!seal) return log_error(EXIT_FAILED, name, "out of memory");

    const char *alias = url_scheme_alias(lock_url);
    if (alias) lock_url = alias;
    snprintf(seal->service, sizeof seal->service, "%.*s", (int)strcspn(lock_url, ":"), lock_url);

    int code = open_store(text, name, STORE_TIMEOUT_MS, &seal->store);
    if (code)
        free(seal);
    else
        *ret = seal;
    return code;
}

int seal_check(struct seal *seal, pawl_error *error) {
    pawl_grant grant = {sizeof grant, "pawl-doctor", 1};
    pawl_error cause = PAWL_ERROR_INIT;
    int code = pawl_store_seal(seal->store, &grant, NULL, &cause);

    /* A refused token still shows that the fence works. */
    if (code == PAWL_OK || code >= PAWL_GSTALE) return PAWL_OK;
    *error = cause;
    return code;
}

/* A call to a busy store cannot be cancelled, so it runs in a thread that can be abandoned. */
struct seal_request {
    struct seal *seal;
    char name[PATH_MAX];
    char writer[256];
    int64_t token;
    int done_fd; /* a wakeup */
    int code;
    pawl_error error;
};

static void *seal_thread(void *data) {
    struct seal_request *request = data;
    const struct seal *seal = request->seal;
    pawl_grant grant = {sizeof grant, request->name, request->token, seal->service};
    request->code = pawl_store_seal(seal->store, &grant, request->writer, &request->error);
    poller_signal(request->done_fd);
    return NULL;
}

int seal_apply(struct seal *seal, const char *name, int64_t token, pid_t worker,
               const char *command, int cancel_fd, pawl_error *error) {
    pthread_t thread;
    struct seal_request *request = calloc(1, sizeof *request);
    if (!request) return PAWL_EINTERNAL;

    *request = (struct seal_request){
        .seal = seal, .token = token, .done_fd = poller_open_wakeup(), .error = PAWL_ERROR_INIT};
    snprintf(request->name, sizeof request->name, "%s", name);
    describe_process(worker, command, request->writer, sizeof request->writer);
    if (request->done_fd < 0 || pthread_create(&thread, NULL, seal_thread, request)) {
        poller_close(&request->done_fd);
        free(request);
        return PAWL_EINTERNAL;
    }

    if (clock_wait_fd(request->done_fd, POLLIN, INT64_MAX, cancel_fd) != 1) return PAWL_ECANCELLED;

    pthread_join(thread, NULL);
    int code = request->code;
    if (code) {
        *error = request->error;
        int available =
            (int)(sizeof error->message - sizeof "cannot seal '': " - strnlen(request->name, 160));
        snprintf(error->message, sizeof error->message, "cannot seal '%.160s': %.*s", request->name,
                 available, request->error.message);
    }

    poller_close(&request->done_fd);
    free(request);
    return code == PAWL_ETIMEOUT ? PAWL_EUNREACHABLE : code; /* the lock itself was not busy */
}

void seal_close(struct seal *seal) {
    if (!seal) return;

    pawl_store_close(seal->store);
    free(seal);
}
