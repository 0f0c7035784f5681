/* Prints benchmark results as a table or as JSON. */
#ifndef PAWL_LAB_BENCH_BENCH_PRINT_H
#define PAWL_LAB_BENCH_BENCH_PRINT_H
#include "lab/bench/bench.h"

void bench_print_header(const struct bench_plan *plan);
void bench_print_row(const struct bench_row *row);
void bench_print_json(const struct bench_row *row, const struct noise *noise);

/* Describes the machine and its load. `version` is the server's name and version, or "". */
void bench_print_machine(const struct noise *before, const struct noise *after, double spread,
                         const char *version);
#endif
