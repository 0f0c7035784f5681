/* The lock service that is measured, with optional network latency. */
#ifndef PAWL_BENCH_SERVICE_H
#define PAWL_BENCH_SERVICE_H
#include <stdint.h>

enum { SERVICE_MAX_SERVERS = 16 };

/* The exit statuses of pawl-bench. */
enum { BENCH_OK = 0, BENCH_VIOLATION = 1, BENCH_FAILED = 125 };

struct service {
    char name[32];          /* the URL's scheme */
    const char *url;        /* for clients; leads through the proxies, if there are any */
    const char *direct_url; /* bypasses the proxies */
    int pids[SERVICE_MAX_SERVERS];
    int n_pids;
};

/* Puts a delaying proxy in front of each server and updates service->url. Exits unless all servers
 * listen on 127.0.0.1. */
void service_add_rtt(struct service *service, int64_t rtt_ns);

/* Returns the CPU time that the servers have used, or NAN if their pids are unknown. */
double service_cpu_us(const struct service *service);
#endif
