#include "bench/c/service.h"
#include "bench/c/measure.h"
#include "bench/c/proxy.h"
#include <err.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Returns the port of "HOST:PORT" at the start of `text`, or 0 if HOST is not loopback. */
static int loopback_port(const char *text) {
    char host[16] = "";
    int port = 0;
    sscanf(text, "%15[^:,/?]:%5d", host, &port);
    return strcmp(host, "127.0.0.1") == 0 || strcmp(host, "localhost") == 0 ? port : 0;
}

void service_add_rtt(struct service *service, int64_t rtt_ns) {
    const char *url = service->direct_url;
    const char *begin = strstr(url, "://");
    if (!begin) errx(BENCH_FAILED, "--rtt needs a network, which %s lacks", service->name);

    begin += strlen("://");
    const char *end = begin + strcspn(begin, "/?");
    const char *credentials_end = memrchr(begin, '@', (size_t)(end - begin));
    if (credentials_end) begin = credentials_end + 1;

    char *delayed_url;
    size_t size;
    FILE *text = open_memstream(&delayed_url, &size);
    if (!text) abort();

    fprintf(text, "%.*s", (int)(begin - url), url);
    for (const char *host = begin; host <= end; host += strcspn(host, ",/?") + 1) {
        int port = loopback_port(host);
        if (!port) errx(BENCH_FAILED, "--rtt needs a URL with each server as 127.0.0.1:PORT");
        fprintf(text, "%s127.0.0.1:%d", host == begin ? "" : ",", proxy_start(port, rtt_ns));
    }
    fputs(end, text);
    if (fclose(text)) abort();
    service->url = delayed_url;
}

double service_cpu_us(const struct service *service) {
    int64_t total_ns = 0;
    for (int i = 0; i < service->n_pids; i++)
        total_ns += process_tree_cpu_ns(service->pids[i]);
    return service->n_pids ? (double)total_ns / 1e3 : (double)NAN;
}
