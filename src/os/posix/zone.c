#include "os/zone.h"
#include "os/fs.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#ifdef __GLIBC__
#define TZSET_READS_TZDIR 1
#else
#define TZSET_READS_TZDIR 0
#endif

static bool is_zone_file(const char *path) {
    char magic[4];
    return fs_read(path, magic, sizeof magic) == sizeof magic &&
           memcmp(magic, "TZif", sizeof magic) == 0;
}

/* Recognizes the values of TZ that need no file: UTC, and rules such as JST-9 or <+03>-3. */
static bool is_zone_rule(const char *zone) {
    if (!*zone || !strcmp(zone, "UTC") || !strcmp(zone, "Etc/UTC") || !strcmp(zone, "GMT"))
        return true;

    char name[16];
    char offset[2];
    return (sscanf(zone, "<%15[^>]>%1[-+0-9]", name, offset) == 2 ||
            sscanf(zone, "%15[A-Za-z]%1[-+0-9]", name, offset) == 2) &&
           strlen(name) >= 3;
}

/* tzset reports no errors. It uses UTC if it cannot load the zone, so this repeats its search. */
int zone_check(pawl_error *error) {
    const char *zone = getenv("TZ");
    const char *directory = TZSET_READS_TZDIR ? getenv("TZDIR") : NULL;
    char path[PATH_MAX] = "";
    char target[256] = "";
    if (!directory || !*directory) directory = "/usr/share/zoneinfo";

    if (!zone) {
        /* A system without this link uses UTC on purpose. */
        if (readlink("/etc/localtime", target, sizeof target - 1) < 0) return PAWL_OK;
        zone = "/etc/localtime";
    }
    if (zone_check_is_portable(zone, error)) return PAWL_EINVALID;

    if (*zone == ':') zone++;
    if (*zone == '/')
        snprintf(path, sizeof path, "%s", zone);
    else
        snprintf(path, sizeof path, "%s/%s", directory, zone);
    if (is_zone_rule(zone) || is_zone_file(path)) return PAWL_OK;

    return error_set(error, PAWL_EINVALID, NULL,
                     "cannot load the time zone '%.100s' from %.200s, and periods follow the local "
                     "clock; correct the name, or install tzdata",
                     *target ? target : zone, path);
}

void zone_reload(void) {
    tzset();
}

long zone_offset_s(time_t at) {
    struct tm local = {0};
    localtime_r(&at, &local);
    return local.tm_gmtoff;
}
