/* Virtual time that a test advances explicitly. There is one true time. Each virtual clock has its
 * own offset and drift from it, like the clocks of different machines. */
#ifndef PAWL_TESTS_LIB_VIRTUAL_CLOCK_H
#define PAWL_TESTS_LIB_VIRTUAL_CLOCK_H
#include <stdint.h>

struct virtual_clock {
    int64_t offset_ns;
    int64_t fast_ppm; /* The drift in parts per million. A positive value runs fast. */
};

int64_t virtual_true_ns(void);
void virtual_set_ns(int64_t true_ns);
void virtual_advance_ns(int64_t ns);
int64_t virtual_read_ns(const struct virtual_clock *);

/* Returns the true time at which the clock reaches at_ns, rounded up. INT64_MAX means never. */
int64_t virtual_when_ns(const struct virtual_clock *, int64_t at_ns);
#endif
