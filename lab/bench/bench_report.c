/* The HTML benchmark report has a table per scenario and a histogram per service. It uses no
 * scripts or external resources, and supports dark mode, narrow screens and printing. */
#include "lab/bench/bench_report.h"
#include "lab/harness/command.h"
#include "lab/scenarios/timeline.h"
#include "os/clock.h"
#include <errno.h>
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <string.h>
#include <sys/utsname.h>
#include <time.h>
#include <unistd.h>

/* The height of a histogram and the y position of its axis, in pixels. */
enum { HEIGHT = 120, AXIS_Y = 96 };

#define LIGHT "--page:#fff;--ink:#1b1f24;--mute:#626b76;--line:#e3e6ea;--pawl:#2f6fd8;--raw:#c2650a"
#define DARK                                                                                       \
    "--page:#14171b;--ink:#e8eaed;--mute:#98a1ac;--line:#2b3138;--pawl:#6aa3ff;--raw:#f0964a"

static const char head[] =
    "<!DOCTYPE html>\n"
    "<html lang=\"en\"><head><meta charset=\"utf-8\">"
    "<meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">"
    "<title>pawl-lab bench</title><style>:root{color-scheme:light dark;" LIGHT
    "}@media(prefers-color-scheme:dark){:root{" DARK "}}"
    "*{box-sizing:border-box}"
    "body{margin:0 auto;max-width:60rem;padding:1.5rem 1rem 3rem;"
    "background:var(--page);color:var(--ink);font:16px/1.5 system-ui,sans-serif;"
    "-webkit-text-size-adjust:100%}"
    "h1{font-size:1.6rem;margin:.4rem 0}"
    "h2{font-size:1.2rem;margin:2.6rem 0 .4rem}"
    "p{max-width:44rem;margin:.4rem 0}"
    ".mute{color:var(--mute);font-size:.9rem}"
    "code{font-size:.85rem;overflow-wrap:anywhere}"
    ".scroll{overflow-x:auto}"
    "table{border-collapse:collapse;width:100%;font-size:.9rem;"
    "font-variant-numeric:tabular-nums;margin:.6rem 0 1rem}"
    "th,td{padding:.3rem .6rem;text-align:right;white-space:nowrap;"
    "border-bottom:1px solid var(--line)}"
    "th{color:var(--mute);font-weight:600}"
    "tr>:first-child{text-align:left;padding-left:0}"
    "figure{margin:0 0 1rem;break-inside:avoid}"
    "figcaption{font-size:.9rem}"
    "figcaption b{font-weight:600}"
    "svg{display:block;width:100%;overflow:visible;font:11px/1 system-ui,sans-serif}"
    "svg text{fill:var(--mute)}"
    ".pawl{fill:var(--pawl)}"
    ".raw{fill:none;stroke:var(--raw);stroke-width:1.5;"
    "vector-effect:non-scaling-stroke}"
    ".axis{stroke:var(--line)}"
    ".key{display:inline-block;width:1em;height:.8em;border:2px solid}"
    ".key.o{background:var(--pawl);border-color:var(--pawl)}"
    ".key.r{border-color:var(--raw)}"
    "@media(max-width:36rem){table{font-size:.75rem}"
    "th,td{padding:.3rem .25rem}"
    "th{white-space:normal;vertical-align:bottom}}"
    "@media print{:root{" LIGHT "}"
    "body{max-width:none;font-size:10pt;padding:0}"
    "*{print-color-adjust:exact;-webkit-print-color-adjust:exact}"
    "h2{break-after:avoid}}"
    "</style></head><body>\n"
    "<h1>pawl-lab bench</h1>\n";

/* --- the histogram --- */

/* Finds the range of buckets in use, so that all histograms of a scenario share an axis. */
static void find_axis_range(const struct bench_page *page, enum bench_scenario scenario,
                            int *ret_from, int *ret_to) {
    *ret_from = HISTOGRAM_BARS;
    *ret_to = 0;
    for (int index = 0; index < page->n; index++) {
        const struct bench_row *row = &page->rows[index];
        if (page->rows[index].plan.scenario != scenario || row->error.code) continue;
        for (int bar = 0; bar < HISTOGRAM_BARS; bar++)
            for (int i = 0; i < row->plan.trials; i++)
                if (row->pawl[i].histogram[bar] || row->baseline[i].histogram[bar]) {
                    if (bar < *ret_from) *ret_from = bar;
                    if (bar >= *ret_to) *ret_to = bar + 1;
                }
    }
}

