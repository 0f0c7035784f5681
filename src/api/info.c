/* The public functions that describe the library and its backends. */
#include "api/registry.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/metrics.h"
#include "core/context.h"
#include <stdlib.h>
#include <string.h>

PAWL_EXPORT void pawl_guarantees(pawl_client *client, pawl_backend_info *ret) {
    const struct backend_caps *caps = &client->service.caps;
    const pawl_backend_info info = {
        .size = sizeof info,
        .scheme = caps->scheme,
        .safe_without_fence = caps->safe_without_fence,
        .shared = caps->shared,
        .fifo = caps->fifo,
        .uses_lease = caps->lease_scope != LEASE_SCOPE_NONE,
    };
    abi_struct_write(ret, &info);
}

PAWL_EXPORT size_t pawl_metrics(char *text, size_t size) {
    struct text out = {0};
    metrics_write(&process_metrics, true, &out);
    char *full_text = text_finish(&out);
    size_t length = full_text ? out.length : 0;
    if (size) {
        size_t n = length < size ? length : size - 1;
        if (n) memcpy(text, full_text, n);
        text[n] = 0;
    }

    free(full_text);
    return length;
}

/* --- version and error strings --- */

static char version_text[160];

static void format_version(void) {
    char list[128];
    registry_list_schemes(list, sizeof list);
    snprintf(version_text, sizeof version_text, PAWL_VERSION_TEXT " %s; layout 1", list);
}

PAWL_EXPORT const char *pawl_version(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, format_version);
    return version_text;
}

PAWL_EXPORT const char *pawl_strerror(int code) {
    static const char *const texts[] = {
        "success",
        "busy",
        "timed out",
        "cancelled",
        "lock lost",
        "service unreachable",
        "denied",
        "unsafe configuration",
        "invalid argument",
        "not supported",
        "internal error",
        "overloaded",
        "client closed",
        "in progress",
        "skipped",
        "deadlock",
        "ticket no longer valid",
    };
    static const char *const refusal_texts[] = {
        "stale token",
        "local token",
        "damaged token",
        "no token",
    };
    if (code >= PAWL_ESTALE && code <= PAWL_ENOTOKEN) return refusal_texts[code - PAWL_ESTALE];
    return code >= 0 && code <= PAWL_ETICKET ? texts[code] : "unknown code";
}
