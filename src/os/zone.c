#include "os/zone.h"
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

/* For a value such as PST8PDT, glibc reads the file of that name. musl takes it for a rule without
 * dates, and applies summer time all year. Such a value is refused, because clients would disagree
 * about the period. */
static bool lacks_summer_dates(const char *zone) {
    char summer[2];
    return sscanf(zone, "%*[A-Za-z]%*[-+0-9:]%1[A-Za-z]", summer) == 1 && !strchr(zone, ',');
}

int zone_check_is_portable(const char *zone, pawl_error *error) {
    if (!zone || !lacks_summer_dates(zone)) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL,
                     "C libraries disagree about the time zone '%.100s', so clients could use "
                     "different periods; use a name such as America/New_York",
                     zone);
}
