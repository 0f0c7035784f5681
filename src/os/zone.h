/* The local time zone, which periods follow. */
#ifndef PAWL_OS_ZONE_H
#define PAWL_OS_ZONE_H
#include "base/error.h"
#include <time.h>

/* Returns PAWL_EINVALID if the system would read the zone wrongly, or replace it with UTC. */
int zone_check(pawl_error *error);

/* The part of zone_check that refuses a value of TZ which systems read differently. */
int zone_check_is_portable(const char *zone, pawl_error *error);

/* Applies a change of TZ or of the system's zone. */
void zone_reload(void);

/* Returns by how many seconds the local clock is ahead of UTC at that time. */
long zone_offset_s(time_t at);
#endif
