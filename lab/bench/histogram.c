#include "lab/bench/histogram.h"
#include <math.h>
#include <string.h>

double histogram_bar(double us) {
    return log2(us / .064) * 4;
}

void samples_histogram(const struct samples *samples, uint32_t ret[HISTOGRAM_BARS]) {
    memset(ret, 0, HISTOGRAM_BARS * sizeof *ret);
    for (size_t i = 0; i < samples->n; i++) {
        int bar = samples->ns[i] > 64 ? (int)histogram_bar((double)samples->ns[i] / 1e3) : 0;
        ret[bar < HISTOGRAM_BARS ? bar : HISTOGRAM_BARS - 1]++;
    }
}
