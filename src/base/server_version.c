#include "base/server_version.h"
#include "base/error.h"
#include <stdio.h>

/* Returns a number that sorts like the version, or -1. */
static int parse(const char *version) {
    int major, minor = 0;
    if (!version) return -1;
    if (*version == 'v') version++;
    return sscanf(version, "%4d.%4d", &major, &minor) > 0 ? major * 10000 + minor : -1;
}

bool server_version_is_known(const char *version) {
    return parse(version) >= 0;
}

int server_version_check(const char *node, const char *product, const char *version,
                         const char *minimum, pawl_error *error) {
    if (!server_version_is_known(version) || parse(version) >= parse(minimum)) return PAWL_OK;
    return error_set(error, PAWL_EUNSUPPORTED, node,
                     "%s runs %s %.60s, but pawl needs %s or later; upgrade the server", node,
                     product, version, minimum);
}
