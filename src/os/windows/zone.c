#include "os/zone.h"
#include "os/process.h"
#include "os/windows/win32.h"

/* The C library accepts any TZ, and reads most of them wrongly: "<+03>-3" becomes -03:00. */
int zone_check(pawl_error *error) {
    const char *zone = process_getenv("TZ");
    if (!zone || strcmp(zone, "UTC") == 0) return PAWL_OK;
    return error_set(
        error, PAWL_EINVALID, NULL,
        "Windows cannot read the time zone '%.100s', and periods follow the local clock; "
        "unset TZ to use the system's zone, or set it to UTC",
        zone);
}

void zone_reload(void) {
}

long zone_offset_s(time_t at) {
    struct tm date = {0};
    if (process_getenv("TZ") || !gmtime_r(&at, &date)) return 0;

    SYSTEMTIME local, utc = {.wYear = (WORD)(date.tm_year + 1900),
                             .wMonth = (WORD)(date.tm_mon + 1),
                             .wDay = (WORD)date.tm_mday,
                             .wHour = (WORD)date.tm_hour,
                             .wMinute = (WORD)date.tm_min,
                             .wSecond = (WORD)date.tm_sec};
    if (!SystemTimeToTzSpecificLocalTime(NULL, &utc, &local)) return 0;

    date = (struct tm){.tm_year = local.wYear - 1900,
                       .tm_mon = local.wMonth - 1,
                       .tm_mday = local.wDay,
                       .tm_hour = local.wHour,
                       .tm_min = local.wMinute,
                       .tm_sec = local.wSecond};
    return (long)(timegm(&date) - at);
}
