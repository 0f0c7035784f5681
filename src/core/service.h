/* An opened backend. The fields do not change after pawl_open, so any thread may read them. */
#ifndef PAWL_CORE_SERVICE_H
#define PAWL_CORE_SERVICE_H
#include "backend.h"
#include "core/rtt.h"

struct service {
    const struct backend_ops *ops;
    struct backend_caps caps; /* as adjusted by the URL */
    struct backend *backend;
    struct url *url;
    int64_t ttl_ms;    /* the client's ttl */
    int64_t margin_ms; /* 0 selects the default */
};

static inline bool service_has_leases(const struct service *service) {
    return service->caps.lease_scope != LEASE_SCOPE_NONE;
}

/* Returns how long a caller without a timeout waits for a slow connection. */
static inline int service_connect_ms(const struct backend_caps *caps) {
    if (caps->local) return 0;
    return caps->connect_timeout_ms ? (int)caps->connect_timeout_ms : SLOW_START_MS;
}
#endif
