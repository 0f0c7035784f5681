/* A lock service for `pawl-lab up` and the benchmarks, with optional network latency. */
#ifndef PAWL_LAB_HARNESS_SERVICE_H
#define PAWL_LAB_HARNESS_SERVICE_H
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"

enum { SERVICE_MAX_NODES = 7 };

struct service {
    char name[32];    /* the backend or the URL scheme */
    char *url;        /* for clients; leads through the proxies, if there are any */
    char *direct_url; /* bypasses the proxies */
    bool redis_cluster;
    int n_servers; /* 0 unless service_start created the service */
    struct server servers[SERVICE_MAX_NODES];
    int n_proxies;
    struct proxy *proxies[SERVICE_MAX_NODES];
};

/* Functions with an int result return LAB_OK, or print an error and return LAB_FAILED. */

#define SERVICE_NAMES                                                                              \
    "redis, redis-cluster, redis-spread, redlock, postgresql, mysql, etcd or kubernetes"

/* Returns whether a backend is one of SERVICE_NAMES. */
bool service_is_known(const char *backend);

/* Starts temporary servers and initializes them for pawl. `nodes` is the size of a Redlock or etcd
 * cluster, or 0 for the default. */
int service_start(struct service *service, const char *backend, int nodes);

/* Refers to a service that is already running. */
void service_attach(struct service *service, const char *url);

/* Puts a delaying proxy in front of each server and updates service->url. The servers must listen
 * on 127.0.0.1. */
int service_add_rtt(struct service *service, int64_t rtt_ns);

/* Runs pawl_init, and retries while the servers are still starting. */
int service_init(const char *url);

/* Returns the CPU time that the servers have used, or NAN for an attached service. */
double service_cpu_us(const struct service *service);

/* Stops the proxies and the servers that were started. Accepts a zeroed struct. */
void service_stop(struct service *service);
#endif
