#include "tests/contract/network.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct network network;

/* A URL may name a server twice. */
static struct proxy *proxy_for(int port) {
    static int ports[MAX_PROXIES];
    for (int i = 0; i < network.n; i++)
        if (ports[i] == port) return network.proxies[i];

    ports[network.n] = port;
    return network.proxies[network.n++] = proxy_start(port);
}

pawl_client *network_open(struct suite *suite, const pawl_options *options) {
    static const char host[] = "127.0.0.1:";
    const char *from = suite->fixture->url();
    char url[512] = "";

    network.n = 0;
    for (const char *at; (at = strstr(from, host)) && network.n < MAX_PROXIES; from = at) {
        at += strlen(host);
        snprintf(url + strlen(url), sizeof url - strlen(url), "%.*s%d", (int)(at - from), from,
                 proxy_port(proxy_for(atoi(at))));
        at += strspn(at, "0123456789");
    }
    snprintf(url + strlen(url), sizeof url - strlen(url), "%s", from);

    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client = NULL;
    if (pawl_open(url, options, &client, &error)) fail_msg("pawl_open: %s", error.message);
    return client;
}

void network_close(pawl_client *client) {
    pawl_close(client);
    for (int i = 0; i < network.n; i++)
        proxy_stop(network.proxies[i]);
}

void network_cut(bool refuse) {
    for (int i = 0; i < network.n; i++)
        proxy_cut(network.proxies[i], refuse);
}

void network_freeze(bool on) {
    for (int i = 0; i < network.n; i++)
        proxy_freeze(network.proxies[i], on);
}

void network_delay_replies(int64_t ms) {
    for (int i = 0; i < network.n; i++)
        proxy_delay(network.proxies[i], PROXY_TO_CLIENT, ms);
}
