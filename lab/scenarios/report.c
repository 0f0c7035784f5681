/* pawl-lab report: writes the HTML report and the SVG files of docs/failures.md. The report uses no
 * scripts or external resources, and supports dark mode, narrow screens and printing. */
#include "lab/scenarios/report.h"
#include "lab/lab.h"
#include "lab/scenarios/fixture.h"
#include "lab/scenarios/timeline.h"
#include "os/clock.h"
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define LIGHT                                                                                      \
    "--page:#fff;--ink:#1b1f24;--mute:#626b76;--line:#e3e6ea;--lane:#f1f3f5;"                      \
    "--card:#fafbfc;--bad:#d1242f;--good:#1a7f37;--fault:#b58900;--c0:#2f6fd8;"                    \
    "--c1:#c2650a;--c2:#2c8a5b;--c3:#8250c4"
#define DARK                                                                                       \
    "--page:#14171b;--ink:#e8eaed;--mute:#98a1ac;--line:#2b3138;--lane:#20252b;"                   \
    "--card:#1a1e23;--bad:#ff6b61;--good:#4ac26b;--fault:#d9a520;--c0:#6aa3ff;"                    \
    "--c1:#f0964a;--c2:#56c48f;--c3:#b68cf2"

static const char page_style[] =
    ":root{color-scheme:light dark;" LIGHT "}@media(prefers-color-scheme:dark){:root{" DARK "}}"
    "*{box-sizing:border-box}"
    "body{margin:0 auto;max-width:60rem;padding:1.5rem 1rem 4rem;"
    "background:var(--page);color:var(--ink);font:16px/1.55 system-ui,sans-serif;"
    "-webkit-text-size-adjust:100%}"
    "h1{font-size:1.7rem;line-height:1.2;margin:.5rem 0}"
    "h2{font-size:1.25rem;line-height:1.3;margin:3.2rem 0 .6rem}"
    "h2 code{display:block;font-size:.8rem;font-weight:400;color:var(--mute)}"
    "a{color:inherit}"
    "p{max-width:44rem}"
    ".lead{color:var(--mute)}"
    "dl{margin:0 0 1rem;max-width:44rem}"
    "dt{color:var(--mute);font-size:.85rem}"
    "dd{margin:0 0 .6rem}"
    ".scroll{overflow-x:auto}"
    "table{border-collapse:collapse;font-size:.9rem;width:100%;"
    "font-variant-numeric:tabular-nums}"
    "th,td{padding:.35rem .6rem;text-align:left;border-bottom:1px solid var(--line);"
    "vertical-align:top}"
    "th{font-weight:600;color:var(--mute)}"
    ".v{border:1px solid var(--line);border-radius:10px;background:var(--card);"
    "padding:.9rem 1rem 1rem;margin:0 0 1rem;break-inside:avoid}"
    ".v h3{margin:0 0 .7rem;font-size:1rem;display:flex;flex-wrap:wrap;"
    "gap:.3rem .6rem;align-items:baseline}"
    ".v h3 span:not(.b){font-weight:400;color:var(--mute)}"
    ".b{font-size:.8rem;font-weight:600;border-radius:99px;padding:.1rem .6rem;"
    "border:1.5px solid;white-space:nowrap}"
    ".broke,.failed{color:var(--bad)}"
    ".held{color:var(--good)}"
    ".skipped{color:var(--mute)}"
    ".n{font-size:.85rem;color:var(--mute);margin:.6rem 0 0}"
    "details{font-size:.85rem;margin-top:.4rem}"
    "summary{cursor:pointer;color:var(--mute)}"
    "ol{list-style:none;margin:.5rem 0 0;padding:0}"
    "li{display:flex;gap:.8rem;padding:.1rem 0;overflow-wrap:anywhere}"
    "li time{flex:0 0 4.5rem;text-align:right;color:var(--mute);"
    "font-variant-numeric:tabular-nums}"
    ".key{display:flex;flex-wrap:wrap;gap:.4rem 1.4rem;font-size:.85rem;padding:0;"
    "margin:1rem 0;list-style:none}"
    ".key li{align-items:center;gap:.5rem}"
    ".key svg{flex:none}"
    "@media(max-width:40rem){table,tbody{display:block}"
    "tr{display:grid;grid-template-columns:repeat(3,1fr)}"
    "th,td{border:0;padding:.15rem 0}"
    "tr{border-bottom:1px solid var(--line);padding:.35rem 0}"
    "tr>:first-child{grid-column:1/-1}}"
    "@media print{:root{" LIGHT "}"
    "body{max-width:none;font-size:11pt;padding:0}"
    "*{print-color-adjust:exact;-webkit-print-color-adjust:exact}"
    "h2{break-after:avoid}"
    "details{display:none}}";

