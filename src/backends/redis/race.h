/* Connects to the first usable servers of a list. The next server is tried as soon as one fails or
 * is slow. A slow server stays in the race, so only the deadline discards a late reply. */
#ifndef PAWL_BACKENDS_REDIS_RACE_H
#define PAWL_BACKENDS_REDIS_RACE_H
#include "net/resp/link.h"

struct redis_race {
    const struct resp_config *config;
    const struct url_host *hosts; /* NULL for config->socket_path */
    size_t n_hosts;
    enum resp_role role;

    /* The number of servers to connect to. The race ends with fewer if the others fail or are slow.
     */
    size_t n_wanted;

    /* Optional. Adds commands to a new link. Their handlers reject the server by setting the link's
     * error and closing it. */
    void (*prepare)(struct resp_link *link, size_t index, void *data);
    void *data;

    /* Optional. If no server is usable, receives the index of one that hung up in the handshake. */
    int *ret_hung_up;
};

/* Returns one link per host, or NULL if no server is usable. The winners are ready and the other
 * links are closed. The caller closes the winners and frees the array. */
struct resp_link *redis_race_run(const struct redis_race *race, struct deadline deadline,
                                 pawl_error *error);
#endif
