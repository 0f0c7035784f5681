/* Writes traces as a self-contained HTML page with timelines. */
#ifndef PAWL_LAB_SCENARIOS_REPORT_H
#define PAWL_LAB_SCENARIOS_REPORT_H
#include "lab/scenarios/trace.h"

/* The traces of each scenario must be adjacent. Returns LAB_OK, or prints an error and returns
 * LAB_FAILED. */
int report_write(const char *path, const struct trace *traces, int n);
#endif
