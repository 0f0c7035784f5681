#include "lab/scenarios/timeline.h"
#include <stdlib.h>
#include <string.h>

enum { MAX_LANES = 24, LABEL_HEIGHT = 17, BAR_HEIGHT = 18, LANE_HEIGHT = 42, AXIS_HEIGHT = 24 };

const char timeline_style[] =
    ".t{display:block;font:12px/1 system-ui,sans-serif;overflow:visible}"
    ".t text{fill:var(--ink)}"
    " .t .mute{fill:var(--mute)}"
    " .t .who{font-weight:600}"
    ".rule{stroke:var(--line);stroke-width:1}"
    " .lane{fill:var(--lane)}"
    ".c0{fill:var(--c0)}"
    " .c1{fill:var(--c1)}"
    " .c2{fill:var(--c2)}"
    " .c3{fill:var(--c3)}"
    " .cx{fill:var(--mute)}"
    ".wait{stroke:var(--mute);stroke-width:2;stroke-dasharray:1 4;"
    "stroke-linecap:round}"
    ".pause{fill:url(#hatch);stroke:var(--ink);stroke-width:1;stroke-opacity:.55}"
    ".fault{fill:var(--fault)}"
    " .both{fill:var(--bad);fill-opacity:.22;stroke:var(--bad);stroke-width:2}"
    ".bad{fill:var(--bad)}"
    " .badline{stroke:var(--bad);stroke-width:2.5;fill:none}"
    " .stroke{stroke:var(--ink);stroke-width:2.5;fill:none}"
    ".ring{fill:var(--page);stroke:var(--bad);stroke-width:2.5}"
    " .dot{fill:var(--page);stroke:var(--ink);stroke-width:2}"
    ".t .in{fill:#fff;font-weight:600}";

const char timeline_defs[] =
    "<svg width=\"0\" height=\"0\" style=\"position:absolute\" aria-hidden=\"true\">"
    "<defs>"
    "<pattern id=\"hatch\" width=\"7\" height=\"7\" patternUnits=\"userSpaceOnUse\" "
    "patternTransform=\"rotate(45)\">"
    "<rect width=\"7\" height=\"7\" fill=\"var(--page)\" fill-opacity=\".72\"/>"
    "<rect width=\"2\" height=\"7\" fill=\"var(--ink)\" "
    "fill-opacity=\".5\"/></pattern></defs></svg>\n";

struct canvas {
    FILE *out;
    const struct trace *trace;
    int64_t scale_ns;
    const char *lane[MAX_LANES];
    bool is_fault[MAX_LANES];
    int n_lanes;
};

void html_write_escaped(FILE *out, const char *text) {
    for (; *text; text++)
        switch (*text) {
        case '<':
            fputs("&lt;", out);
            break;
        case '>':
            fputs("&gt;", out);
            break;
        case '&':
            fputs("&amp;", out);
            break;
        case '"':
            fputs("&quot;", out);
            break;
        default:
            fputc(*text, out);
        }
}

static int lane_of(struct canvas *canvas, const char *actor, bool is_fault) {
    for (int i = 0; i < canvas->n_lanes; i++)
        if (strcmp(canvas->lane[i], actor) == 0) return i;
    if (canvas->n_lanes == MAX_LANES) return MAX_LANES - 1;
    canvas->lane[canvas->n_lanes] = actor;
    canvas->is_fault[canvas->n_lanes] = is_fault;
    return canvas->n_lanes++;
}

/* Assigns lanes to the faults first and then to the workers. */
static void find_lanes(struct canvas *canvas) {
    const struct trace *trace = canvas->trace;
    for (int i = 0; i < trace->n_spans; i++)
        if (trace->spans[i].kind == SPAN_FAULT) lane_of(canvas, trace->spans[i].actor, true);
    for (int i = 0; i < trace->n_spans; i++)
        if (trace->spans[i].kind != SPAN_FAULT) lane_of(canvas, trace->spans[i].actor, false);
}

static bool has_writes(const struct trace *trace) {
    for (int i = 0; i < trace->n_points; i++)
        if (trace->points[i].kind <= POINT_REFUSED) return true;
    return false;
}

int timeline_height(const struct trace *trace) {
    struct canvas canvas = {.trace = trace};
    find_lanes(&canvas);
    return (canvas.n_lanes + has_writes(trace)) * LANE_HEIGHT + AXIS_HEIGHT;
}

int64_t timeline_scale(const struct trace *traces, int n) {
    int64_t scale = 1;
    for (int i = 0; i < n; i++)
        if (traces[i].n_steps && traces[i].ended - traces[i].began > scale)
            scale = traces[i].ended - traces[i].began;
    return scale;
}

static double time_x(const struct canvas *canvas, int64_t at) {
    double fraction = (double)(at - canvas->trace->began) / (double)canvas->scale_ns;
    if (fraction < 0) fraction = 0;
    if (fraction > 1) fraction = 1;
    return .8 + 97 * fraction;
}

static int lane_y(int lane) {
    return lane * LANE_HEIGHT + LABEL_HEIGHT;
}

