/* Puts a proxy between one client and each server of the fixture. */
#ifndef PAWL_TESTS_CONTRACT_NETWORK_H
#define PAWL_TESTS_CONTRACT_NETWORK_H
#include "lab/harness/proxy.h"
#include "tests/contract/calls.h"

enum { MAX_PROXIES = 8 };

extern struct network {
    struct proxy *proxies[MAX_PROXIES];
    int n;
} network;

/* Starts the proxies, and opens a client that connects through them. */
pawl_client *network_open(struct suite *, const pawl_options *);

/* Closes the client and stops the proxies. */
void network_close(pawl_client *);

/* These apply a fault of proxy.h to all proxies. */
void network_cut(bool refuse);
void network_freeze(bool on);
void network_delay_replies(int64_t ms);
#endif
