/* Starts a single etcd member or a cluster. */
#include "lab/harness/server.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Returns the reply with its headers, or NULL. The caller frees it. */
static char *http_get(const struct server *server, const char *path) {
    int fd = server_connect(server->port);
    if (fd < 0) return NULL;

    FILE *file = fdopen(fd, "r");
    if (!file) abort();

    char *reply = NULL;
    size_t size = 0;
    if (dprintf(fd, "GET %s HTTP/1.0\r\n\r\n", path) < 0 || getdelim(&reply, &size, 0, file) < 0) {
        free(reply);
        reply = NULL;
    }
    fclose(file);
    return reply;
}

/* etcd reports that it is healthy once the cluster has a leader. */
static bool is_healthy(const struct server *server) {
    char *reply = http_get(server, "/health");
    bool healthy = reply && strstr(reply, "\"health\":\"true\"");
    free(reply);
    return healthy;
}

bool server_etcd_is_follower(const struct server *server) {
    char *metrics = http_get(server, "/metrics");
    bool is_follower = metrics && strstr(metrics, "\netcd_server_has_leader 1") &&
                       strstr(metrics, "\netcd_server_is_leader 0");
    free(metrics);
    return is_follower;
}

/* The client port uses TLS if the options include a certificate. */
static const char *client_scheme(const char *const options[]) {
    for (; options && *options; options++)
        if (strncmp(*options, "--cert-file=", 12) == 0) return "https";
    return "http";
}

/* `listen` is the member's peer port, and `advertise` is the port that the other members use. */
static void add_common_args(struct server *server, int listen, int advertise,
                            const char *const options[]) {
    const char *scheme = client_scheme(options);
    snprintf(server->url, sizeof server->url, "etcd://127.0.0.1:%d", server->port);
    server_arg(server, "etcd");
    server_arg(server, "--data-dir");
    server_arg(server, "%s/data", server->dir);
    server_arg(server, "--listen-client-urls=%s://127.0.0.1:%d", scheme, server->port);
    server_arg(server, "--advertise-client-urls=%s://127.0.0.1:%d", scheme, server->port);
    server_arg(server, "--listen-peer-urls=http://127.0.0.1:%d", listen);
    server_arg(server, "--initial-advertise-peer-urls=http://127.0.0.1:%d", advertise);
    for (; options && *options; options++)
        server_arg(server, "%s", *options);
}

void server_start_etcd(struct server *server, const char *const options[]) {
    int peer = server_free_port();
    server_make_dir(server, "etcd");
    server->port = server_free_port();
    server->ready = strcmp(client_scheme(options), "http") == 0 ? is_healthy : server_is_listening;
    add_common_args(server, peer, peer, options);
    server_arg(server, "--initial-cluster=default=http://127.0.0.1:%d", peer);
    server_run(server);
}

static void start_cluster(struct server members[], int n, const int listen[], const int advertise[],
                          const char *const options[]) {
    char cluster[512] = "";
    for (int i = 0; i < n; i++)
        snprintf(cluster + strlen(cluster), sizeof cluster - strlen(cluster),
                 "%sm%d=http://127.0.0.1:%d", i ? "," : "", i, advertise[i]);

    for (int i = 0; i < n; i++) {
        server_make_dir(&members[i], "etcd");
        members[i].port = server_free_port();
        members[i].ready = server_is_listening; /* there is no leader until a quorum has started */
        add_common_args(&members[i], listen[i], advertise[i], options);
        server_arg(&members[i], "--name=m%d", i);
        server_arg(&members[i], "--initial-cluster=%s", cluster);
        server_run(&members[i]);
    }

    for (int i = 0; i < n; i++) {
        if (strcmp(client_scheme(options), "http") == 0) members[i].ready = is_healthy;
        server_wait_ready(&members[i]);
    }
}

void server_start_etcd_cluster(struct server members[], int n, const char *const options[]) {
    int peers[8];
    for (int i = 0; i < n; i++)
        peers[i] = server_free_port();
    start_cluster(members, n, peers, peers, options);
}

void server_start_etcd_proxied(struct server members[], int n, const int listen[],
                               const int advertise[]) {
    start_cluster(members, n, listen, advertise, NULL);
}
