/* One server, as one connection sees it. */
#ifndef PAWL_BACKENDS_REDIS_NODE_H
#define PAWL_BACKENDS_REDIS_NODE_H
#include "net/resp/link.h"

struct redis_address {
    char host[RESP_HOST_SIZE];
    int port; /* 0 for the Unix socket in the URL */
};

struct redis_node {
    struct resp_link link;
    struct redis_address address;
    bool serves_locks;

    /* See "The identity check" in lock.c. */
    int64_t trusted_until_ns;
    int64_t acquire_latency_ns;

    /* The remaining fields are used only in a cluster. */
    bool is_member;
    bool owns_slots;     /* or is importing one */
    int64_t progress_ns; /* when the link last received a reply or became busy */
    int64_t reconnect_at_ns;
};
#endif
