/* pawl-lab up: runs a temporary lock service on loopback until it is interrupted. */
#include "lab/harness/sandbox.h"
#include "lab/harness/server.h"
#include "lab/lab.h"
#include "pawl.h"
#include <poll.h>
#include <stdio.h>
#include <string.h>

static const char help[] =
    "usage: pawl-lab up redis|redlock|postgresql|etcd [--json]\n"
    "  --json    print the URL as a JSON object\n"
    "Starts servers on free loopback ports, initializes them for pawl and prints their URL.\n"
    "Ctrl-C stops the servers and deletes their data.\n";

struct up_options {
    const char *service;
    bool json;
};

enum { MAX_SERVERS = 5 };

static void start_redis(struct server servers[]) {
    server_start_redis(&servers[0], NULL);
}

static void start_redlock(struct server servers[]) {
    for (int i = 0; i < 5; i++)
        server_start_redis(&servers[i], NULL);
}

static void start_postgresql(struct server servers[]) {
    server_start_postgres(&servers[0], "");
}

static void start_etcd(struct server servers[]) {
    server_start_etcd_cluster(servers, 3, NULL);
}

static const struct service {
    const char *name;
    int servers;
    void (*start)(struct server servers[]);
} services[] = {{"redis", 1, start_redis},
                {"redlock", 5, start_redlock},
                {"postgresql", 1, start_postgresql},
                {"etcd", 3, start_etcd}};

static const struct service *find_service(const char *name) {
    for (size_t i = 0; i < sizeof services / sizeof *services; i++)
        if (strcmp(services[i].name, name) == 0) return &services[i];
    return NULL;
}

static void format_url(const struct service *service, const struct server servers[], char *ret,
                       size_t size) {
    if (service->servers == 1) {
        snprintf(ret, size, "%s", servers[0].url);
        return;
    }

    snprintf(ret, size, "%s://", service->name);
    for (int i = 0; i < service->servers; i++) {
        size_t used = strlen(ret);
        snprintf(ret + used, size - used, "%s127.0.0.1:%d", i ? "," : "", servers[i].port);
    }
}

static int init_service(const char *url) {
    pawl_client *client;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_open(url, NULL, &client, &error);

    if (code == PAWL_OK) {
        code = pawl_init(client, 20000, &error);
        pawl_close(client);
    }
    return code == PAWL_OK || code == PAWL_EUNSUPPORTED ? LAB_OK : lab_error("%s", error.message);
}

static int run_service(const void *data) {
    const struct up_options *options = data;
    const struct service *service = find_service(options->service);
    struct server servers[MAX_SERVERS] = {0};
    char url[256];

    service->start(servers);
    format_url(service, servers, url, sizeof url);
    int code = lab_interrupted ? LAB_INTERRUPTED : init_service(url);
    if (code == LAB_OK && options->json)
        lab_print_json(json_pack("{s:s}", "url", url), 0);
    else if (code == LAB_OK)
        printf("%s\n\n    export PAWL_URL='%s'\n    pawl run job -- sleep 10\n\nPress Ctrl-C to "
               "stop.\n",
               url, url);

    if (code == LAB_OK && (fflush(stdout) || ferror(stdout)))
        code = lab_error("cannot write the URL to standard output");
    while (code == LAB_OK && !lab_interrupted)
        poll(NULL, 0, 200);

    for (int i = 0; i < service->servers; i++)
        server_stop(&servers[i]);
    return code;
}

int lab_up(int argc, char **argv) {
    struct up_options options = {0};
    for (int i = 1; i < argc; i++)
        if (strcmp(argv[i], "-h") == 0 || strcmp(argv[i], "--help") == 0) {
            fputs(help, stdout);
            return LAB_OK;
        } else if (strcmp(argv[i], "--json") == 0)
            options.json = true;
        else if (options.service || *argv[i] == '-')
            return lab_error("up: unknown argument: %s", argv[i]);
        else
            options.service = argv[i];
    if (!options.service)
        return lab_error("up requires redis, redlock, postgresql or etcd\n%s", help);
    if (!find_service(options.service))
        return lab_error("up requires redis, redlock, postgresql or etcd, not %s", options.service);
    return sandbox_run(run_service, &options, true);
}
