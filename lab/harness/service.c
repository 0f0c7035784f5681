#include "lab/harness/service.h"
#include "lab/harness/command.h"
#include "lab/harness/measure.h"
#include "lab/harness/redis_cluster.h"
#include "lab/harness/sandbox.h"
#include "os/clock.h"
#include "pawl_private.h"
#include <math.h>
#include <stdlib.h>
#include <string.h>

static void start_redis(struct server servers[], int n) {
    for (int i = 0; i < n; i++)
        server_start_redis(&servers[i], NULL);
}

static void start_postgresql(struct server servers[], int n) {
    (void)n;
    server_start_postgres(servers, "max_connections = 200\nmax_locks_per_transaction = 256");
}

static void start_mysql(struct server servers[], int n) {
    (void)n;
    server_start_mysql(servers, NULL);
}

static void start_etcd(struct server servers[], int n) {
    server_start_etcd_cluster(servers, n, NULL);
}

static void start_kubernetes(struct server servers[], int n) {
    (void)n;
    server_start_kubernetes(servers);
}

static const struct service_type {
    const char *name;
    int default_nodes;
    int default_port;
    void (*start)(struct server servers[], int n);
} types[] = {
    {"redis", 1, 6379, start_redis},
    {"redlock", 5, 6379, start_redis},
    {"postgresql", 1, 5432, start_postgresql},
    {"mysql", 1, 3306, start_mysql},
    {"etcd", 3, 2379, start_etcd},
    {"kubernetes", 1, 443, start_kubernetes},
};

static const struct service_type *find_type(const char *name) {
    for (size_t i = 0; i < sizeof types / sizeof *types; i++)
        if (strcmp(types[i].name, name) == 0) return &types[i];
    return NULL;
}

/* Both names start the same cluster. They differ in the prefix of the URL. */
static bool is_redis_cluster(const char *backend) {
    return strcmp(backend, "redis-cluster") == 0 || strcmp(backend, "redis-spread") == 0;
}

static char *cluster_url(const struct service *service) {
    char url[512];
    const char *prefix = strcmp(service->name, "redis-spread") == 0 ? "pawl:" : NULL;
    redis_cluster_url(service->servers, service->n_proxies ? service->proxies : NULL, prefix, url,
                      sizeof url);

    char *copy = strdup(url);
    if (!copy) abort();
    return copy;
}

static int start_redis_cluster(struct service *service, const char *backend) {
    snprintf(service->name, sizeof service->name, "%s", backend);
    service->redis_cluster = true;
    service->n_servers = REDIS_CLUSTER_NODES;
    redis_cluster_start(service->servers, NULL, false);
    service->url = cluster_url(service);
    service->direct_url = cluster_url(service);
    return LAB_OK;
}

bool service_is_known(const char *backend) {
    return find_type(backend) != NULL || is_redis_cluster(backend);
}

int service_init(const char *url) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    int code = pawl_open(url, NULL, &client, &error);
    if (code) return lab_error("%s", error.message);

    int64_t deadline = clock_after_ms(clock_now_ns(), 60000);
    do
        code = pawl_init(client, 20000, &error);
    while ((code == PAWL_EUNREACHABLE || code == PAWL_EUNSAFE) && clock_now_ns() < deadline &&
           !lab_interrupted);
    pawl_close(client);
    return code && code != PAWL_EUNSUPPORTED ? lab_error("%s", error.message) : LAB_OK;
}

void service_attach(struct service *service, const char *url) {
    snprintf(service->name, sizeof service->name, "%.*s", (int)strcspn(url, ":"), url);
    service->url = strdup(url);
    service->direct_url = strdup(url);
    if (!service->url || !service->direct_url) abort();
}

static void append_host(char *hosts, size_t size, int index, int port) {
    size_t used = strlen(hosts);
    snprintf(hosts + used, size - used, "%s127.0.0.1:%d", index ? "," : "", port);
}

int service_start(struct service *service, const char *backend, int nodes) {
    const struct service_type *type = find_type(backend);
    bool is_cluster = type && type->default_nodes > 1;
    if (nodes > 1 && !is_cluster)
        return lab_error("--nodes applies to redlock and etcd, not to %s", backend);
    if (is_redis_cluster(backend)) return start_redis_cluster(service, backend);

    service->n_servers = nodes ? nodes : type->default_nodes;
    type->start(service->servers, service->n_servers);

    char url[256];
    snprintf(url, sizeof url, "%s://", type->name);
    for (int i = 0; i < service->n_servers; i++)
        append_host(url, sizeof url, i, service->servers[i].port);
    service_attach(service, is_cluster ? url : service->servers[0].url);
    return lab_interrupted ? LAB_INTERRUPTED : service_init(service->url);
}

/* Returns the port of "HOST[:PORT]" at the start of `text`, or 0 if HOST is not loopback. */
static int loopback_port(const char *text, int default_port) {
    char host[16] = "";
    int port = default_port;
    sscanf(text, "%15[^:,/?]:%5d", host, &port);
    return strcmp(host, "127.0.0.1") == 0 || strcmp(host, "localhost") == 0 ? port : 0;
}

/* Returns the proxy's port. Delaying only the requests needs one timer per round trip, which halves
 * the error. */
static int add_proxy(struct service *service, int port, int64_t rtt_ns) {
    struct proxy *proxy = proxy_start(port);
    proxy_set_latency(proxy, PROXY_TO_SERVER, rtt_ns);
    service->proxies[service->n_proxies++] = proxy;
    return proxy_port(proxy);
}

int service_add_rtt(struct service *service, int64_t rtt_ns) {
    if (service->redis_cluster) {
        for (int i = 0; i < service->n_servers; i++)
            add_proxy(service, service->servers[i].port, rtt_ns);
        free(service->url);
        service->url = cluster_url(service);
        return LAB_OK;
    }

    const struct service_type *type = find_type(service->name);
    const char *url = service->direct_url;
    const char *begin = strstr(url, "://");
    if (!type || !begin) return lab_error("--rtt needs " SERVICE_NAMES ", not %s", service->name);

    begin += strlen("://");
    const char *end = begin + strcspn(begin, "/?");
    const char *credentials_end = memrchr(begin, '@', (size_t)(end - begin));
    if (credentials_end) begin = credentials_end + 1;

    char hosts[256] = "";
    for (const char *host = begin; host <= end; host += strcspn(host, ",/?") + 1) {
        int port = loopback_port(host, type->default_port);
        if (!port || service->n_proxies == SERVICE_MAX_NODES)
            return lab_error("--rtt needs at most %d servers, all on 127.0.0.1; use --backend to "
                             "start them",
                             SERVICE_MAX_NODES);

        int index = service->n_proxies;
        append_host(hosts, sizeof hosts, index, add_proxy(service, port, rtt_ns));
    }

    free(service->url);
    if (asprintf(&service->url, "%.*s%s%s", (int)(begin - url), url, hosts, end) < 0) abort();
    return LAB_OK;
}

double service_cpu_us(const struct service *service) {
    int64_t total_ns = 0;
    for (int i = 0; i < service->n_servers; i++)
        total_ns += process_tree_cpu_ns(service->servers[i].pid);
    return service->n_servers ? (double)total_ns / 1e3 : (double)NAN;
}

void service_stop(struct service *service) {
    for (int i = 0; i < service->n_proxies; i++)
        proxy_stop(service->proxies[i]);
    for (int i = 0; i < service->n_servers; i++)
        server_stop(&service->servers[i]);
    free(service->url);
    free(service->direct_url);
}
