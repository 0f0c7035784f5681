/* The model of "once per period". It does no I/O on records and reads no clock.
 *
 * A period begins whenever the local clock, less the offset, reaches or jumps over a multiple of
 * the length. That is also when cron starts a job, so the starts of a schedule fall into different
 * periods if they are at least one length apart on that clock. A start belongs to the period in
 * which it happens, and expires one length later, when the next start replaces it. Each lock has
 * one record per length, which describes the last start that succeeded. A start runs if the record
 * is older than its period. It is done if the record has its period and the same start of the
 * schedule. Any other start is skipped, which is an error.
 *
 * For example, these periods begin in Berlin on the nights when the clock changes:
 *
 *            02:00 becomes 03:00            03:00 becomes 02:00
 *     1h     00:00  01:00  03:00  04:00     00:00  01:00  02:00  02:00  03:00
 *     2h     00:00  03:00  04:00            00:00  02:00  02:00  04:00
 *     6h     00:00  06:00                   00:00  06:00
 *
 * A time of day can repeat, but a date cannot, so a period of 24 hours begins only once a day.
 *
 * A negative offset is for starts that can be early, and makes the start count as later instead.
 * A boundary at 01:59 would not do, because a clock change can move it onto the start of 02:00. */
#ifndef PAWL_BASE_PERIOD_H
#define PAWL_BASE_PERIOD_H
#include "pawl.h"
#include <stdbool.h>

/* Two starts count as the same start of the schedule if they are closer than this, as those of
 * several workers are. Cron's starts are at least twice as far apart.
 *
 * Different hosts can be up to half a length apart. Beyond that, a start is nearer to the next or
 * the previous one of the schedule. The host name cannot tell, because each pod has a new one. */
#define PERIOD_SAME_START_MS 30000

/* Returns PAWL_EINVALID unless the arguments are as pawl_once_period requires, and the local time
 * zone can be loaded. */
int period_check(int64_t length_ms, int64_t offset_ms, pawl_error *error);

/* Returns the period of a start at `now_ms` (Unix time). The arguments must pass period_check. */
pawl_period period_containing(int64_t now_ms, int64_t length_ms, int64_t offset_ms);

/* The last start that succeeded. The times are those of its pawl_period, or 0 if there is none. */
struct period_record {
    int64_t start_ms;
    int64_t end_ms;
    int64_t now_ms;
    char host[65];
};

enum period_verdict {
    PERIOD_DUE,
    PERIOD_DONE,
    PERIOD_EXPIRED,   /* the start has waited for longer than a period */
    PERIOD_REPEATED,  /* another start of the schedule has used the period */
    PERIOD_OVERTAKEN, /* the record has a later period */
    PERIOD_FUTURE     /* that period is more than a length ahead of the clock */
};

/* Decides what becomes of a start on `host` that holds the lock at `clock_ms`. */
enum period_verdict period_judge(const pawl_period *period, const char *host,
                                 const struct period_record *last, int64_t clock_ms);
#endif
