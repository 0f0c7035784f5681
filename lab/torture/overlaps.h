/* Separates the overlapping holds that docs/guarantees.md permits from those that it forbids.
 *
 * A fault that can lose grants permits an overlap only if it was active between the two grants, and
 * only on the locks that it affected. The second hold then also puts a semaphore over its limit,
 * but only by one holder, and only while the first hold lasts.
 *
 * The history shows when a grant arrived, not when the service made it. So either of two holds can
 * have the earlier grant:
 *
 *     service   grants 7 to A    loses its data    grants 8 to B
 *     callers                                          B holds 8    A holds 7 */
#ifndef PAWL_LAB_TORTURE_OVERLAPS_H
#define PAWL_LAB_TORTURE_OVERLAPS_H
#include "lab/torture/state.h"

struct overlaps {
    uint64_t forbidden; /* includes excess holders of a semaphore */
    uint64_t permitted;
    uint64_t concurrent_readers; /* pairs of overlapping shared holds */
};

/* Implements history_limits.can_have_lost. `context` is a struct torture_run. */
bool overlaps_can_have_lost(const void *context, const struct history_event *hold,
                            int64_t before_ns);

/* Reorders run->holds, and describes each forbidden overlap on stderr. */
struct overlaps overlaps_count(struct torture_run *run);
#endif
