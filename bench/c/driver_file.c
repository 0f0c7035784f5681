/* The file baseline: open, flock and close. */
#include "base/error.h"
#include "base/url.h"
#include "bench/c/driver.h"
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <unistd.h>

struct client {
    int fd;
    int *fds;
    long n_fds;
    char path[400];
};

static int open_client(const char *text, const char *key, bool contended, void **ret,
                       pawl_error *error) {
    (void)contended;
    struct url *url;
    int code = url_parse(text, &url, error);
    if (code) return code;

    struct client *client = calloc(1, sizeof *client);
    if (!client) abort();

    snprintf(client->path, sizeof client->path, "%s/%s.raw", url->path, key);
    url_free(url);
    *ret = client;
    return PAWL_OK;
}

static int lock_file(const char *path, int *ret, pawl_error *error) {
    int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0) return error_errno(error, PAWL_EDENIED, path, "cannot open %s", path);

    while (flock(fd, LOCK_EX))
        if (errno != EINTR) {
            close(fd);
            return error_errno(error, PAWL_EINTERNAL, path, "cannot lock %s", path);
        }
    *ret = fd;
    return PAWL_OK;
}

static int acquire(void *data, pawl_error *error) {
    struct client *client = data;
    return lock_file(client->path, &client->fd, error);
}

static int release(void *data, pawl_error *error) {
    struct client *client = data;
    return close(client->fd)
               ? error_errno(error, PAWL_EINTERNAL, client->path, "cannot close %s", client->path)
               : PAWL_OK;
}

static int acquire_many(void *data, long n, pawl_error *error) {
    struct client *client = data;
    client->fds = calloc((size_t)n, sizeof *client->fds);
    if (!client->fds) abort();

    for (; client->n_fds < n; client->n_fds++) {
        char path[440];
        snprintf(path, sizeof path, "%s.%ld", client->path, client->n_fds);
        int code = lock_file(path, &client->fds[client->n_fds], error);
        if (code) return code;
    }
    return PAWL_OK;
}

static void close_client(void *data, bool remove_files) {
    struct client *client = data;
    for (long i = 0; i < client->n_fds; i++) {
        char path[440];
        snprintf(path, sizeof path, "%s.%ld", client->path, i);
        close(client->fds[i]);
        if (remove_files) unlink(path);
    }

    free(client->fds);
    if (remove_files) unlink(client->path);
    free(client);
}

const struct driver driver_file = {
    .open = open_client,
    .acquire = acquire,
    .release = release,
    .close = close_client,
    .acquire_many = acquire_many,
};
