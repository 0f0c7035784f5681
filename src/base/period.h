/* Divides wall-clock time into the periods of pawl_once_period. */
#ifndef PAWL_BASE_PERIOD_H
#define PAWL_BASE_PERIOD_H
#include "pawl.h"
#include <stdbool.h>

/* A valid length is a whole number of seconds that divides 24 hours. */
bool period_is_valid_length(int64_t length_ms);

/* Returns the period that contains `now_ms` (Unix time). A length of 24 hours selects the local
 * calendar day, which can be shorter or longer. Other periods are aligned to UTC. */
pawl_period period_containing(int64_t now_ms, int64_t length_ms);
#endif