static const char legend[] =
    "<ul class=\"key\"><li><svg width=\"34\" height=\"18\">"
    "<rect class=\"c0\" width=\"16\" height=\"18\" rx=\"3\"/>"
    "<rect class=\"c1\" x=\"18\" width=\"16\" height=\"18\" rx=\"3\"/></svg>lock held (one color "
    "per client)</li>"
    "<li><svg width=\"34\" height=\"18\">"
    "<line class=\"wait\" x1=\"1\" x2=\"33\" y1=\"9\" y2=\"9\"/></svg>waiting for the lock</li>"
    "<li><svg width=\"34\" height=\"18\">"
    "<rect class=\"pause\" x=\"1\" y=\"1\" width=\"32\" height=\"16\" rx=\"3\"/></svg>process "
    "paused</li>"
    "<li><svg width=\"34\" height=\"18\">"
    "<rect class=\"fault\" y=\"3\" width=\"34\" height=\"12\" rx=\"3\"/></svg>fault active</li>"
    "<li><svg width=\"34\" height=\"22\">"
    "<rect class=\"both\" x=\"1\" y=\"1\" width=\"32\" height=\"20\" rx=\"3\"/></svg>two holders "
    "at once</li>"
    "<li><svg width=\"18\" height=\"18\">"
    "<circle class=\"dot\" cx=\"9\" cy=\"9\" r=\"5\"/></svg>write accepted</li>"
    "<li><svg class=\"t\" width=\"18\" height=\"18\">"
    "<circle class=\"bad\" cx=\"9\" cy=\"9\" r=\"7\"/>"
    "<text class=\"in\" x=\"9\" y=\"13\" text-anchor=\"middle\">!</text></svg>stale write "
    "accepted</li>"
    "<li><svg width=\"18\" height=\"18\">"
    "<circle class=\"ring\" cx=\"9\" cy=\"9\" r=\"7\"/>"
    "<path class=\"badline\" d=\"M4.500 13.500 13.500 4.500\"/></svg>stale write rejected</li>"
    "<li><svg width=\"18\" height=\"24\">"
    "<path class=\"stroke\" d=\"M9 1V23M5 1H13M5 23H13\"/></svg>lock loss detected</li>"
    "<li><svg width=\"18\" height=\"18\">"
    "<path class=\"stroke\" d=\"M3 3 15 15M3 15 15 3\"/></svg>process killed</li></ul>\n"
    "<p class=\"n\">The resource lane shows the color of the last writer. It turns red after a "
    "stale write.</p>\n";

static const char *const variant_descriptions[VARIANTS] = {
    "a naive lock", "pawl without a guard", "pawl with a guard that checks the token"};

static void write_badge(FILE *out, const struct trace *trace) {
    fprintf(out, "<span class=\"b %s\">%s%s</span>", verdict_name(trace->verdict),
            verdict_name(trace->verdict), trace->expected ? "" : " (not expected)");
}

/* Counts the leading traces that belong to the same scenario. */
static int count_variants(const struct trace *traces, int n) {
    int count = 1;
    while (count < n && strcmp(traces[count].scenario, traces[0].scenario) == 0)
        count++;
    return count;
}

static void write_table(FILE *out, const struct trace *traces, int n) {
    fputs("<div class=\"scroll\"><table><tr><th>failure</th><th>plain (naive lock)</th>"
          "<th>pawl</th><th>guarded</th></tr>\n",
          out);

    for (int i = 0, count; i < n; i += count) {
        count = count_variants(traces + i, n - i);
        const struct scenario *scenario = scenario_find(traces[i].scenario);
        fputs("<tr><td><a href=\"#", out);
        html_write_escaped(out, traces[i].scenario);
        fputs("\">", out);
        html_write_escaped(out, scenario ? scenario->title : traces[i].scenario);
        fputs("</a></td>", out);
        for (int variant = 0; variant < VARIANTS; variant++) {
            fputs("<td>", out);
            for (int k = i; k < i + count; k++)
                if (traces[k].variant == (enum variant)variant) write_badge(out, &traces[k]);
            fputs("</td>", out);
        }
        fputs("</tr>\n", out);
    }
    fputs("</table></div>\n", out);
}

