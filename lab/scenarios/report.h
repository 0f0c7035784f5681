/* report.h: stories as one page of HTML with pictures, that needs nothing else. */
#ifndef PAWL_LAB_SCENARIOS_REPORT_H
#define PAWL_LAB_SCENARIOS_REPORT_H
#include "lab/scenarios/trace.h"

/* LAB_OK, or LAB_FAILED and says why. Stories of one scenario stand together. */
int report_write(const char *path, const struct trace *stories, int n);
#endif
