/* Naive locks for one machine: flock, flock with a token counter, and a pid file. The counter
 * deliberately ignores write errors. */
#include "base/error.h"
#include "lab/naive/naive.h"
#include "os/clock.h"
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

struct client {
    char dir[128];
    char path[256];
    int fd; /* -1: not held */
};

static int open_client(const char *url, int64_t ttl_ms, void **ret, pawl_error *error) {
    (void)ttl_ms; /* file locks do not expire */
    struct client *client = calloc(1, sizeof *client);
    if (!client) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    snprintf(client->dir, sizeof client->dir, "%s", url + strlen("file:"));
    client->fd = -1;
    *ret = client;
    return PAWL_OK;
}

static void close_client(void *data) {
    struct client *client = data;
    if (client->fd >= 0) close(client->fd);
    free(client);
}

/* --- flock --- */

static int lock_file(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    *ret_token = 0;
    snprintf(client->path, sizeof client->path, "%s/%.60s", client->dir, name);
    client->fd = open(client->path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (client->fd < 0) return error_errno(error, PAWL_EDENIED, NULL, "%s", client->path);
    if (flock(client->fd, LOCK_EX | LOCK_NB) == 0) return PAWL_OK;

    close(client->fd);
    client->fd = -1;
    return error_set(error, PAWL_EBUSY, NULL, "%s is locked", client->path);
}

static int release_flock(void *data, pawl_error *error) {
    struct client *client = data;
    (void)error;
    if (client->fd >= 0) close(client->fd);
    client->fd = -1;
    return PAWL_OK;
}

const struct naive naive_flock = {"flock on a file", open_client, lock_file, release_flock,
                                  close_client};

/* --- with a counter --- */

static int lock_and_count(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    long long last = 0;
    char path[256];
    char temp_path[256];
    int code = lock_file(data, name, ret_token, error);
    if (code) return code;

    snprintf(path, sizeof path, "%s/counter", client->dir);
    snprintf(temp_path, sizeof temp_path, "%s/counter.new", client->dir);
    FILE *file = fopen(path, "re");
    if (file && fscanf(file, "%lld", &last) != 1) last = 0;
    if (file) fclose(file);
    file = fopen(temp_path, "we");

    if (file) {
        fprintf(file, "%lld\n", last + 1);
        fclose(file);
        (void)rename(temp_path, path);
    }
    *ret_token = last + 1;
    return PAWL_OK;
}

const struct naive naive_counter = {"flock, with a token counter that is replaced by rename",
                                    open_client, lock_and_count, release_flock, close_client};

/* --- a file with a pid --- */

static bool owner_is_dead(const char *path) {
    int pid = 0;
    FILE *file = fopen(path, "re");
    if (file && fscanf(file, "%d", &pid) != 1) pid = 0;
    if (file) fclose(file);
    return pid > 0 && kill(pid, 0) != 0 && errno == ESRCH;
}

static int create_pidfile(void *data, const char *name, int64_t *ret_token, pawl_error *error) {
    struct client *client = data;
    *ret_token = 0;
    snprintf(client->path, sizeof client->path, "%s/%.60s.pid", client->dir, name);
    if (owner_is_dead(client->path)) unlink(client->path);

    int fd = open(client->path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0 && errno == EEXIST)
        return error_set(error, PAWL_EBUSY, NULL, "%s exists and its process is running",
                         client->path);
    if (fd < 0) return error_errno(error, PAWL_EDENIED, NULL, "%s", client->path);

    dprintf(fd, "%d\n", (int)getpid());
    close(fd);
    return PAWL_OK;
}

static int release_pidfile(void *data, pawl_error *error) {
    struct client *client = data;
    (void)error;
    unlink(client->path);
    return PAWL_OK;
}

const struct naive naive_pidfile = {"a pid file that is removed if kill -0 finds no process",
                                    open_client, create_pidfile, release_pidfile, close_client};
