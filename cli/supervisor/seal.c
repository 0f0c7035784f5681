#include "cli/supervisor/seal.h"
#include "base/redact.h"
#include "base/url_alias.h"
#include "cli/common/open.h"
#include "cli/common/options.h"
#include "os/clock.h"
#include "os/poller.h"
#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct seal {
    pawl_guard *guard;
    char *name;
    char *resource;
    char *path;           /* NULL unless the guard is a directory */
    char service[32];     /* scheme of the lock's service */
    bool has_resource;    /* otherwise the resource has the name of the lock */
    bool secret_resource; /* it may be part of a password, so never print it */
};

static char *guard_path(const char *text) {
    struct url *url;
    if (strncmp(text, "dir:", 4) != 0 || url_parse(text, &url, NULL)) return NULL;
    char *path = strdup(url->path);
    url_free(url);
    return path;
}

/* Checks the resource of GUARD#RESOURCE, where `guard` is the text before the last '#'. *ret_secret
 * is set if the resource could also be the end of a password, as in "?password=a#b". Returns 0, or
 * prints an error and returns the exit code. */
static int check_resource(const char *guard, const char *resource, const char *name,
                          bool *ret_secret) {
    if (!*resource)
        return log_error(EXIT_FAILED, name, "--seal: the resource after '#' is missing");

    bool is_ambiguous = redact_is_connection_string(resource);
    struct url *url;
    if (url_parse(guard, &url, NULL) == PAWL_OK) { /* otherwise a profile, or open_guard fails */
        /* In "redis://user:12#b@host", the '#' belongs to the password. A resource may contain '@'
         * only after a complete URL that has a path and no user. */
        bool may_end_userinfo = url->n_hosts && strchr(resource, '@');
        is_ambiguous |= may_end_userinfo && (url->user || url->password || !*url->path);
        *ret_secret = may_end_userinfo || url_matches("*[*]", url->redacted);
        url_free(url);
    }
    if (!is_ambiguous) return 0;

    return log_error(EXIT_FAILED, name,
                     "--seal: cannot distinguish the resource from a password; write '#' in a "
                     "password as %%23, or use @PROFILE#RESOURCE");
}

int seal_open(const char *text, const char *name, const char *lock_url, struct seal **ret) {
    if (*text == '@' ? reject_secret("--seal", text) : reveal_url(text, &text)) return EXIT_FAILED;

    const char *separator = strrchr(text, '#');
    struct seal *seal = calloc(1, sizeof *seal);
    char *url = separator ? strndup(text, (size_t)(separator - text)) : strdup(text);
    int code = 0;
    if (seal) {
        const char *alias = url_scheme_alias(lock_url);
        if (alias) lock_url = alias;
        snprintf(seal->service, sizeof seal->service, "%.*s", (int)strcspn(lock_url, ":"),
                 lock_url);
        seal->has_resource = separator != NULL;
        seal->name = strdup(name);
        seal->resource = strdup(separator ? separator + 1 : name);
        seal->path = url ? guard_path(url) : NULL;
    }

    if (!seal || !url || !seal->name || !seal->resource)
        code = log_error(EXIT_FAILED, name, "out of memory");
    else if (separator)
        code = check_resource(url, seal->resource, name, &seal->secret_resource);
    if (!code) code = open_guard(url, name, &seal->guard);
    free(url);
    if (code)
        seal_close(seal);
    else
        *ret = seal;
    return code;
}

/* Returns PAWL_EDENIED if the guard's path is missing and cannot be created. A guard creates only
 * the last component of its path. *ret_exists is always true for a guard on a server. */
static int check_guard_path(const struct seal *seal, bool *ret_exists, pawl_error *error) {
    *ret_exists = !seal->path || access(seal->path, F_OK) == 0;
    if (*ret_exists) return PAWL_OK;

    char *copy = errno == ENOENT ? strdup(seal->path) : NULL;
    int saved_errno = errno;
    if (copy && access(dirname(copy), W_OK | X_OK) == 0)
        saved_errno = 0;
    else if (copy)
        saved_errno = errno;
    free(copy);
    if (!saved_errno) return PAWL_OK;

    snprintf(error->message, sizeof error->message, "cannot create the guard %.300s: %s",
             seal->path, strerror(saved_errno));
    return error->code = PAWL_EDENIED;
}

int seal_check(struct seal *seal, pawl_error *error) {
    pawl_guard_record *record = NULL;
    bool exists;
    int code = check_guard_path(seal, &exists, error);
    if (code || !exists) return code;

    code = pawl_guard_get(seal->guard, seal->resource, &record, error);
    if (!code) pawl_guard_free(record);
    if (code && code != PAWL_GNORECORD) return code;

    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = write.lock = seal->name;

    /* Repeat the stored token: a lower one would be refused before anything is written. */
    write.token = 1;
    if (pawl_guard_get(seal->guard, seal->name, &record, NULL) == PAWL_OK) {
        write.token = max_i64(record->token, 1);
        pawl_guard_free(record);
    }

    pawl_error write_error = PAWL_ERROR_INIT;
    code = pawl_guard_seal(seal->guard, &write, &write_error);

    /* A rejected token still shows that the guard works. */
    if (code == PAWL_OK || code >= PAWL_GSTALE) return PAWL_OK;

    *error = write_error;
    return code;
}

const char *seal_resource(const struct seal *seal) {
    return seal->has_resource ? seal->resource : NULL;
}

/* A call to a busy guard cannot be cancelled, so it runs in a thread that can be abandoned. */
struct seal_request {
    struct seal *seal;
    char name[PATH_MAX];
    const char *resource;
    char writer[256];
    int64_t token;
    int done_fd; /* a wakeup */
    int code;
    pawl_error error;
};

static void *seal_thread(void *data) {
    struct seal_request *request = data;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = request->resource;
    write.lock = request->name;
    write.token = request->token;
    write.writer = request->writer;
    write.service = *request->seal->service ? request->seal->service : NULL;
    request->code = pawl_guard_seal(request->seal->guard, &write, &request->error);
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
    request->resource = seal->has_resource ? seal->resource : request->name;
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
        int available = (int)(sizeof error->message - sizeof "cannot seal '': " -
                              strnlen(request->resource, 160));
        snprintf(error->message, sizeof error->message, "cannot seal '%.160s': %.*s",
                 request->resource, available, request->error.message);
        if (seal->secret_resource) redact_echo(error->message, seal->resource);
    }

    poller_close(&request->done_fd);
    free(request);
    return code == PAWL_ETIMEOUT ? PAWL_EUNREACHABLE : code; /* the lock itself was not busy */
}

void seal_close(struct seal *seal) {
    if (!seal) return;

    pawl_guard_close(seal->guard);
    free(seal->name);
    free(seal->resource);
    free(seal->path);
    free(seal);
}