/* Returns the CSS class of a worker. Colors are assigned in lane order. */
static const char *color_class(struct canvas *canvas, const char *actor) {
    static const char *const classes[] = {"c0", "c1", "c2", "c3"};
    int n = 0;
    int lane = lane_of(canvas, actor, false);
    for (int i = 0; i < lane; i++)
        n += !canvas->is_fault[i];
    return n < 4 ? classes[n] : "cx";
}

static void write_title(struct canvas *canvas, const char *text) {
    fputs("<title>", canvas->out);
    html_write_escaped(canvas->out, text);
    fputs("</title>", canvas->out);
}

static void draw_box(struct canvas *canvas, const char *class, int64_t from, int64_t to, int top,
                     int height, const char *text) {
    double left = time_x(canvas, from);
    double width = time_x(canvas, to) - left;
    fprintf(canvas->out,
            "<rect class=\"%s\" x=\"%.2f%%\" y=\"%d\" width=\"%.2f%%\" height=\"%d\" rx=\"3\">",
            class, left, top, width < .25 ? .25 : width, height);
    if (text && *text) write_title(canvas, text);
    fputs("</rect>\n", canvas->out);
}

/* Draws a fixed-size marker at a point in time. `drawing` must be centered on the origin. */
static void draw_marker(struct canvas *canvas, int64_t at, int middle, const char *drawing,
                        const char *text) {
    fprintf(canvas->out, "<svg class=\"t\" x=\"%.2f%%\" y=\"%d\">", time_x(canvas, at), middle);
    if (*text) write_title(canvas, text);
    fprintf(canvas->out, "%s</svg>\n", drawing);
}

static void draw_lanes(struct canvas *canvas) {
    for (int i = 0; i < canvas->n_lanes; i++) {
        fprintf(canvas->out,
                "<rect class=\"lane\" x=\"0\" y=\"%d\" width=\"100%%\" height=\"%d\" rx=\"3\"/>",
                lane_y(i), BAR_HEIGHT);
        fprintf(canvas->out, "<text class=\"%s\" x=\"0\" y=\"%d\">",
                canvas->is_fault[i] ? "mute" : "who", lane_y(i) - 6);
        html_write_escaped(canvas->out, canvas->lane[i]);
        fputs("</text>\n", canvas->out);
    }
}

static void draw_spans(struct canvas *canvas) {
    const struct trace *trace = canvas->trace;
    char text[160];
    double last = -1;
    for (int i = 0; i < trace->n_spans; i++) {
        const struct span *span = &trace->spans[i];
        int top = lane_y(lane_of(canvas, span->actor, false));
        double from = time_x(canvas, span->kind == SPAN_HOLD ? span->requested : span->from);
        double to = time_x(canvas, span->kind == SPAN_HOLD ? span->from : span->to);
        if ((span->kind == SPAN_HOLD || span->kind == SPAN_WAIT) && to - from > .4)
            fprintf(canvas->out,
                    "<line class=\"wait\" x1=\"%.2f%%\" x2=\"%.2f%%\" y1=\"%d\" y2=\"%d\"/>\n",
                    from, to, top + BAR_HEIGHT / 2, top + BAR_HEIGHT / 2);
        if (span->kind == SPAN_FAULT)
            draw_box(canvas, "fault", span->from, span->to, top + 3, BAR_HEIGHT - 6, span->text);
        if (span->kind != SPAN_HOLD) continue;

        /* Draw very short holds as thin lines, and skip those that would cover each other. */
        if (time_x(canvas, span->to) - time_x(canvas, span->from) < .25) {
            if (time_x(canvas, span->from) - last > .15) {
                draw_box(canvas, color_class(canvas, span->actor), span->from, span->to, top,
                         BAR_HEIGHT, NULL);
                last = time_x(canvas, span->from);
            }
            continue;
        }
        snprintf(text, sizeof text, "%s holds the lock%s", span->actor,
                 span->outcome == HISTORY_LOST ? " until it detects the loss" : "");
        draw_box(canvas, color_class(canvas, span->actor), span->from, span->to, top, BAR_HEIGHT,
                 text);
    }
    for (int i = 0; i < trace->n_spans; i++)
        if (trace->spans[i].kind == SPAN_PAUSE)
            draw_box(canvas, "pause", trace->spans[i].from, trace->spans[i].to,
                     lane_y(lane_of(canvas, trace->spans[i].actor, false)) - 2, BAR_HEIGHT + 4,
                     "paused");
}

/* Outlines overlapping holds in red. */
static void draw_overlaps(struct canvas *canvas) {
    const struct trace *trace = canvas->trace;
    for (int i = 0; i < trace->n_spans; i++)
        for (int k = 0; k < trace->n_spans; k++) {
            const struct span *a = &trace->spans[i];
            const struct span *b = &trace->spans[k];
            if (i == k || a->kind != SPAN_HOLD || b->kind != SPAN_HOLD || a->from >= b->to ||
                b->from >= a->to)
                continue;
            draw_box(canvas, "both", a->from > b->from ? a->from : b->from,
                     a->to < b->to ? a->to : b->to, lane_y(lane_of(canvas, a->actor, false)) - 3,
                     BAR_HEIGHT + 6, "two holders at once");
        }
}