/* Sums the buckets of all trials and scales the highest to 1. Returns false if there are no
 * samples. */
static bool bar_heights(const struct bench_row *row, bool raw, double ret[HISTOGRAM_BARS]) {
    double highest = 0;
    for (int bar = 0; bar < HISTOGRAM_BARS; bar++) {
        ret[bar] = 0;
        for (int i = 0; i < row->plan.trials; i++)
            ret[bar] += raw ? row->baseline[i].histogram[bar] : row->pawl[i].histogram[bar];
        if (ret[bar] > highest) highest = ret[bar];
    }

    for (int bar = 0; bar < HISTOGRAM_BARS && highest > 0; bar++)
        ret[bar] /= highest;
    return highest > 0;
}

/* Draws a labeled tick at each power of ten. */
static void draw_axis(FILE *out, int from, int bars) {
    static const char *const names[] = {"100 ns", "1 us",   "10 us", "100 us", "1 ms",
                                        "10 ms",  "100 ms", "1 s",   "10 s"};

    fprintf(out, "<line class=\"axis\" x1=\"0\" x2=\"100%%\" y1=\"%d\" y2=\"%d\"/>", AXIS_Y,
            AXIS_Y);
    for (int i = 0; i < 9; i++) {
        double x = (histogram_bar(pow(10, i - 1)) - from) / bars * 100;
        if (x < 0 || x > 97) continue;
        fprintf(out, "<line class=\"axis\" x1=\"%.2f%%\" x2=\"%.2f%%\" y1=\"0\" y2=\"%d\"/>", x, x,
                AXIS_Y + 4);
        if (x > 88) continue; /* the label would not fit */
        fprintf(out, "<text x=\"%.2f%%\" y=\"%d\" dx=\"3\">%s</text>", x, AXIS_Y + 16, names[i]);
    }
}

static void draw_baseline(FILE *out, const double raw[HISTOGRAM_BARS], int from, int bars) {
    fprintf(out,
            "<svg x=\"0\" y=\"0\" width=\"100%%\" height=\"%d\" viewBox=\"0 0 %d %d\" "
            "preserveAspectRatio=\"none\">"
            "<path class=\"raw\" d=\"M0 %d",
            AXIS_Y, bars, AXIS_Y, AXIS_Y);
    for (int bar = 0; bar < bars; bar++)
        fprintf(out, "V%.1fH%d", AXIS_Y - raw[from + bar] * (AXIS_Y - 6), bar + 1);
    fprintf(out, "V%d\"/></svg>", AXIS_Y);
}

static void draw_histogram(FILE *out, const struct bench_row *row, int from, int bars) {
    double pawl[HISTOGRAM_BARS];
    double raw[HISTOGRAM_BARS];
    if (!bar_heights(row, false, pawl)) return;

    fputs("<figure><figcaption><b>", out);
    html_write_escaped(out, row->plan.service->name);
    fprintf(
        out,
        "</b></figcaption>"
        "<svg role=\"img\" height=\"%d\" aria-label=\"latency histogram with a logarithmic axis\">",
        HEIGHT);
    draw_axis(out, from, bars);

    for (int bar = 0; bar < bars; bar++) {
        double height = pawl[from + bar] * (AXIS_Y - 6);
        if (height <= 0) continue;
        if (height < 1) height = 1; /* keep rare outliers visible */
        fprintf(out,
                "<rect class=\"pawl\" x=\"%.3f%%\" width=\"%.3f%%\" y=\"%.1f\" height=\"%.1f\"/>",
                bar * 100. / bars, 92. / bars, AXIS_Y - height, height);
    }
    if (row->plan.raw && bar_heights(row, true, raw)) draw_baseline(out, raw, from, bars);
    fputs("</svg></figure>\n", out);
}

/* --- the page --- */

static void write_cell(FILE *out, double value) {
    if (!isfinite(value))
        fputs("<td>-</td>", out);
    else
        fprintf(out, value < 100 ? "<td>%.1f</td>" : "<td>%.0f</td>", value);
}

