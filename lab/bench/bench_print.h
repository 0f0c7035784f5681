/* Prints benchmark results as a table or as JSON. */
#ifndef PAWL_LAB_BENCH_BENCH_PRINT_H
#define PAWL_LAB_BENCH_BENCH_PRINT_H
#include "lab/bench/bench.h"

enum bench_scenario { CYCLE, THOUSAND, HANDOFF, RELAY, MANY, SCENARIOS };
extern const char *const scenario_names[SCENARIOS];

void bench_print_header(enum bench_scenario scenario, const struct bench_plan *plan);
void bench_print_row(enum bench_scenario scenario, const char *service,
                     const struct bench_row *row);
void bench_print_json(enum bench_scenario scenario, const char *service,
                      const struct bench_plan *plan, const struct bench_row *row,
                      const struct noise *noise);

/* Describes the machine and its load. `version` is the server's name and version, or "". */
void bench_print_machine(const struct noise *before, const struct noise *after, double spread,
                         const char *version);

/* Returns the spread of the throughput across trials as a percentage. Uses the baseline if it was
 * measured. */
double row_spread(const struct bench_row *row);
#endif