static void draw_points(struct canvas *canvas) {
    static const char *const drawings[POINT_KINDS] = {
        [POINT_ACCEPTED] = "<circle class=\"dot\" r=\"5\"/>",
        [POINT_STALE] = ("<circle class=\"bad\" r=\"7\"/>"
                         "<text class=\"in\" y=\"4\" text-anchor=\"middle\">!</text>"),
        [POINT_REFUSED] =
            "<circle class=\"ring\" r=\"7\"/><path class=\"badline\" d=\"M-4.5 4.5 4.5-4.5\"/>",
        [POINT_KILLED] = "<path class=\"stroke\" d=\"M-6-6 6 6M-6 6 6-6\"/>",
        [POINT_LOST] = "<path class=\"stroke\" d=\"M0-12V12M-4-12H4M-4 12H4\"/>"};
    static const char *const labels[POINT_KINDS] = {
        "write accepted", "stale write accepted", "write rejected", "killed", "lock loss detected"};
    char text[240];

    for (int i = 0; i < canvas->trace->n_points; i++) {
        const struct point *point = &canvas->trace->points[i];
        snprintf(text, sizeof text, "%s: %s%s%s", point->actor, labels[point->kind],
                 *point->text ? ": " : "", point->text);
        draw_marker(canvas, point->at,
                    lane_y(lane_of(canvas, point->actor, false)) + BAR_HEIGHT / 2,
                    drawings[point->kind], text);
    }
}

/* Draws the resource lane in the color of the last writer, or in red after a stale write. */
static void draw_resource(struct canvas *canvas) {
    const struct trace *trace = canvas->trace;
    int top = lane_y(canvas->n_lanes);

    fprintf(canvas->out, "<text class=\"mute\" x=\"0\" y=\"%d\">resource</text>", top - 6);
    fprintf(canvas->out,
            "<rect class=\"lane\" x=\"0\" y=\"%d\" width=\"100%%\" height=\"%d\" rx=\"3\"/>\n", top,
            BAR_HEIGHT);

    for (int i = 0; i < trace->n_points; i++) {
        const struct point *point = &trace->points[i];
        int64_t end = trace->ended;
        if (point->kind != POINT_ACCEPTED && point->kind != POINT_STALE) continue;
        for (int k = 0; k < trace->n_points; k++)
            if (trace->points[k].kind <= POINT_STALE && trace->points[k].at > point->at &&
                trace->points[k].at < end)
                end = trace->points[k].at;
        char text[200];
        snprintf(text, sizeof text, "%s%s", point->kind == POINT_STALE ? "a stale write: " : "",
                 point->text);
        draw_box(canvas, point->kind == POINT_STALE ? "bad" : color_class(canvas, point->actor),
                 point->at, end, top + 3, BAR_HEIGHT - 6, text);
    }
}

static void draw_axis(struct canvas *canvas, int top) {
    static const double steps[] = {.001, .002, .005, .01, .02, .05, .1, .2,
                                   .5,   1,    2,    5,   10,  20,  60, 300};
    double seconds = (double)canvas->scale_ns / 1e9;
    double step = 600;

    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++)
        if (seconds / steps[i] <= 5.5) {
            step = steps[i];
            break;
        }

    for (int i = 0; i * step <= seconds; i++) {
        double at = time_x(canvas, canvas->trace->began + (int64_t)(i * step * 1e9));
        fprintf(canvas->out,
                "<line class=\"rule\" x1=\"%.2f%%\" x2=\"%.2f%%\" y1=\"0\" y2=\"%d\"/>", at, at,
                top);
        fprintf(canvas->out, "<text class=\"mute\" x=\"%.2f%%\" y=\"%d\"%s>", at, top + 14,
                i ? " text-anchor=\"middle\"" : "");
        if (i == 0)
            fputs("0", canvas->out);
        else if (step * i < 1)
            fprintf(canvas->out, "%.0f ms", i * step * 1e3);
        else
            fprintf(canvas->out, step < 1 ? "%.1f s" : "%.0f s", i * step);
        fputs("</text>\n", canvas->out);
    }
}

void timeline_draw(FILE *out, const struct trace *trace, int64_t scale_ns) {
    struct canvas canvas = {.out = out, .trace = trace, .scale_ns = scale_ns};
    find_lanes(&canvas);
    int height = timeline_height(trace);
    fprintf(out, "<svg class=\"t\" role=\"img\" width=\"100%%\" height=\"%d\">", height);
    write_title(&canvas, variant_name(trace->variant));
    draw_axis(&canvas, height - AXIS_HEIGHT);
    draw_lanes(&canvas);
    if (has_writes(trace)) draw_resource(&canvas);
    draw_spans(&canvas);
    draw_overlaps(&canvas);
    draw_points(&canvas);
    fputs("</svg>\n", out);
}
