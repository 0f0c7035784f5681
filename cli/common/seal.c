#include "cli/common/seal.h"
#include "base/url_alias.h"
#include "cli/common/open.h"
#include "os/clock.h"
#include "os/poller.h"
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A call to a busy store cannot be cancelled, so it runs in a thread that can be abandoned. */
struct seal_request {
    pawl_store *store;
    char name[PATH_MAX];
    char writer[256];
    int64_t token;
    int64_t seal_id;
    int done_fd; /* a wakeup */
    int code;
    pawl_error error;
};

struct seal {
    pawl_store *stores[OPTION_LIST_MAX];
    int n_stores;
    char backend[32]; /* scheme of the lock's backend */
    struct seal_request request;
    bool is_abandoned; /* a thread may still use the request */
};

int seal_open(const struct option_list *stores, const char *name, const char *lock_url,
              struct seal **ret) {
    if (stores->count == 0) return 0;

    struct seal *seal = calloc(1, sizeof *seal);
    if (!seal) return log_error(EXIT_FAILED, name, "out of memory");

    const char *alias = url_scheme_alias(lock_url);
    if (alias) lock_url = alias;
    snprintf(seal->backend, sizeof seal->backend, "%.*s", (int)strcspn(lock_url, ":"), lock_url);

    int code = 0;
    seal->n_stores = stores->count;
    for (int i = 0; !code && i < stores->count; i++)
        code = open_store(stores->values[i], name, 0, &seal->stores[i]);

    if (code)
        seal_close(seal);
    else
        *ret = seal;
    return code;
}

int seal_check(struct seal *seal, pawl_error *error) {
    pawl_grant grant = {sizeof grant, "pawl-doctor", 1, PAWL_UNKNOWN_BACKEND};
    pawl_error cause = PAWL_ERROR_INIT;
    int code = pawl_store_seal(seal->stores[0], &grant, 0, NULL, &cause);

    /* A refused token still shows that the fence works. */
    if (code == PAWL_OK || code >= PAWL_ESTALE) return PAWL_OK;
    *error = cause;
    return code;
}

static void *seal_thread(void *data) {
    struct seal *seal = data;
    struct seal_request *request = &seal->request;
    pawl_grant grant = {sizeof grant, request->name, request->token, seal->backend};
    request->code =
        pawl_store_seal(request->store, &grant, request->seal_id, request->writer, &request->error);
    poller_signal(request->done_fd);
    return NULL;
}

static int run_request(struct seal *seal, int cancel_fd, pawl_error *error) {
    pthread_t thread;
    struct seal_request *request = &seal->request;
    request->error = (pawl_error)PAWL_ERROR_INIT;
    request->done_fd = poller_open_wakeup();
    if (request->done_fd < 0 || pthread_create(&thread, NULL, seal_thread, seal)) {
        poller_close(&request->done_fd);
        snprintf(error->message, sizeof error->message,
                 "cannot seal: out of descriptors or threads");
        return PAWL_EINTERNAL;
    }

    seal->is_abandoned = clock_wait_fd(request->done_fd, POLLER_READ, INT64_MAX, cancel_fd) != 1;
    if (seal->is_abandoned) return PAWL_ECANCELLED;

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
    return code == PAWL_ETIMEOUT ? PAWL_EUNREACHABLE : code; /* the lock itself was not busy */
}

/* A set can repeat a name, whose second seal would be refused. */
static bool is_repeated(const pawl_lock *lock, size_t index) {
    for (size_t i = 0; i < index; i++)
        if (strcmp(pawl_name_at(lock, i), pawl_name_at(lock, index)) == 0) return true;
    return false;
}

int seal_apply(struct seal *seal, const pawl_lock *lock, pid_t worker, const char *command,
               int cancel_fd, pawl_error *error) {
    if (!seal) return PAWL_OK;

    struct seal_request *request = &seal->request;
    describe_process(worker, command, request->writer, sizeof request->writer);
    request->seal_id = pawl_new_seal_id();

    for (int store = 0; store < seal->n_stores; store++) {
        for (size_t i = 0; pawl_name_at(lock, i); i++) {
            if (is_repeated(lock, i)) continue;

            request->store = seal->stores[store];
            request->token = pawl_token_at(lock, i);
            snprintf(request->name, sizeof request->name, "%s", pawl_name_at(lock, i));
            int code = run_request(seal, cancel_fd, error);
            if (code) return code;
        }
    }
    return PAWL_OK;
}

void seal_close(struct seal *seal) {
    if (!seal || seal->is_abandoned) return;

    for (int i = 0; i < seal->n_stores; i++)
        pawl_store_close(seal->stores[i]);
    free(seal);
}
