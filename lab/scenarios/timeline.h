/* Draws a trace as an SVG timeline. Horizontal positions are percentages, so the image fits any
 * width without scaling its text. Colors come from CSS, which allows a dark mode. */
#ifndef PAWL_LAB_SCENARIOS_TIMELINE_H
#define PAWL_LAB_SCENARIOS_TIMELINE_H
#include "lab/scenarios/trace.h"
#include <stdio.h>

extern const char timeline_style[]; /* CSS rules for the timelines */
extern const char timeline_defs[];  /* SVG patterns; write them once, before the timelines */

int timeline_height(const struct trace *trace);

/* Draws a timeline whose full width represents `scale_ns`. */
void timeline_draw(FILE *out, const struct trace *trace, int64_t scale_ns);

/* Writes text with the special characters of HTML escaped. */
void html_write_escaped(FILE *out, const char *text);

/* Returns the duration of the longest trace, for use as a common scale. */
int64_t timeline_scale(const struct trace *traces, int n);
#endif
