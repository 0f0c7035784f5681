/* Writes benchmark results as a self-contained HTML page with histograms. */
#ifndef PAWL_LAB_BENCH_BENCH_REPORT_H
#define PAWL_LAB_BENCH_BENCH_REPORT_H
#include "lab/bench/bench_print.h"

struct bench_page {
    const struct bench_row *rows;
    int n;
    struct noise before;
    struct noise after;
    double spread;
    const char *version;
    const char *command;
};

/* Returns LAB_OK, or prints an error and returns LAB_FAILED. */
int bench_report(const char *path, const struct bench_page *page);
#endif
