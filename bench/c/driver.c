/* The pawl driver, and the selection of a baseline driver by URL. */
#include "bench/c/driver.h"
#include "base/error.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct client {
    pawl_client *pawl;
    pawl_lock *lock;
    int64_t token;
    int slots;
    char key[200];
};

static void close_client(void *data, bool remove_files) {
    (void)remove_files;
    struct client *client = data;
    if (client->lock) pawl_release(client->lock, 1000, NULL);
    pawl_close(client->pawl);
    free(client);
}

static int open_client(const char *url, const char *key, bool contended, void **ret,
                       pawl_error *error) {
    (void)contended;
    struct client *client = calloc(1, sizeof *client);
    if (!client) return error_errno(error, PAWL_EINTERNAL, NULL, "cannot allocate a client");

    snprintf(client->key, sizeof client->key, "%s", key);
    pawl_options options = PAWL_OPTIONS_INIT;
    options.label = "pawl-bench";

    int code = pawl_open(url, &options, &client->pawl, error);
    if (code == PAWL_OK) code = pawl_connect(client->pawl, 5000, error);
    if (code) {
        close_client(client, false);
        return code;
    }

    *ret = client;
    return PAWL_OK;
}

static int acquire(void *data, pawl_error *error) {
    struct client *client = data;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.slots = client->slots;

    int code = pawl_acquire(client->pawl, client->key, &options, &client->lock, error);
    if (code == PAWL_OK) client->token = pawl_token(client->lock);
    return code;
}

static int release(void *data, pawl_error *error) {
    struct client *client = data;
    pawl_lock *lock = client->lock;
    client->lock = NULL;
    return pawl_release(lock, 5000, error);
}

static int64_t token(const void *data) {
    return ((const struct client *)data)->token;
}

const struct driver driver_pawl = {
    .open = open_client,
    .acquire = acquire,
    .release = release,
    .token = token,
    .close = close_client,
};

void *driver_add_slot_caller(const void *client, int slots) {
    struct client *caller = malloc(sizeof *caller);
    if (!caller) abort();

    *caller = *(const struct client *)client;
    caller->slots = slots;
    return caller;
}

int driver_slot(const void *caller) {
    return pawl_slot(((const struct client *)caller)->lock);
}

const struct driver *driver_baseline(const char *url) {
    static const struct {
        const char *scheme;
        const struct driver *driver;
    } baselines[] = {
        {"file:", &driver_file},
        {"redis:", &driver_redis},
        {"redis+unix:", &driver_redis},
        {"redlock:", &driver_redlock},
        {"postgresql:", &driver_postgresql},
        {"postgres:", &driver_postgresql},
        {"etcd:", &driver_etcd},
    };
    for (size_t i = 0; i < sizeof baselines / sizeof *baselines; i++)
        if (strncmp(url, baselines[i].scheme, strlen(baselines[i].scheme)) == 0)
            return baselines[i].driver;
    return NULL;
}

void driver_server_info(const char *url, char *ret_version, size_t size, uint64_t *ret_requests) {
    const struct driver *baseline = driver_baseline(url);
    *ret_version = 0;
    *ret_requests = 0;
    if (baseline && baseline->server_info)
        baseline->server_info(url, ret_version, size, ret_requests);
}
