/* wasi-libc knows only UTC. The host also finds the zones that a program has embedded. */
#include "os/zone.h"
#include "os/wasm/host.h"

int zone_check(pawl_error *error) {
    char reason[300];
    int code = zone_check_is_portable(getenv("TZ"), error);
    if (code || host_load_zone(reason, sizeof reason)) return code;

    return error_set(error, PAWL_EINVALID, NULL,
                     "cannot load the time zone %s, and periods follow the local clock; correct "
                     "the name, install tzdata, or import time/tzdata",
                     reason);
}

void zone_reload(void) {
    char reason[300];
    host_load_zone(reason, sizeof reason);
}

long zone_offset_s(time_t at) {
    return host_zone_offset_s(at);
}
