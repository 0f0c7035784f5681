#include "backends/etcd/cluster.h"
#include "backends/etcd/errors.h"
#include "os/clock.h"
#include <stdlib.h>

#define FAILOVER_TIMEOUT_MIN_NS NS_PER_S /* etcd's default election timeout */
#define PEAK_LIFETIME_NS (20 * NS_PER_S)
#define RENEWAL_SUSPECT_NS (50 * NS_PER_MS)

void etcd_close(struct backend *backend, bool forked) {
    if (!forked) pthread_mutex_destroy(&backend->inbox.mutex);
    etcd_config_free(&backend->config);
    free(backend->endpoints);
    free(backend);
}

enum op_result etcd_open(const struct url *url, struct backend_caps *caps, struct backend **ret,
                         pawl_error *error) {
    (void)caps;
    struct backend *backend = calloc(1, sizeof *backend);
    if (!backend) return etcd_out_of_memory(error);
    pthread_mutex_init(&backend->inbox.mutex, NULL);

    enum op_result result = etcd_config_parse(url, &backend->config, error);
    if (result == OP_OK) {
        backend->endpoints = calloc(backend->config.n_hosts, sizeof *backend->endpoints);
        if (!backend->endpoints) result = etcd_out_of_memory(error);
    }

    if (result == OP_OK)
        *ret = backend;
    else
        etcd_close(backend, false);
    return result;
}

size_t etcd_choose_endpoint(struct backend *backend) {
    unsigned preferred = atomic_load(&backend->preferred_endpoint);

    /* The core repeats an overdue renewal on a new connection, which should use another member. */
    int64_t sent_ns = atomic_load(&backend->endpoints[preferred].renewal_sent_ns);
    if (sent_ns && clock_now_ns() - sent_ns > RENEWAL_SUSPECT_NS)
        etcd_skip_endpoint(backend, preferred,
                           atomic_load(&backend->endpoints[preferred].renewal_address));
    return atomic_load(&backend->preferred_endpoint);
}

/* If several threads report the same failure, only the first one advances the index. Otherwise it
 * could wrap around to the failed endpoint. */
void etcd_skip_endpoint(struct backend *backend, size_t endpoint, uint64_t address) {
    if (address) atomic_store(&backend->endpoints[endpoint].avoided_address, address);

    unsigned expected = (unsigned)endpoint;
    atomic_compare_exchange_strong(&backend->preferred_endpoint, &expected,
                                   (expected + 1) % (unsigned)backend->config.n_hosts);
}

static int64_t peak_latency_ns(struct backend *backend, int64_t now_ns) {
    if (now_ns >= atomic_load(&backend->peak_expires_ns)) return 0;
    return atomic_load(&backend->peak_latency_ns);
}

/* Concurrent updates can lose a sample, which costs at most one retry. */
void etcd_record_latency(struct backend *backend, int64_t sent_ns, int64_t now_ns) {
    if (now_ns - sent_ns <= peak_latency_ns(backend, now_ns)) return;
    atomic_store(&backend->peak_latency_ns, now_ns - sent_ns);
    atomic_store(&backend->peak_expires_ns, now_ns + PEAK_LIFETIME_NS);
}

int64_t etcd_failover_timeout_ns(struct backend *backend, int64_t now_ns) {
    return max_i64(FAILOVER_TIMEOUT_MIN_NS, 2 * peak_latency_ns(backend, now_ns));
}
