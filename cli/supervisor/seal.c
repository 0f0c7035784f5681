#include "cli/supervisor/seal.h"
#include "base/redact.h"
#include "base/url.h"
#include "cli/common/open.h"
#include "cli/common/options.h"
#include "os/clock.h"
#include <errno.h>
#include <libgen.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

struct seal {
    pawl_guard *guard;
    char *name, *resource;
    char *path;           /* of a guard in a file or a directory; NULL: a service's */
    char service[32];     /* scheme of the lock's service */
    bool secret_resource; /* "password=a#b": keep the resource out of messages */
};

static char *path_of(const char *text) {
    struct url *url;
    if ((strncmp(text, "dir:", 4) != 0 && strncmp(text, "sqlite:", 7) != 0) ||
        url_parse(text, &url, NULL))
        return NULL;
    char *path = strdup(url->path);
    url_free(url);
    return path;
}

/* In "redis://user:a#b@host", the '#' belongs to the password. A resource may contain '@' only
 * after a complete URL that has a path and no user. */
static bool splits_userinfo(const char *text, const char *mark) {
    if (!strchr(mark, '@')) return false;

    const char *hosts = strstr(text, "://");
    if (!hosts || hosts > mark) return !strchr(text, '=') && *text != '@';

    hosts += 3;
    bool has_path = hosts + strcspn(hosts, "/") < mark;
    return !has_path || *hosts == ':' || strchr(hosts, '@') < mark || redact_invalid_host(hosts);
}

/* Finds the '#' of GUARD#RESOURCE (NULL if absent). *ret_secret tells whether the resource could
 * also be the end of a password. Returns 0, or prints an error and returns the exit code. */
static int find_resource(const char *text, const char *name, const char **ret_mark,
                         bool *ret_secret) {
    const char *mark = *ret_mark = strrchr(text, '#');
    if (!mark) return 0;

    char *shown = redact_url(text);
    if (!shown) return log_error(EXIT_FAILED, name, "out of memory");

    int code = 0;
    *ret_secret = !strstr(shown, mark);
    if (!mark[1])
        code = log_error(EXIT_FAILED, name, "--seal %s: no resource behind '#'", shown);
    else if (redact_finds_secret(mark + 1) || (*ret_secret && splits_userinfo(text, mark)))
        code = log_error(EXIT_FAILED, name,
                         "--seal %s: cannot tell the resource from a password; write '#' in a "
                         "password as %%23, or use @PROFILE#RESOURCE",
                         shown);
    free(shown);
    return code;
}

int seal_open(const char *text, const char *name, const char *lock_url, struct seal **ret) {
    const char *mark;
    bool secret_resource = false;
    if (*text == '@' ? reject_secret("--seal", text) : reveal_url(text, &text)) return EXIT_FAILED;
    if (find_resource(text, name, &mark, &secret_resource)) return EXIT_FAILED;

    struct seal *seal = calloc(1, sizeof *seal);
    char *url = mark ? strndup(text, (size_t)(mark - text)) : strdup(text);
    int code = 0;
    if (seal) {
        snprintf(seal->service, sizeof seal->service, "%.*s", (int)strcspn(lock_url, ":"),
                 lock_url);
        seal->secret_resource = secret_resource;
        seal->name = strdup(name);
        seal->resource = strdup(mark ? mark + 1 : name);
        seal->path = url ? path_of(url) : NULL;
    }
    if (!seal || !url || !seal->name || !seal->resource)
        code = log_error(EXIT_FAILED, name, "out of memory");
    else
        code = open_guard(url, name, &seal->guard);
    free(url);
    if (code)
        seal_close(seal);
    else
        *ret = seal;
    return code;
}

/* *ret_there: the guard's file or directory is there, or it is a service's. PAWL_EDENIED: it is
 * not, and cannot be made: only the last part of its path would be. */
static int look_at_place(const struct seal *seal, bool *ret_there, pawl_error *error) {
    *ret_there = !seal->path || access(seal->path, F_OK) == 0;
    if (*ret_there) return PAWL_OK;
    char *copy = errno == ENOENT ? strdup(seal->path) : NULL;
    int number = errno;
    if (copy && access(dirname(copy), W_OK | X_OK) == 0)
        number = 0;
    else if (copy)
        number = errno;
    free(copy);
    if (!number) return PAWL_OK;
    snprintf(error->message, sizeof error->message,
             "the guard's place %.300s is not there, and cannot be made: %s", seal->path,
             strerror(number));
    return error->code = PAWL_EDENIED;
}

int seal_look(struct seal *seal, pawl_error *error) {
    pawl_guard_record *record = NULL;
    bool there;
    int code = look_at_place(seal, &there, error);
    if (code || !there) return code;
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
    pawl_error own = PAWL_ERROR_INIT;
    code = pawl_guard_seal(seal->guard, &write, &own);
    if (code == PAWL_OK || code >= PAWL_GSTALE) return PAWL_OK; /* whatever it judged: it could */
    if (code == PAWL_EINVALID) return PAWL_OK;                  /* a set with rule seq judges so */
    *error = own;
    return code;
}

/* A guard that others keep busy cannot be cancelled: so it is asked in a thread, which may be left
 * behind. */
struct raising {
    struct seal *seal;
    char by[256];
    int64_t token;
    int done_fd; /* eventfd */
    int code;
    pawl_error said;
};

static void *raise_main(void *data) {
    struct raising *raising = data;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = raising->seal->resource;
    write.lock = raising->seal->name;
    write.token = raising->token;
    write.writer = raising->by;
    write.service = *raising->seal->service ? raising->seal->service : NULL;
    raising->code = pawl_guard_seal(raising->seal->guard, &write, &raising->said);
    eventfd_write(raising->done_fd, 1);
    return NULL;
}

int seal_raise(struct seal *seal, int64_t token, pid_t worker, const char *command, int cancel_fd,
               pawl_error *error) {
    pthread_t thread;
    struct raising *raising = calloc(1, sizeof *raising);
    if (!raising) return PAWL_EINTERNAL;
    *raising = (struct raising){
        .seal = seal, .token = token, .done_fd = eventfd(0, EFD_CLOEXEC), .said = PAWL_ERROR_INIT};
    describe_process(worker, command, raising->by, sizeof raising->by);
    if (raising->done_fd < 0 || pthread_create(&thread, NULL, raise_main, raising)) {
        if (raising->done_fd >= 0) close(raising->done_fd);
        free(raising);
        return PAWL_EINTERNAL;
    }
    if (clock_wait_fd(raising->done_fd, POLLIN, INT64_MAX, cancel_fd) != 1) return PAWL_ECANCELLED;
    pthread_join(thread, NULL);
    int code = raising->code;
    if (code) {
        *error = raising->said;
        int room =
            (int)(sizeof error->message - sizeof "cannot seal '': " - strnlen(seal->resource, 160));
        snprintf(error->message, sizeof error->message, "cannot seal '%.160s': %.*s",
                 seal->resource, room, raising->said.message);
        if (seal->secret_resource) redact_echo(error->message, seal->resource);
    }
    close(raising->done_fd);
    free(raising);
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
