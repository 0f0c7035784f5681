/* Latency histograms with logarithmic buckets. */
#ifndef PAWL_LAB_BENCH_HISTOGRAM_H
#define PAWL_LAB_BENCH_HISTOGRAM_H
#include "lab/harness/measure.h"

/* Bucket i starts at 64 ns * 2^(i/4). */
enum { HISTOGRAM_BARS = 120 };
void samples_histogram(const struct samples *samples, uint32_t ret[HISTOGRAM_BARS]);

/* Returns the fractional bucket index of a latency. */
double histogram_bar(double us);
#endif