static void write_description(FILE *out, const struct scenario *scenario) {
    const char *const terms[] = {"What happens",       scenario->summary, "Common assumption",
                                 scenario->assumption, "Explanation",     scenario->explanation};

    fputs("<dl>", out);
    for (int i = 0; i < 6; i += 2) {
        fprintf(out, "<dt>%s</dt><dd>", terms[i]);
        html_write_escaped(out, terms[i + 1]);
        fputs("</dd>", out);
    }
    fputs("</dl>\n", out);
}

static void write_variant(FILE *out, const struct trace *trace, int64_t scale) {
    const struct scenario *scenario = scenario_find(trace->scenario);
    fprintf(out, "<div class=\"v\"><h3>%s ", variant_name(trace->variant));
    write_badge(out, trace);
    fputs(" <span>", out);
    html_write_escaped(out, scenario && trace->variant == VARIANT_NAIVE
                                ? scenario_recipe(scenario)
                                : variant_descriptions[trace->variant]);
    fputs("</span></h3>\n", out);
    if (trace->n_spans) timeline_draw(out, trace, scale);
    fprintf(out,
            "<p class=\"n\">holds: %" PRIu64 ", overlaps: %" PRIu64 "; stale writes: %" PRIu64
            " accepted, %" PRIu64 " rejected; token regressions: %" PRIu64 "; longest gap %.0f ms",
            trace->holds, trace->overlaps, trace->stale_accepted, trace->stale_refused,
            trace->token_regressions, trace->max_gap_ms);
    if (*trace->reason) fprintf(out, "<br>%s: ", verdict_name(trace->verdict));
    html_write_escaped(out, trace->reason);
    fputs("</p>\n<details><summary>Steps</summary><ol>\n", out);

    for (int i = 0; i < trace->n_steps; i++) {
        fprintf(out, "<li><time>%.3f s</time><span>",
                (double)(trace->steps[i].at - trace->began) / 1e9);
        html_write_escaped(out, trace->steps[i].text);
        fputs("</span></li>\n", out);
    }
    fputs("</ol></details></div>\n", out);
}

static void write_page(FILE *out, const struct trace *traces, int n) {
    time_t now = (time_t)(clock_wall_us() / 1000000);
    char when[40];

    strftime(when, sizeof when, "%e %B %Y, %H:%M UTC", gmtime(&now));
    fprintf(out,
            "<!DOCTYPE html>\n"
            "<html lang=\"en\"><meta charset=\"utf-8\">"
            "<meta name=\"viewport\" content=\"width=device-width\">\n"
            "<title>How locks fail</title>\n"
            "<style>%s%s</style>\n"
            "<body>\n"
            "%s",
            page_style, timeline_style, timeline_defs);
    fprintf(out,
            "<h1>How locks fail</h1>\n"
            "<p class=\"lead\">Each failure was reproduced on real servers in three variants: with "
            "a naive lock, with pawl, and with pawl and a guard that checks the fencing token. "
            "pawl-lab " PAWL_VERSION_TEXT ", %s.</p>\n",
            when);
    write_table(out, traces, n);
    fputs(legend, out);

    for (int i = 0, count; i < n; i += count) {
        count = count_variants(traces + i, n - i);
        const struct scenario *scenario = scenario_find(traces[i].scenario);
        fputs("<section id=\"", out);
        html_write_escaped(out, traces[i].scenario);
        fputs("\"><h2><code>", out);
        html_write_escaped(out, traces[i].scenario);
        fputs("</code>", out);
        html_write_escaped(out, scenario ? scenario->title : traces[i].scenario);
        fputs("</h2>\n", out);
        if (scenario) write_description(out, scenario);
        for (int k = i; k < i + count; k++)
            write_variant(out, &traces[k], timeline_scale(traces + i, count));
        fputs("</section>\n", out);
    }
    fputs("</body></html>\n", out);
}