static void write_row(FILE *out, const struct bench_row *row) {
    fputs("<tr><td>", out);
    html_write_escaped(out, row->plan.service->name);
    if (row->error.code) {
        fputs("</td><td colspan=\"6\">failed: ", out);
        html_write_escaped(out, row->error.message);
        fputs("</td></tr>\n", out);
        return;
    }

    if (row->plan.raw)
        fprintf(out, "</td><td><b>%.2f</b></td>", row_value(row, RATIO));
    else
        fputs("</td><td>-</td>", out);

    write_cell(out, row_value(row, OPS_S));
    write_cell(out, row_value(row, P50_US));
    write_cell(out, row_value(row, P99_US));
    write_cell(out, row_baseline_value(row, OPS_S));
    write_cell(out, row_baseline_value(row, P50_US));
    fputs("</tr>\n", out);
}

static void write_section(FILE *out, const struct bench_page *page, enum bench_scenario scenario) {
    int from;
    int end;
    int found = 0;

    for (int i = 0; i < page->n; i++)
        found += page->rows[i].plan.scenario == scenario;
    if (!found) return;

    fprintf(out,
            "<h2>%s</h2><p>%s</p>\n"
            "<div class=\"scroll\"><table><tr><th>service</th><th>ratio</th><th>ops/s</th>"
            "<th>p50 us</th><th>p99 us</th><th>baseline ops/s</th><th>p50 us</th></tr>\n",
            bench_scenarios[scenario].name, bench_scenarios[scenario].description);
    for (int i = 0; i < page->n; i++)
        if (page->rows[i].plan.scenario == scenario) write_row(out, &page->rows[i]);

    fputs("</table></div>\n", out);
    find_axis_range(page, scenario, &from, &end);
    for (int i = 0; i < page->n; i++)
        if (page->rows[i].plan.scenario == scenario && !page->rows[i].error.code && end > from)
            draw_histogram(out, &page->rows[i], from, end - from);
}

static void write_machine(FILE *out, const struct bench_page *page) {
    struct utsname name;
    char when[32];
    time_t now = (time_t)(clock_wall_us() / 1000000);

    uname(&name);
    strftime(when, sizeof when, "%Y-%m-%d %H:%M UTC", gmtime(&now));
    fprintf(out, "<p class=\"mute\">%s, %ld cores, Linux %s", when, sysconf(_SC_NPROCESSORS_ONLN),
            name.release);
    if (*page->version) fputs(", ", out);
    html_write_escaped(out, page->version);
    fprintf(out,
            ". CPU %.0f %% available before the run and %.0f %% after; longest stall "
            "%.1f and %.1f ms; load %.1f and %.1f; spread between trials up to %.0f %%.</p>\n"
            "<p class=\"mute\"><code>",
            page->before.available_cpu_percent, page->after.available_cpu_percent,
            page->before.stall_ms, page->after.stall_ms, page->before.load, page->after.load,
            page->spread);
    html_write_escaped(out, page->command);
    fputs("</code></p>\n", out);
}

int bench_report(const char *path, const struct bench_page *page) {
    FILE *out = fopen(path, "w");
    if (!out) return lab_error("cannot write %s: %s", path, strerror(errno));

    fputs(head, out);
    fputs("<p>This report compares pawl with a baseline that uses the service directly. Both were "
          "measured alternately in one run. A ratio of 1 means that pawl is as fast as the "
          "baseline, and higher is better. Absolute values depend on the machine.</p>\n"
          "<p class=\"mute\">"
          "<span class=\"key o\"></span> pawl &nbsp; <span class=\"key r\"></span> baseline. Each "
          "histogram is scaled to its highest bar. The histograms of a scenario share a "
          "logarithmic axis.</p>\n",
          out);
    write_machine(out, page);
    for (int scenario = 0; scenario < SCENARIOS; scenario++)
        write_section(out, page, (enum bench_scenario)scenario);

    fputs("</body></html>\n", out);
    bool failed = ferror(out);
    if (fclose(out) || failed) return lab_error("cannot write %s: %s", path, strerror(errno));
    return LAB_OK;
}