/* Writes the timelines of one scenario's variants as a standalone SVG file. */
static void write_svg(FILE *out, const struct trace *traces, int n) {
    int height = 0;
    int top = 0;
    for (int i = 0; i < n; i++)
        height += timeline_height(&traces[i]) + 44;
    fprintf(
        out,
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"760\" height=\"%d\"><style>svg{" LIGHT
        "}@media(prefers-color-scheme:dark){svg{" DARK "}}"
        "%s .h{font:600 14px system-ui,sans-serif;fill:var(--ink)}"
        ".broke{fill:var(--bad)}"
        ".held{fill:var(--good)}"
        "</style>%s<rect width=\"100%%\" height=\"100%%\" rx=\"8\" fill=\"var(--page)\"/>\n",
        height + 8, timeline_style, timeline_defs);
    for (int i = 0; i < n; i++) {

        fprintf(out,
                "<text class=\"h\" x=\"16\" y=\"%d\">%s <tspan class=\"%s\">%s</tspan></text>\n",
                top + 26, variant_name(traces[i].variant), verdict_name(traces[i].verdict),
                verdict_name(traces[i].verdict));

        fprintf(out, "<svg x=\"16\" y=\"%d\" width=\"728\">", top + 38);
        timeline_draw(out, &traces[i], timeline_scale(traces, n));
        fputs("</svg>\n", out);
        top += timeline_height(&traces[i]) + 44;
    }
    fputs("</svg>\n", out);
}

static int write_file(const char *path, const struct trace *traces, int n,
                      void (*write)(FILE *, const struct trace *, int)) {
    bool is_stdout = strcmp(path, "-") == 0;
    FILE *file = is_stdout ? stdout : fopen(path, "we");
    if (file) write(file, traces, n);
    if (is_stdout) return LAB_OK; /* main checks stdout for write errors */
    if (file && !ferror(file) && fclose(file) == 0) return LAB_OK;
    return lab_error("cannot write %s: %s", path, strerror(errno));
}

int report_write(const char *path, const struct trace *traces, int n) {
    return write_file(path, traces, n, write_page);
}

/* --- the subcommand --- */

static const char help[] =
    "usage: pawl-lab report FILE [options]\n"
    "  -o, --output PAGE    write an HTML report; use - for stdout\n"
    "  --svg DIRECTORY      write the timelines of each scenario to DIRECTORY/NAME.svg\n"
    "FILE is the output of pawl-lab run --save FILE.\n";

static int read_traces(const char *path, struct trace **ret, int *ret_n) {
    FILE *file = fopen(path, "re");
    if (!file) return lab_error("cannot open %s: %s", path, strerror(errno));

    struct trace *traces = NULL;
    char *line = NULL;
    size_t size = 0;
    int n = 0;
    int code = LAB_OK;
    while (code == LAB_OK && getline(&line, &size, file) > 0) {
        json_t *json = json_loads(line, 0, NULL);
        traces = realloc(traces, ((size_t)n + 1) * sizeof *traces);
        if (!traces) abort();
        if (trace_from_json(json, &traces[n]))
            n++;
        else
            code = lab_error("%s:%d: invalid trace; expected the output of pawl-lab run --save",
                             path, n + 1);
        json_decref(json);
    }

    free(line);
    fclose(file);
    if (code == LAB_OK && n == 0) code = lab_error("%s contains no traces", path);
    *ret = traces;
    *ret_n = n;
    return code;
}

static int write_svgs(const char *dir, const struct trace *traces, int n) {
    int code = LAB_OK;
    for (int i = 0, count; i < n && code == LAB_OK; i += count) {
        char path[512];
        count = count_variants(traces + i, n - i);
        snprintf(path, sizeof path, "%s/%s.svg", dir, traces[i].scenario);
        code = write_file(path, traces + i, count, write_svg);
    }
    return code;
}

int lab_report(int argc, char **argv) {
    static const struct option long_options[] = {{"output", required_argument, NULL, 'o'},
                                                 {"svg", required_argument, NULL, 's'},
                                                 {"help", no_argument, NULL, 'h'},
                                                 {0}};
    const char *page = NULL;
    const char *dir = NULL;
    struct trace *traces = NULL;
    int option;
    int n = 0;

    opterr = 0;
    while ((option = getopt_long(argc, argv, ":ho:", long_options, NULL)) != -1)
        switch (option) {
        case 'o':
            page = optarg;
            break;
        case 's':
            dir = optarg;
            break;
        case 'h':
            fputs(help, stdout);
            return LAB_OK;
        default:
            return lab_option_error(option, argv[optind - 1]);
        }
    if (optind == argc) return lab_error("report requires a FILE\n%s", help);
    if (optind + 1 < argc) return lab_error("unexpected argument: %s", argv[optind + 1]);
    if (!page && !dir) return lab_error("report requires -o PAGE or --svg DIRECTORY\n%s", help);

    int code = read_traces(argv[optind], &traces, &n);
    if (code == LAB_OK && page) code = report_write(page, traces, n);
    if (code == LAB_OK && dir) code = write_svgs(dir, traces, n);
    for (int i = 0; i < n; i++)
        trace_free(&traces[i]);
    free(traces);
    return code;
}
